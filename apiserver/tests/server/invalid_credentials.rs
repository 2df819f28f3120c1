//! Forged, expired and revoked credentials of every kind are rejected for every request, even on
//! paths that anonymous clients may use.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_apiserver::authn::jws::Signer;
use stoa_apiserver::pki::{CertAndKey, ClusterCa};
use stoa_manifests::token::{JoinRole, JoinToken};

use crate::revocations::{certificate, revoke};
use crate::rig::{JSON, TestApiServer, create, now_s, raw};

/// One request of every kind.
const REQUESTS: [(&str, &str); 12] = [
    ("GET", "/api/v1/namespaces/default/configmaps"),
    ("GET", "/api/v1/namespaces/default/configmaps?watch=true"),
    ("POST", "/api/v1/namespaces/default/configmaps"),
    ("DELETE", "/api/v1/namespaces/default/configmaps/x"),
    ("POST", "/apis/stoa.dev/v1/transactions"),
    ("POST", "/apis/stoa.dev/v1/join"),
    ("GET", "/apis/stoa.dev/v1/namespaces/default/tasks/x/log"),
    ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews"),
    ("GET", "/apis"),
    ("GET", "/metrics"),
    ("GET", "/stoa/v1/snapshot"),
    ("GET", "/readyz"),
];

async fn assert_rejected_everywhere(client: &kube::Client, context: &str, token: Option<&str>) {
    let bearer = token.map(|token| format!("Bearer {token}"));
    for (method, path) in REQUESTS {
        let mut headers = vec![JSON];
        headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
        let (code, response) = raw(client, method, path, &headers, "{}").await;
        assert_eq!(code, 401, "{context}: {method} {path}: {response}");
    }
}

fn bootstrap(id: &str, ends_s: u64) -> Value {
    let ends = Timestamp::from_second(i64::try_from(ends_s).unwrap()).unwrap();
    let encode = |text: &str| STANDARD.encode(text);
    json!({
        "metadata": {"name": format!("bootstrap-token-{id}")}, "type": "bootstrap.kubernetes.io/token",
        "data": {
            "token-id": encode(id), "token-secret": encode("0123456789abcdef"),
            "usage-bootstrap-authentication": encode("true"), "expiration": encode(&ends.to_string()),
        },
    })
}

/// The file is checked once a second.
async fn wait_for_token_removal(anonymous: &kube::Client) {
    let gone = async {
        let bearer = [("authorization", "Bearer gone")];
        while raw(anonymous, "GET", "/api", &bearer, "").await.0 != 401 {}
    };
    tokio::time::timeout(crate::rig::TIMEOUT, gone)
        .await
        .unwrap();
    assert_rejected_everywhere(anonymous, "static, gone", Some("gone")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_every_kind() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.csv");
    std::fs::write(
        &file,
        "gone,admin,1,\"system:masters\"\nlost,boss,2,\"system:masters\"\n",
    )
    .unwrap();
    let server =
        TestApiServer::with_options(dir, |options| options.token_auth_file = Some(file)).await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    let (ours, theirs) = (server.ca(), ClusterCa::create(now_s()).unwrap());
    let now_s = now_s();

    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let robot = create(&admin, accounts, &json!({"metadata": {"name": "robot"}})).await;
    let issuer = stoa_apiserver::authn::issuer::DEFAULT_URL;
    let claims = |jti: &str, ends_s: u64| {
        json!({
            "aud": [issuer], "iss": issuer, "sub": "system:serviceaccount:default:robot", "jti": jti,
            "iat": now_s - 900, "nbf": now_s - 900, "exp": ends_s,
            "kubernetes.io": {
                "namespace": "default",
                "serviceaccount": {"name": "robot", "uid": robot["metadata"]["uid"]},
            },
        })
    };
    let signer = |ca: &ClusterCa| Signer::from_pkcs8(&ca.key_der().unwrap());
    let account =
        |ca: &ClusterCa, jti: &str, ends_s: u64| signer(ca).sign(&claims(jti, ends_s)).unwrap();
    let join = |ca: &ClusterCa, ends_s: u64, rng: u32| {
        ca.issue_token(JoinRole::Agent, (now_s - 900, ends_s), rng)
    };
    let secrets = "/api/v1/namespaces/kube-system/secrets";
    create(&admin, secrets, &bootstrap("aaaaaa", now_s - 60)).await;
    create(&admin, secrets, &bootstrap("bbbbbb", now_s + 600)).await;
    let lost = JoinToken::parse(&join(&ours, now_s + 600, 7)).unwrap();
    for (name, spec) in [
        ("boss", json!({"user": "boss"})),
        ("account", json!({"token": "lost"})),
        ("bootstrap", json!({"user": "system:bootstrap:bbbbbb"})),
        ("join", json!({"token": lost.nonce})),
    ] {
        revoke(&admin, name, spec).await;
    }
    let path = server.dir.path().join("tokens.csv");
    std::fs::write(path, "lost,boss,2,\"system:masters\"\n").unwrap();
    for (why, token) in [
        ("account, forged", account(&theirs, "x", now_s + 600)),
        ("account, expired", account(&ours, "x", now_s - 60)),
        ("account, revoked", account(&ours, "lost", now_s + 600)),
        ("join, forged", join(&theirs, now_s + 600, 1)),
        ("join, expired", join(&ours, now_s - 60, 1)),
        ("join, revoked", lost.to_string()),
        ("bootstrap, forged", "bbbbbb.fedcba9876543210".to_owned()),
        ("bootstrap, expired", "aaaaaa.0123456789abcdef".to_owned()),
        ("bootstrap, revoked", "bbbbbb.0123456789abcdef".to_owned()),
        ("static, forged", "gone2".to_owned()),
        ("static, revoked", "lost".to_owned()),
    ] {
        assert_rejected_everywhere(&anonymous, why, Some(&token)).await;
        // A token takes precedence over the certificate, even an invalid token.
        assert_rejected_everywhere(&admin, why, Some(&token)).await;
    }
    wait_for_token_removal(&anonymous).await;
    let good = account(&ours, "good", now_s + 600);
    let bearer = format!("Bearer {good}");
    let (code, _) = raw(&anonymous, "GET", "/api", &[("authorization", &bearer)], "").await;
    assert_eq!(code, 200, "the living are heard");
    server.stop().await;
}

/// A certificate from another CA, or outside its validity period, fails the handshake.
#[tokio::test(flavor = "multi_thread")]
async fn certificates_of_every_kind() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let (ours, theirs) = (server.ca(), ClusterCa::create(now_s()).unwrap());
    let shakes = async |pair: &CertAndKey| {
        let client = server.with_pair(pair).await;
        let request = http::Request::get("/readyz").body(kube::client::Body::empty());
        client.send(request.unwrap()).await.is_ok()
    };
    assert!(
        !shakes(&certificate(&theirs, "jane", 60, 3600)).await,
        "forged"
    );
    assert!(
        !shakes(&certificate(&ours, "jane", 3600, 600)).await,
        "expired"
    );
    let good = certificate(&ours, "jane", 60, 3600);
    assert!(shakes(&good).await);
    revoke(&admin, "jane", json!({"user": "jane"})).await;
    assert_rejected_everywhere(&server.with_pair(&good).await, "revoked", None).await;
    server.stop().await;
}
