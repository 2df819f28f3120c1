//! CA rotation on a running cluster, and server join tokens, which hand out the CA key.

use serde_json::{Value, json};
use stoa_apiserver::pki::ClusterCa;
use stoa_apiserver::{Options, ServerBootstrap, Service};
use stoa_manifests::data_version::DataVersion;

use crate::rig::{JSON, TIMEOUT, TestApiServer, raw};

const ROTATION: &str = "/apis/stoa.dev/v1/authorities";
const TOKENS: &str = "/apis/stoa.dev/v1/jointokens";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// Polls until the rotation has reached this stage on every server.
pub(crate) async fn wait_for_stage(client: &kube::Client, stage: &str) -> Value {
    let looks = async {
        loop {
            let (code, change) = raw(client, "GET", ROTATION, &[], "").await;
            assert_eq!(code, 200, "{change}");
            let status = &change["status"];
            if status["stage"] == stage && status["behind"] == json!([]) {
                return change;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let reached = tokio::time::timeout(TIMEOUT, looks).await;
    reached.unwrap_or_else(|_late| panic!("the change never got to {stage}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_gets_a_new_ca() {
    let api_server = TestApiServer::start().await;
    let other = api_server.joined_by("s2").await;
    let old = api_server.ca();
    let before = api_server.admin().await;
    let secret = json!({"metadata": {"name": "x"}, "stringData": {"a": "b"}}).to_string();
    assert_eq!(raw(&before, "POST", SECRETS, &[JSON], secret).await.0, 201);

    let finish = format!("{ROTATION}/new/finish");
    let refused = raw(&before, "POST", &finish, &[JSON], "{}").await;
    assert_eq!(refused.0, 409, "nothing has begun: {}", refused.1);
    assert_eq!(raw(&before, "POST", ROTATION, &[JSON], "{}").await.0, 200);
    wait_for_stage(&before, "Issue").await;
    let refused = raw(&before, "POST", &finish, &[JSON], "{}").await;
    assert_eq!(refused.0, 409, "this client is late: {}", refused.1);
    assert!(refused.1["message"].as_str().unwrap().contains("admin"));

    let fresh = api_server.admin().await;
    let forced = raw(&fresh, "POST", &finish, &[JSON], "{\"force\": true}").await;
    assert_eq!(forced.0, 200, "{}", forced.1);
    wait_for_stage(&fresh, "Done").await;
    let (code, response) = raw(&before, "GET", SECRETS, &[], "").await;
    assert_eq!(code, 401, "an open connection ends, too: {response}");
    for server in [&api_server, &other] {
        let client = server.admin().await;
        let (code, found) = raw(&client, "GET", &format!("{SECRETS}/x"), &[], "").await;
        assert_eq!((code, &found["data"]["a"]), (200, &json!("Yg==")));
        assert_ne!(server.ca().hash(), old.hash());
    }
    assert_eq!(api_server.ca().key_pem(), other.ca().key_pem());

    let third = api_server.joined_by("s3").await;
    third.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_and_kubeconfig_outlive_the_ca_over_a_restart() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let secret = json!({"metadata": {"name": "x"}, "stringData": {"a": "b"}}).to_string();
    assert_eq!(raw(&admin, "POST", SECRETS, &[JSON], secret).await.0, 201);
    assert_eq!(raw(&admin, "POST", ROTATION, &[JSON], "{}").await.0, 200);
    wait_for_stage(&admin, "Issue").await;
    let server = TestApiServer::in_dir(server.stop().await).await;
    let admin = server.admin().await;
    let finish = format!("{ROTATION}/new/finish");
    let forced = raw(&admin, "POST", &finish, &[JSON], "{\"force\": true}").await;
    assert_eq!(forced.0, 200, "{}", forced.1);
    wait_for_stage(&admin, "Done").await;
    let server = TestApiServer::in_dir(server.stop().await).await;
    let (code, found) = raw(
        &server.admin().await,
        "GET",
        &format!("{SECRETS}/x"),
        &[],
        "",
    )
    .await;
    assert_eq!((code, &found["data"]["a"]), (200, &json!("Yg==")));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_servers_works_once() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    for (body, code) in [
        (json!({"role": "king"}), 400),
        (json!({"role": "server", "ttlSeconds": 1_000_000}), 400),
        (json!({"role": "agent", "ttlSeconds": 1_000_000}), 201),
    ] {
        let response = raw(&admin, "POST", TOKENS, &[JSON], body.to_string()).await;
        assert_eq!(response.0, code, "{body}: {}", response.1);
    }
    let body = json!({"role": "server"}).to_string();
    let (code, made) = raw(&admin, "POST", TOKENS, &[JSON], body).await;
    assert_eq!(code, 201, "{made}");
    let token = made["status"]["token"].as_str().unwrap();
    let options = |name: &str| Options {
        name: name.to_owned(),
        data_dir: server.dir.path().join(name),
        listen: "127.0.0.1:0".parse().unwrap(),
        peer_listen: "127.0.0.1:0".parse().unwrap(),
        bootstrap: ServerBootstrap::Join {
            url: server.handle.url(),
            token: token.to_owned(),
        },
        ..Options::default()
    };
    let joined = Service::start(options("s2")).await;
    assert!(joined.is_ok(), "{:?}", joined.err());
    let refused = Service::start(options("s3")).await.err().unwrap();
    let cause = std::error::Error::source(&refused).unwrap().to_string();
    assert!(cause.contains("has already been used"), "{cause}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_retry_does_not_release_a_used_token() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let bearer = format!("Bearer {}", server.handle.server_token());
    let headers = [JSON, ("authorization", bearer.as_str())];
    let request = || ClusterCa::throwaway_request().unwrap();
    let (first, second) = (request(), request());
    // The cluster dials its new member at this address.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let current = Some(DataVersion::CURRENT);
    for (csr, address, version, expected) in [
        // This server could not read the cluster's data. The token stays unused.
        (&second, address.as_str(), None, 400),
        (&first, address.as_str(), current, 200),
        (&first, "", current, 400),
        (&second, address.as_str(), current, 403),
    ] {
        let body = json!({
            "role": "server", "name": "s9", "csr": csr, "address": address, "peerAddress": address,
            "dataVersion": version,
        });
        let path = "/apis/stoa.dev/v1/join";
        let (code, response) = raw(&admin, "POST", path, &headers, body.to_string()).await;
        assert_eq!(code, expected, "{response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_token_is_replaced_in_its_file() {
    let server = TestApiServer::start().await;
    let file = server.dir.path().join("data/tokens/server");
    let read = || std::fs::read_to_string(&file).unwrap().trim().to_owned();
    let admin = server.admin().await;
    let bearer = |token: &str| format!("Bearer {token}");
    // An address that is never dialled: the request fails before anything is handed out.
    let body = json!({"role": "server", "name": "s9", "csr": "nonsense"}).to_string();
    let token = bearer(&read());
    let headers = [JSON, ("authorization", token.as_str())];
    let path = "/apis/stoa.dev/v1/join";
    assert_eq!(raw(&admin, "POST", path, &headers, body).await.0, 400);

    let used = read();
    let other = TestApiServer::with_options(tempfile::tempdir().unwrap(), |options| {
        options.name = "s2".to_owned();
        options.bootstrap = ServerBootstrap::Join {
            url: server.handle.url(),
            token: used.clone(),
        };
    })
    .await;
    let replaced = async {
        while read() == used {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, replaced).await.unwrap();
    other.stop().await;
}
