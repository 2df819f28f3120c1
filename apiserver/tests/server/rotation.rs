//! CA rotation: who lacks the new CA, and that a retired one stays retired.

use apiserver::pki::{CaRotation, CaRotationStage, CertAndKey, CertSubject};
use http_body_util::BodyExt;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use crate::ca_and_join_tokens::reached;
use crate::rig::{TIMEOUT, TestApiServer, now_s, raw};

const JSON: (&str, &str) = ("content-type", "application/json");
const ROTATION: &str = "/apis/stoa.dev/v1/authorities";
const AGENTS: &str = "/apis/stoa.dev/v1/agents";
const JOIN: &str = "/apis/stoa.dev/v1/join";

async fn post(client: &kube::Client, path: &str, body: &Value) -> (u16, Value) {
    raw(client, "POST", path, &[JSON], body.to_string()).await
}

async fn begin(rig: &TestApiServer) {
    let admin = rig.handle.client();
    assert_eq!(post(&admin, ROTATION, &json!({})).await.0, 200);
    reached(&admin, "Issue").await;
}

async fn finish(rig: &TestApiServer, force: bool) -> (u16, Value) {
    let (admin, path) = (rig.handle.client(), format!("{ROTATION}/new/finish"));
    let response = post(&admin, &path, &json!({"force": force})).await;
    if response.0 == 200 {
        reached(&admin, "Done").await;
    }
    response
}

async fn late(rig: &TestApiServer) -> Value {
    let (_, rotation) = raw(&rig.handle.client(), "GET", ROTATION, &[], "").await;
    rotation["status"]["late"].clone()
}

/// Gets a certificate for this agent and key.
async fn issue(rig: &TestApiServer, name: &str, key: &KeyPair) -> CertAndKey {
    let csr = CertificateParams::default().serialize_request(key).unwrap();
    let request = json!({"role": "agent", "name": name, "csr": csr.pem().unwrap()});
    let (code, issued) = post(&rig.handle.client(), JOIN, &request).await;
    assert_eq!(code, 200, "{issued}");
    CertAndKey {
        certificate: issued["certificate"].as_str().unwrap().to_owned(),
        key: key.serialize_pem(),
    }
}

async fn register(rig: &TestApiServer, name: &str) {
    let agent = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": name}, "spec": {},
    });
    assert_eq!(post(&rig.handle.client(), AGENTS, &agent).await.0, 201);
}

async fn version(client: &kube::Client) -> u16 {
    raw(client, "GET", "/version", &[], "").await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_names_the_agents_that_have_not_used_the_new_ca() {
    let rig = TestApiServer::start().await;
    let follower = rig.joined_by("s2").await;
    let key = KeyPair::generate().unwrap();
    let old = issue(&rig, "a1", &key).await;
    register(&rig, "a1").await;
    register(&rig, "off").await;
    begin(&rig).await;
    let both = json!(["stoa:agent:a1", "stoa:agent:off"]);
    let new = issue(&rig, "a1", &key).await;
    assert_eq!(
        late(&follower).await,
        both,
        "the response may have been lost"
    );

    for (pair, expected) in [
        (&new, json!(["stoa:agent:off"])),
        (&old, both),
        (&new, json!(["stoa:agent:off"])),
    ] {
        assert_eq!(version(&follower.with_pair(pair).await).await, 200);
        assert_eq!(late(&rig).await, expected);
    }
    let (code, refusal) = finish(&follower, false).await;
    assert_eq!(code, 409, "{refusal}");
    assert!(refusal.to_string().contains("stoa:agent:off"), "{refusal}");

    let path = format!("{AGENTS}/off");
    assert_eq!(
        raw(&rig.admin().await, "DELETE", &path, &[], "").await.0,
        200
    );
    assert_eq!(finish(&rig, false).await.0, 200);
    assert_eq!(version(&rig.with_pair(&new).await).await, 200);
    begin(&rig).await;
    assert_eq!(late(&rig).await, json!(["stoa:agent:a1"]), "for each CA");
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_survives_a_restart_and_names_locked_out_agents_until_they_rejoin() {
    let rig = TestApiServer::start().await;
    let key = KeyPair::generate().unwrap();
    issue(&rig, "off", &key).await;
    register(&rig, "off").await;
    register(&rig, "a1").await;
    begin(&rig).await;
    let new = issue(&rig, "a1", &KeyPair::generate().unwrap()).await;
    assert_eq!(version(&rig.with_pair(&new).await).await, 200);

    let rig = TestApiServer::in_dir(rig.stop().await).await;
    assert_eq!(late(&rig).await, json!(["stoa:agent:off"]));
    assert_eq!(finish(&rig, false).await.0, 409);
    assert_eq!(finish(&rig, true).await.0, 200);
    assert_eq!(late(&rig).await, json!(["stoa:agent:off"]));
    let rejoined = issue(&rig, "off", &key).await;
    assert_eq!(version(&rig.with_pair(&rejoined).await).await, 200);
    assert_eq!(late(&rig).await, json!([]));
    rig.stop().await;
}

async fn assert_refused(rig: &TestApiServer, pair: &CertAndKey, tokens: &[String]) {
    let connected = rig.with_pair(pair).await.apiserver_version().await;
    assert!(connected.is_err(), "the certificate counts");
    for token in tokens {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str())];
        let response = raw(&rig.anonymous().await, "GET", "/version", &headers, "").await;
        assert_eq!(response.0, 401, "{token}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_ca_never_counts_again() {
    let rig = TestApiServer::start().await;
    let pair = rig.ca().issue(&CertSubject::Admin, &[], now_s()).unwrap();
    let connected = rig.with_pair(&pair).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"metadata": {"name": "robot"}});
    assert_eq!(post(&connected, accounts, &account).await.0, 201);
    let path = format!("{accounts}/robot/token");
    let (_, issued) = post(&connected, &path, &json!({"spec": {}})).await;
    let token = issued["status"]["token"].as_str().unwrap().to_owned();
    let tokens = [token, rig.handle.agent_token()];
    let watch = http::Request::get(format!("{AGENTS}?watch=true"));
    let watch = watch.body(kube::client::Body::empty()).unwrap();
    let watch = rig.with_pair(&pair).await.send(watch).await.unwrap();
    assert_eq!(watch.status(), 200);

    begin(&rig).await;
    assert_eq!(finish(&rig, true).await.0, 200);
    let ended = tokio::time::timeout(TIMEOUT, watch.into_body().collect()).await;
    assert!(ended.is_ok(), "the watch outlives its CA");
    for _ in 0..2 {
        assert_eq!(version(&connected).await, 401);
        assert_refused(&rig, &pair, &tokens).await;
        begin(&rig).await;
        assert_eq!(version(&connected).await, 401);
        assert_refused(&rig, &pair, &tokens).await;
        assert_eq!(finish(&rig, true).await.0, 200);
    }
    let rig = TestApiServer::in_dir(rig.stop().await).await;
    assert_refused(&rig, &pair, &tokens).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_from_the_middle_of_a_finished_rotation_does_not_bring_the_old_ca_back() {
    let rig = TestApiServer::start().await;
    let old = rig.ca();
    let pair = old.issue(&CertSubject::Admin, &[], now_s()).unwrap();
    let tokens = [rig.handle.agent_token()];
    begin(&rig).await;
    // The store is at `Issue`, but the keys are those from after the rotation.
    let dir = rig.stop().await;
    let pki = dir.path().join("data/pki");
    let text = std::fs::read_to_string(pki.join("succession.json")).unwrap();
    let rotation: CaRotation = serde_json::from_str(&text).unwrap();
    let new = rotation
        .at(CaRotationStage::Done)
        .trust(&old)
        .unwrap()
        .serving;
    new.save(&pki).unwrap();

    let rig = TestApiServer::in_dir(dir).await;
    assert_refused(&rig, &pair, &tokens).await;
    reached(&rig.handle.client(), "Done").await;
    assert_refused(&rig, &pair, &tokens).await;
    rig.stop().await;
}
