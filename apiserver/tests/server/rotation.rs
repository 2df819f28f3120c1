//! CA rotation: who lacks the new CA, and that a retired one stays retired.

use http_body_util::BodyExt;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use stoa_apiserver::pki::{CaRotation, CaRotationStage, CertAndKey, CertSubject};

use crate::ca_and_join_tokens::wait_for_stage;
use crate::rig::{TIMEOUT, TestApiServer, now_s, post, raw};

const ROTATION: &str = "/apis/stoa.dev/v1/authorities";
const AGENTS: &str = "/apis/stoa.dev/v1/agents";
const JOIN: &str = "/apis/stoa.dev/v1/join";

async fn begin(server: &TestApiServer) {
    let admin = server.handle.client();
    assert_eq!(post(&admin, ROTATION, &json!({})).await.0, 200);
    wait_for_stage(&admin, "Issue").await;
}

async fn finish(server: &TestApiServer, force: bool) -> (u16, Value) {
    let (admin, path) = (server.handle.client(), format!("{ROTATION}/new/finish"));
    let response = post(&admin, &path, &json!({"force": force})).await;
    if response.0 == 200 {
        wait_for_stage(&admin, "Done").await;
    }
    response
}

async fn late_clients(server: &TestApiServer) -> Value {
    let (_, rotation) = raw(&server.handle.client(), "GET", ROTATION, &[], "").await;
    rotation["status"]["late"].clone()
}

/// Gets a certificate for this agent and key.
async fn issue(server: &TestApiServer, name: &str, key: &KeyPair) -> CertAndKey {
    let csr = CertificateParams::default().serialize_request(key).unwrap();
    let request = json!({"role": "agent", "name": name, "csr": csr.pem().unwrap()});
    let (code, issued) = post(&server.handle.client(), JOIN, &request).await;
    assert_eq!(code, 200, "{issued}");
    CertAndKey {
        certificate: issued["certificate"].as_str().unwrap().to_owned(),
        key: key.serialize_pem(),
    }
}

async fn register(server: &TestApiServer, name: &str) {
    let agent = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": name}, "spec": {},
    });
    assert_eq!(post(&server.handle.client(), AGENTS, &agent).await.0, 201);
}

async fn version(client: &kube::Client) -> u16 {
    raw(client, "GET", "/version", &[], "").await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_names_the_agents_that_have_not_used_the_new_ca() {
    let server = TestApiServer::start().await;
    let follower = server.joined_by("s2").await;
    let key = KeyPair::generate().unwrap();
    let old = issue(&server, "a1", &key).await;
    register(&server, "a1").await;
    register(&server, "off").await;
    begin(&server).await;
    let both = json!(["stoa:agent:a1", "stoa:agent:off"]);
    let new = issue(&server, "a1", &key).await;
    assert_eq!(
        late_clients(&follower).await,
        both,
        "the response may have been lost"
    );

    for (pair, expected) in [
        (&new, json!(["stoa:agent:off"])),
        (&old, both),
        (&new, json!(["stoa:agent:off"])),
    ] {
        assert_eq!(version(&follower.with_pair(pair).await).await, 200);
        assert_eq!(late_clients(&server).await, expected);
    }
    let (code, refusal) = finish(&follower, false).await;
    assert_eq!(code, 409, "{refusal}");
    assert!(refusal.to_string().contains("stoa:agent:off"), "{refusal}");

    let path = format!("{AGENTS}/off");
    assert_eq!(
        raw(&server.admin().await, "DELETE", &path, &[], "").await.0,
        200
    );
    assert_eq!(finish(&server, false).await.0, 200);
    assert_eq!(version(&server.with_pair(&new).await).await, 200);
    begin(&server).await;
    assert_eq!(
        late_clients(&server).await,
        json!(["stoa:agent:a1"]),
        "for each CA"
    );
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_survives_a_restart_and_names_locked_out_agents_until_they_rejoin() {
    let server = TestApiServer::start().await;
    let key = KeyPair::generate().unwrap();
    issue(&server, "off", &key).await;
    register(&server, "off").await;
    register(&server, "a1").await;
    begin(&server).await;
    let new = issue(&server, "a1", &KeyPair::generate().unwrap()).await;
    assert_eq!(version(&server.with_pair(&new).await).await, 200);

    let server = TestApiServer::in_dir(server.stop().await).await;
    assert_eq!(late_clients(&server).await, json!(["stoa:agent:off"]));
    assert_eq!(finish(&server, false).await.0, 409);
    assert_eq!(finish(&server, true).await.0, 200);
    assert_eq!(late_clients(&server).await, json!(["stoa:agent:off"]));
    let rejoined = issue(&server, "off", &key).await;
    assert_eq!(version(&server.with_pair(&rejoined).await).await, 200);
    assert_eq!(late_clients(&server).await, json!([]));
    server.stop().await;
}

async fn assert_refused(server: &TestApiServer, pair: &CertAndKey, tokens: &[String]) {
    let connected = server.with_pair(pair).await.apiserver_version().await;
    assert!(connected.is_err(), "the certificate counts");
    for token in tokens {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str())];
        let response = raw(&server.anonymous().await, "GET", "/version", &headers, "").await;
        assert_eq!(response.0, 401, "{token}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_ca_is_never_trusted_again() {
    let server = TestApiServer::start().await;
    let pair = server
        .ca()
        .issue(&CertSubject::Admin, &[], now_s())
        .unwrap();
    let connected = server.with_pair(&pair).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"metadata": {"name": "robot"}});
    assert_eq!(post(&connected, accounts, &account).await.0, 201);
    let path = format!("{accounts}/robot/token");
    let (_, issued) = post(&connected, &path, &json!({"spec": {}})).await;
    let token = issued["status"]["token"].as_str().unwrap().to_owned();
    let tokens = [token, server.handle.agent_token()];
    let watch = http::Request::get(format!("{AGENTS}?watch=true"));
    let watch = watch.body(kube::client::Body::empty()).unwrap();
    let watch = server.with_pair(&pair).await.send(watch).await.unwrap();
    assert_eq!(watch.status(), 200);

    begin(&server).await;
    assert_eq!(finish(&server, true).await.0, 200);
    let ended = tokio::time::timeout(TIMEOUT, watch.into_body().collect()).await;
    assert!(ended.is_ok(), "the watch outlives its CA");
    for _ in 0..2 {
        assert_eq!(version(&connected).await, 401);
        assert_refused(&server, &pair, &tokens).await;
        begin(&server).await;
        assert_eq!(version(&connected).await, 401);
        assert_refused(&server, &pair, &tokens).await;
        assert_eq!(finish(&server, true).await.0, 200);
    }
    let server = TestApiServer::in_dir(server.stop().await).await;
    assert_refused(&server, &pair, &tokens).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_from_the_middle_of_a_finished_rotation_does_not_bring_the_old_ca_back() {
    let server = TestApiServer::start().await;
    let old = server.ca();
    let pair = old.issue(&CertSubject::Admin, &[], now_s()).unwrap();
    let tokens = [server.handle.agent_token()];
    begin(&server).await;
    // The store is at `Issue`, but the keys are those from after the rotation.
    let dir = server.stop().await;
    let pki = dir.path().join("data/pki");
    let text = std::fs::read_to_string(pki.join("succession.json")).unwrap();
    let rotation: CaRotation = serde_json::from_str(&text).unwrap();
    let new = rotation
        .with_stage(CaRotationStage::Done)
        .trust(&old)
        .unwrap()
        .serving;
    new.save(&pki).unwrap();

    let server = TestApiServer::in_dir(dir).await;
    assert_refused(&server, &pair, &tokens).await;
    wait_for_stage(&server.handle.client(), "Done").await;
    assert_refused(&server, &pair, &tokens).await;
    server.stop().await;
}
