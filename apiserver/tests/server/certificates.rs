//! CertificateSigningRequests: who may create, approve and sign them, and what the certificate
//! allows. Also the default objects of every namespace.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::config::Kubeconfig;
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::{Value, json};
use stoa_apiserver::pki::{CertAndKey, kubeconfig};

use crate::rig::{JSON, TestApiServer, post, raw, wait_until};

const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

fn request(key: &KeyPair, name: &str, group: &str) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
        .distinguished_name
        .push(DnType::OrganizationName, group);
    STANDARD.encode(params.serialize_request(key).unwrap().pem().unwrap())
}

fn csr(name: &str, request: &str, usages: &[&str]) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "request": request, "signerName": "kubernetes.io/kube-apiserver-client",
            "usages": usages, "expirationSeconds": 3600, "username": "somebody-else",
        },
        "status": {"conditions": [{"type": "Approved", "status": "True"}]},
    })
}

async fn put(client: &kube::Client, path: &str, body: &Value) -> (u16, Value) {
    raw(client, "PUT", path, &[JSON], body.to_string()).await
}

fn with_condition(object: &Value, kind: &str) -> Value {
    let mut object = object.clone();
    object["status"]["conditions"] = json!([{"type": kind, "status": "True", "reason": "Test"}]);
    object
}

/// Checks that the issued certificate authenticates the user but grants no permissions.
async fn assert_authenticates_jane(server: &TestApiServer, key: &KeyPair, done: &Value) {
    let certificate = STANDARD
        .decode(done["status"]["certificate"].as_str().unwrap())
        .unwrap();
    let pair = CertAndKey {
        certificate: String::from_utf8(certificate).unwrap(),
        key: key.serialize_pem(),
    };
    let text = kubeconfig(&server.ca(), &pair, &server.handle.url());
    let jane = server.client(Kubeconfig::from_yaml(&text).unwrap()).await;
    let (_, own) = post(
        &jane,
        "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        &json!({}),
    )
    .await;
    assert_eq!(own["status"]["userInfo"]["username"], "jane");
    let (code, _) = put(
        &jane,
        &format!("{PATH}/jane/approval"),
        &with_condition(done, "Denied"),
    )
    .await;
    assert_eq!(code, 403);
}

async fn assert_issued_request_is_immutable(admin: &kube::Client, done: &Value) {
    let status = format!("{PATH}/jane/status");
    let mut other = done.clone();
    other["status"]["conditions"][0]["reason"] = json!("Other");
    let (code, kept) = put(admin, &status, &other).await;
    assert_eq!((code, &kept["status"]), (200, &done["status"]), "{kept}");
    other["status"]["certificate"] = STANDARD.encode("other").into();
    let (code, response) = put(admin, &status, &other).await;
    assert_eq!(code, 422, "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approved_request_becomes_a_certificate() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let key = KeyPair::generate().unwrap();
    let requested = csr("jane", &request(&key, "jane", "team"), &["client auth"]);
    let (code, made) = post(&admin, PATH, &requested).await;
    assert_eq!(code, 201, "{made}");
    assert_eq!(
        made["spec"]["username"], "admin",
        "the server records the requester"
    );
    assert_eq!(made["status"], json!({}), "nobody approves himself");
    let mut other = made.clone();
    other["spec"]["expirationSeconds"] = 86_400.into();
    let (code, kept) = put(&admin, &format!("{PATH}/jane"), &other).await;
    assert_eq!((code, &kept["spec"]), (200, &made["spec"]), "never changes");

    let (code, response) = put(
        &admin,
        &format!("{PATH}/jane/status"),
        &with_condition(&made, "Approved"),
    )
    .await;
    assert_eq!(code, 422, "{response}");
    let approval = format!("{PATH}/jane/approval");
    let mut seen = with_condition(&made, "example.com/Seen");
    seen["metadata"]["annotations"] = json!({"by": "admin"});
    let (code, seen) = put(&admin, &approval, &seen).await;
    assert_eq!(seen["metadata"]["annotations"]["by"], "admin");
    assert_eq!(code, 200, "other conditions may be added: {seen}");
    let (code, response) = put(&admin, &approval, &with_condition(&seen, "Approved")).await;
    assert_eq!(code, 200, "{response}");
    assert!(response["status"]["conditions"][0]["lastUpdateTime"].is_string());
    let done = wait_until(&admin, &format!("{PATH}/jane"), |csr| {
        csr["status"]["certificate"].is_string()
    })
    .await;
    let (code, response) = put(&admin, &approval, &with_condition(&done, "Denied")).await;
    assert_eq!(code, 422, "a decision is final: {response}");
    assert_issued_request_is_immutable(&admin, &done).await;

    assert_authenticates_jane(&server, &key, &done).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected_or_marked_failed() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let key = KeyPair::generate().unwrap();
    let good = request(&key, "jane", "team");
    for (why, body, code) in [
        (
            "masters",
            csr(
                "x",
                &request(&key, "jane", "system:masters"),
                &["client auth"],
            ),
            403,
        ),
        (
            "servers",
            csr(
                "x",
                &request(&key, "jane", "stoa:servers"),
                &["client auth"],
            ),
            403,
        ),
        (
            "an agent",
            csr("x", &request(&key, "stoa:agent:a1", "g"), &["client auth"]),
            403,
        ),
        ("no request", csr("x", "", &["client auth"]), 422),
        (
            "nonsense",
            csr("x", &STANDARD.encode("nonsense"), &["client auth"]),
            422,
        ),
        ("no usages", csr("x", &good, &[]), 422),
        ("unknown usages", csr("x", &good, &["flying"]), 422),
    ] {
        let (found, response) = post(&admin, PATH, &body).await;
        assert_eq!(found, code, "{why}: {response}");
    }
    let (_, made) = post(&admin, PATH, &csr("s", &good, &["server auth"])).await;
    let (code, _) = put(
        &admin,
        &format!("{PATH}/s/approval"),
        &with_condition(&made, "Approved"),
    )
    .await;
    assert_eq!(code, 200);
    let failed = wait_until(&admin, &format!("{PATH}/s"), |csr| {
        csr["status"]["conditions"][1]["type"] == "Failed"
    })
    .await;
    assert_eq!(
        failed["status"]["conditions"][1]["reason"],
        "SignerValidationFailure"
    );
    let table = ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");
    let (_, shown) = raw(&admin, "GET", PATH, &[table], "").await;
    assert_eq!(shown["rows"][0]["cells"][5], "Approved,Failed", "{shown}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_namespace_gets_its_default_objects() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let namespaces = "/api/v1/namespaces";
    let (code, _) = post(&admin, namespaces, &json!({"metadata": {"name": "team"}})).await;
    assert_eq!(code, 201);
    for namespace in ["default", "kube-system", "team"] {
        let account = format!("{namespaces}/{namespace}/serviceaccounts/default");
        wait_until(&admin, &account, |found| {
            found["metadata"]["uid"].is_string()
        })
        .await;
        let root = format!("{namespaces}/{namespace}/configmaps/kube-root-ca.crt");
        let ours = server.ca().certificate_pem().to_owned();
        wait_until(&admin, &root, |found| {
            found["data"]["ca.crt"] == ours.as_str()
        })
        .await;
    }
    for path in [
        "team/serviceaccounts/default",
        "team/configmaps/kube-root-ca.crt",
        "default/services/kubernetes",
    ] {
        let path = format!("{namespaces}/{path}");
        let (_, before) = raw(&admin, "GET", &path, &[], "").await;
        assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
        let uid = &before["metadata"]["uid"];
        let again = |found: &Value| {
            found["metadata"]["uid"].is_string() && found["metadata"]["uid"] != *uid
        };
        wait_until(&admin, &path, again).await;
    }
    server.stop().await;
}
