//! Joining as an agent: which key owns a name.

use kube::config::Kubeconfig;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use stoa_apiserver::pki::{CertAndKey, ClusterCa, kubeconfig};

use crate::rig::{JSON, MERGE, TestApiServer, heartbeat_body, raw};

const AGENT: &str = "/apis/stoa.dev/v1/agents/a1";

pub(crate) async fn join(server: &TestApiServer, client: &kube::Client, csr: &str) -> (u16, Value) {
    let token = std::fs::read_to_string(server.dir.path().join("data/tokens/agent")).unwrap();
    let bearer = format!("Bearer {}", token.trim());
    let body = json!({"role": "agent", "name": "a1", "csr": csr}).to_string();
    let headers = [JSON, ("authorization", bearer.as_str())];
    raw(client, "POST", "/apis/stoa.dev/v1/join", &headers, body).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_active_agent_keeps_its_name() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let first = ClusterCa::throwaway_request().unwrap();
    let second = ClusterCa::throwaway_request().unwrap();
    assert_eq!(join(&server, &admin, "nonsense").await.0, 400);
    assert_eq!(join(&server, &admin, &first).await.0, 200);

    let agent = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "a1"}, "spec": {}});
    let path = "/apis/stoa.dev/v1/agents";
    let (code, response) = raw(&admin, "POST", path, &[JSON], agent.to_string()).await;
    assert_eq!(code, 201, "{response}");
    let (code, response) = join(&server, &admin, &second).await;
    assert_eq!(code, 409, "{response}");
    assert!(
        response["message"]
            .as_str()
            .unwrap()
            .contains("a different key")
    );
    assert_eq!(join(&server, &admin, &first).await.0, 200, "renewal");

    let silent = json!({"status": {"phase": "Unreachable"}}).to_string();
    let path = format!("{AGENT}/status");
    let (code, response) = raw(&admin, "PATCH", &path, &[MERGE], silent).await;
    assert_eq!(code, 200, "{response}");
    assert_eq!(
        join(&server, &admin, &second).await.0,
        200,
        "the old one is silent"
    );

    let back = json!({"status": {"phase": "Ready"}}).to_string();
    assert_eq!(raw(&admin, "PATCH", &path, &[MERGE], back).await.0, 200);
    assert_eq!(
        join(&server, &admin, &first).await.0,
        409,
        "now the name is the second's"
    );
    assert_eq!(raw(&admin, "DELETE", AGENT, &[], "").await.0, 200);
    assert_eq!(
        join(&server, &admin, &first).await.0,
        200,
        "the old one was deleted"
    );
    server.stop().await;
}

/// Joins with a new key, and returns a client that presents its certificate.
async fn joined(server: &TestApiServer, through: &kube::Client) -> (kube::Client, String) {
    let key = KeyPair::generate().unwrap();
    let request = CertificateParams::default()
        .serialize_request(&key)
        .unwrap();
    let csr = request.pem().unwrap();
    let (code, response) = join(server, through, &csr).await;
    assert_eq!(code, 200, "{response}");
    let pair = CertAndKey {
        certificate: response["certificate"].as_str().unwrap().to_owned(),
        key: key.serialize_pem(),
    };
    let text = kubeconfig(&server.ca(), &pair, &server.handle.url());
    let client = server.client(Kubeconfig::from_yaml(&text).unwrap()).await;
    (client, csr)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_key_is_rejected_after_a_name_takeover() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let (first, _) = joined(&server, &admin).await;
    let agents = "/apis/stoa.dev/v1/agents";
    let agent = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "a1"}, "spec": {}});
    assert_eq!(raw(&first, "GET", "/api", &[], "").await.0, 200);

    // Two agents join under a new name: only the later one may create the Agent object.
    let (second, csr) = joined(&server, &admin).await;
    let (code, response) = raw(&first, "POST", agents, &[JSON], agent.to_string()).await;
    assert_eq!(code, 401, "{response}");
    assert!(
        response["message"]
            .as_str()
            .unwrap()
            .contains("belongs to a different key")
    );
    let (code, response) = raw(&second, "POST", agents, &[JSON], agent.to_string()).await;
    assert_eq!(code, 201, "{response}");

    // A takeover from an Unreachable agent, whose connections are still open.
    let silent = json!({"status": {"phase": "Unreachable"}}).to_string();
    let path = format!("{AGENT}/status");
    assert_eq!(raw(&admin, "PATCH", &path, &[MERGE], silent).await.0, 200);
    assert_eq!(raw(&second, "GET", AGENT, &[], "").await.0, 200);
    let (third, _) = joined(&server, &admin).await;
    assert_eq!(raw(&second, "GET", AGENT, &[], "").await.0, 401);
    assert_eq!(raw(&third, "GET", AGENT, &[], "").await.0, 200);
    assert_eq!(
        join(&server, &second, &csr).await.0,
        200,
        "a token counts, whatever the certificate: nobody has been heard since"
    );
    assert_eq!(raw(&third, "GET", AGENT, &[], "").await.0, 401);
    assert_eq!(raw(&second, "GET", AGENT, &[], "").await.0, 200);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_renews_its_own_certificate_without_a_token() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let (agent, csr) = joined(&server, &admin).await;
    for (role, name, expected) in [
        ("agent", "a1", 200),
        ("agent", "a2", 403),
        ("server", "a1", 403),
    ] {
        let body = json!({"role": role, "name": name, "csr": csr}).to_string();
        let (code, response) = raw(&agent, "POST", "/apis/stoa.dev/v1/join", &[JSON], body).await;
        assert_eq!(code, expected, "{role} {name}: {response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_reports_that_the_agent_object_was_deleted() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let (agent, _) = joined(&server, &admin).await;
    let object = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "a1"}, "spec": {}});
    let (agents, heartbeat) = ("/apis/stoa.dev/v1/agents", format!("{AGENT}/heartbeat"));
    for _ in 0..2 {
        let beat = heartbeat_body();
        let (code, response) = raw(&agent, "POST", &heartbeat, &[JSON], beat.clone()).await;
        assert_eq!(code, 404, "{response}");
        let (code, response) = raw(&agent, "POST", agents, &[JSON], object.to_string()).await;
        assert_eq!(code, 201, "{response}");
        let (code, response) = raw(&agent, "POST", &heartbeat, &[JSON], beat).await;
        assert_eq!(code, 200, "{response}");
        assert_eq!(raw(&admin, "DELETE", AGENT, &[], "").await.0, 200);
    }
    server.stop().await;
}
