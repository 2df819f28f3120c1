//! A restore brings no revoked credential back, and locks out neither agents nor the administrator.

use serde_json::{Value, json};
use stoa_apiserver::backup;
use stoa_apiserver::pki::CertSubject;
use stoa_manifests::token::JoinRole;

use crate::rig::{TestApiServer, heartbeat_body, now_s, raw, send};
use crate::snapshots::{download, restore_target};

const AGENTS: &str = "/apis/stoa.dev/v1/agents";
const REVOCATIONS: &str = "/apis/stoa.dev/v1/revocations";
const STATE: &str = "/apis/stoa.dev/v1/recoverystates/cluster";

/// Sends a heartbeat of `a1` with a further field.
async fn heartbeat(admin: &kube::Client, field: &str, value: &Value) -> Value {
    let mut body: Value = serde_json::from_str(&heartbeat_body()).unwrap();
    body[field] = value.clone();
    send(admin, "POST", &format!("{AGENTS}/a1/heartbeat"), &body).await
}

async fn is_valid(admin: &kube::Client, token: &str) -> bool {
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let review = send(admin, "POST", path, &json!({"spec": {"token": token}})).await;
    review["status"]["authenticated"] == true
}

/// Revokes `a2` after a snapshot. Returns the restored server, and the Revocations as `a1` has them.
async fn restore_before_revocation() -> (TestApiServer, Value) {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let agent = json!({"metadata": {"name": "a1"}, "spec": {}});
    send(&admin, "POST", AGENTS, &agent).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), download(&admin).await.1).unwrap();

    let revocation = json!({"metadata": {"name": "a2"}, "spec": {"user": "stoa:agent:a2"}});
    send(&admin, "POST", REVOCATIONS, &revocation).await;
    let copy = heartbeat(&admin, "revocationsVersion", &json!(0)).await["revocations"].take();
    let repeated = heartbeat(&admin, "revocationsVersion", &copy["version"]).await;
    assert!(repeated["revocations"].is_null(), "{repeated}");

    let dir = server.stop().await;
    std::fs::remove_dir_all(dir.path().join("data/store")).unwrap();
    backup::restore(file.path(), &restore_target(dir.path())).unwrap();
    (TestApiServer::in_dir(dir).await, copy)
}

#[tokio::test(flavor = "multi_thread")]
async fn older_credentials_are_held_and_agents_return_revocations() {
    let (server, copy) = restore_before_revocation().await;
    let admin = server.admin().await;
    let ca = server.ca();
    let before_s = now_s() - 600;
    let code = async |subject: CertSubject| {
        let pair = ca.issue(&subject, &[], before_s).unwrap();
        let client = server.with_pair(&pair).await;
        raw(&client, "GET", "/api", &[], "").await.0
    };
    let agent = |name: &str| CertSubject::Agent(name.to_owned());
    let token = |role| ca.issue_token(role, (before_s, before_s + 3_600), 1);

    assert_eq!(code(CertSubject::Admin).await, 401);
    assert!(!is_valid(&admin, &token(JoinRole::Agent)).await);
    assert_eq!(code(agent("a1")).await, 200);

    let held = raw(&admin, "GET", STATE, &[], "").await.1["spec"]["holdCredentialsBefore"].take();
    let keep = json!({"spec": {"holdCredentialsBefore": null}});
    send(&admin, "PATCH", STATE, &keep).await;
    assert_eq!(code(CertSubject::Admin).await, 200);
    assert!(is_valid(&admin, &token(JoinRole::Agent)).await);
    assert!(!is_valid(&admin, &token(JoinRole::Server)).await);

    heartbeat(&admin, "formerRevocations", &copy).await;
    assert_eq!(code(agent("a2")).await, 401);
    send(&admin, "DELETE", &format!("{REVOCATIONS}/a2"), &json!({})).await;
    heartbeat(&admin, "formerRevocations", &copy).await;
    assert_eq!(code(agent("a2")).await, 200, "a deletion is final");

    let discard = json!({"spec": {"revokeCredentialsBefore": held}});
    send(&admin, "PATCH", STATE, &discard).await;
    assert_eq!(code(CertSubject::Admin).await, 401);
    assert_eq!(code(agent("a1")).await, 200);
    assert_eq!(raw(&admin, "GET", "/api", &[], "").await.0, 200);
    server.stop().await;
}
