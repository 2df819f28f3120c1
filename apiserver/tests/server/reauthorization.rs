//! An open watch ends when its permission does: by credential, role, agent name, impersonation or
//! expiry.

use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use stoa_apiserver::pki::{CertAndKey, CertSubject, ClusterCa};

use crate::revocations::{certificate, revoke};
use crate::rig::{JSON, TestApiServer, now_s, raw};
use crate::watches::WatchLineReader;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps?watch=true&resourceVersion=0";

pub(crate) async fn create(admin: &kube::Client, path: &str, object: Value) -> Value {
    let (code, response) = raw(admin, "POST", path, &[JSON], object.to_string()).await;
    assert!(matches!(code, 200 | 201), "{path} {response}");
    response
}

/// Lets a user view the namespace.
pub(crate) async fn grant_view(admin: &kube::Client, user: &str) {
    let binding = json!({
        "metadata": {"name": user}, "roleRef": {"kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "name": user}],
    });
    let path = format!("{RBAC}/namespaces/default/rolebindings");
    create(admin, &path, binding).await;
}

/// Opens a watch with these headers and skips the existing objects.
pub(crate) async fn watch(client: &kube::Client, headers: &[(&str, &str)]) -> WatchLineReader {
    WatchLineReader::open_with(client, MAPS, headers).await
}

/// Checks that the watch ends with this code.
pub(crate) async fn assert_ends(mut lines: WatchLineReader, code: u16) -> Value {
    loop {
        let line = lines.next().await.expect("it says why it ends");
        if line["type"] == "ERROR" {
            assert_eq!(line["object"]["code"], code, "{line}");
            assert_eq!(lines.next().await, None, "that was all");
            return line["object"].clone();
        }
    }
}

/// Checks that the watch continues unaffected.
async fn assert_continues(admin: &kube::Client, mut lines: WatchLineReader) {
    let maps = "/api/v1/namespaces/default/configmaps";
    create(admin, maps, json!({"metadata": {"name": "fresh"}})).await;
    loop {
        let line = lines.next().await.expect("it goes on");
        assert_ne!(line["type"], "ERROR", "{line}");
        if line["object"]["metadata"]["name"] == "fresh" {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_its_role_or_certificate() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let ca = server.ca();
    let mut open = Vec::new();
    for user in ["jane", "joe", "jim"] {
        grant_view(&admin, user).await;
        let client = server.with_pair(&certificate(&ca, user, 60, 3600)).await;
        open.push(watch(&client, &[]).await);
    }
    let [jane, joe, jim] = open.try_into().ok().unwrap();
    let path = format!("{RBAC}/namespaces/default/rolebindings/jane");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    let status = assert_ends(jane, 403).await;
    let text = "User \"jane\" cannot watch resource \"configmaps\"";
    assert!(
        status["message"].as_str().unwrap().contains(text),
        "{status}"
    );
    revoke(&admin, "joe", json!({"user": "joe"})).await;
    assert_ends(joe, 401).await;
    assert_continues(&admin, jim).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_its_token_or_the_tokens_dependencies() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.csv");
    std::fs::write(&file, "l0w,bob,8\n").unwrap();
    let server =
        TestApiServer::with_options(dir, |options| options.token_auth_file = Some(file.clone()))
            .await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    grant_view(&admin, "bob").await;
    let robot = "system:serviceaccount:default:robot";
    grant_view(&admin, robot).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    create(&admin, accounts, json!({"metadata": {"name": "robot"}})).await;
    let response = create(&admin, &format!("{accounts}/robot/token"), json!({})).await;
    let bearer = format!("Bearer {}", response["status"]["token"].as_str().unwrap());
    let account = watch(&anonymous, &[("authorization", &bearer)]).await;
    let fixed = watch(&anonymous, &[("authorization", "Bearer l0w")]).await;
    let path = format!("{accounts}/robot");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    assert_ends(account, 401).await;
    std::fs::write(&file, "other,bob,8\n").unwrap();
    assert_ends(fixed, 401).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_the_permission_to_impersonate() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    grant_view(&admin, "jane").await;
    let role = json!({
        "metadata": {"name": "actor"},
        "rules": [{"apiGroups": [""], "resources": ["users"], "resourceNames": ["jane"], "verbs": ["impersonate"]}],
    });
    create(&admin, &format!("{RBAC}/clusterroles"), role).await;
    let bindings = format!("{RBAC}/clusterrolebindings");
    let binding = json!({
        "metadata": {"name": "actor"}, "roleRef": {"kind": "ClusterRole", "name": "actor"},
        "subjects": [{"kind": "User", "name": "proxy"}],
    });
    create(&admin, &bindings, binding).await;
    let pair = certificate(&server.ca(), "proxy", 60, 3600);
    let proxy = server.with_pair(&pair).await;
    let acting = watch(&proxy, &[("impersonate-user", "jane")]).await;
    let path = format!("{bindings}/actor");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    let status = assert_ends(acting, 403).await;
    assert!(
        status["message"].as_str().unwrap().contains("impersonate"),
        "{status}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_its_credential_expires() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    grant_view(&admin, "jane").await;
    // Long enough to start the watch on a busy host.
    let pair = certificate(&server.ca(), "jane", 60, 66);
    let client = server.with_pair(&pair).await;
    let lines = watch(&client, &[]).await;
    let status = assert_ends(lines, 401).await;
    let message = status["message"].as_str().unwrap();
    assert!(
        message.starts_with("the certificate has expired"),
        "{message}"
    );
    assert!(message.contains("clock says"), "{message}");
    let map = "/api/v1/namespaces/default/configmaps";
    let later = raw(&client, "GET", map, &[], "").await;
    assert_eq!(later.0, 401, "on the connection that is open: {}", later.1);
    server.stop().await;
}

async fn join(server: &TestApiServer, client: &kube::Client, name: &str) -> kube::Client {
    let key = KeyPair::generate().unwrap();
    let request = CertificateParams::default().serialize_request(&key);
    let csr = request.unwrap().pem().unwrap();
    let body = json!({"role": "agent", "name": name, "csr": csr});
    let response = create(client, "/apis/stoa.dev/v1/join", body).await;
    let pair = CertAndKey {
        certificate: response["certificate"].as_str().unwrap().to_owned(),
        key: key.serialize_pem(),
    };
    server.with_pair(&pair).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_the_agent_loses_its_name() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let first = join(&server, &admin, "a1").await;
    let tasks = "/apis/stoa.dev/v1/tasks?watch=true&fieldSelector=spec.agent%3Da1";
    let lines = WatchLineReader::open(&first, tasks).await;
    let second = join(&server, &admin, "a1").await;
    let mut goes_on = WatchLineReader::open(&second, tasks).await;
    let status = assert_ends(lines, 401).await;
    let text = "belongs to a different key";
    assert!(
        status["message"].as_str().unwrap().contains(text),
        "{status}"
    );
    revoke(&admin, "a1", json!({"user": "stoa:agent:a1"})).await;
    let last = goes_on.next().await.unwrap();
    assert_eq!(last["object"]["code"], 401, "{last}");
    server.stop().await;
}

/// An expired administrator certificate from the same CA fails the handshake.
#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_fails_the_handshake() {
    let server = TestApiServer::start().await;
    let year_s = 366 * 24 * 3600;
    let ca: ClusterCa = server.ca();
    let expired = ca.issue(&CertSubject::Admin, &[], now_s() - 2 * year_s);
    let client = server.with_pair(&expired.unwrap()).await;
    let request = http::Request::get(MAPS).body(kube::client::Body::empty());
    assert!(client.send(request.unwrap()).await.is_err());
    server.stop().await;
}
