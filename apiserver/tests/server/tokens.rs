//! Bearer tokens through the whole server: which user they authenticate, and when they stop being
//! valid.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use stoa_apiserver::authn::jws::Signer;
use stoa_apiserver::pki::ClusterCa;

use crate::rig::{JSON, TIMEOUT, TestApiServer, create, now_s, post, raw};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

/// Returns the response that this token gets on an admin-only path. A 403 names the user.
async fn whoami(client: &kube::Client, token: &str) -> (u16, String) {
    let bearer = format!("Bearer {token}");
    let path = "/api/v1/namespaces/kube-system/secrets";
    let (code, response) = raw(client, "GET", path, &[("authorization", &bearer)], "").await;
    let message = response["message"].as_str().unwrap_or_default();
    let name = message.split('"').nth(1).unwrap_or_default();
    (code, name.to_owned())
}

fn account(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}})
}

async fn token(admin: &kube::Client, name: &str, spec: Value) -> Value {
    let path = format!("{ACCOUNTS}/{name}/token");
    create(admin, &path, &json!({ "spec": spec })).await
}

fn text(response: &Value) -> &str {
    response["status"]["token"].as_str().unwrap()
}

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn token_secret(name: &str, account: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": account}},
    })
}

/// Waits until the Secret satisfies the predicate.
async fn wait_for_secret(
    admin: &kube::Client,
    name: &str,
    is_done: impl Fn(u16, &Value) -> bool,
) -> Value {
    let path = format!("{SECRETS}/{name}");
    let seen = async {
        loop {
            let (code, secret) = raw(admin, "GET", &path, &[], "").await;
            if is_done(code, &secret) {
                return secret;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, seen).await.expect(name)
}

fn secret_value(secret: &Value, key: &str) -> String {
    let data = secret["data"][key].as_str().unwrap();
    String::from_utf8(STANDARD.decode(data).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_keeps_a_token_for_an_account() {
    let server = TestApiServer::start().await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    // The Secret may be created first, as when a file is applied.
    create(&admin, SECRETS, &token_secret("first", "robot")).await;
    let mut robot = account("robot");
    robot["secrets"] = json!([{"name": "first"}, {"name": "plain"}]);
    let robot = create(&admin, ACCOUNTS, &robot).await;
    let first = wait_for_secret(&admin, "first", |_, secret| {
        secret["data"]["token"].is_string()
    })
    .await;
    assert_eq!(secret_value(&first, "namespace"), "default");
    assert_eq!(
        secret_value(&first, "ca.crt"),
        server.ca().certificate_pem()
    );
    let uid = &first["metadata"]["annotations"]["kubernetes.io/service-account.uid"];
    assert_eq!(*uid, robot["metadata"]["uid"]);
    let token = secret_value(&first, "token");
    assert_eq!(whoami(&anonymous, &token).await, (403, ROBOT.to_owned()));

    // Removing the token invalidates it, and a new one is issued.
    let merge = ("content-type", "application/merge-patch+json");
    let emptied = json!({"data": {"token": null}}).to_string();
    let path = format!("{SECRETS}/first");
    assert_eq!(raw(&admin, "PATCH", &path, &[merge], emptied).await.0, 200);
    let is_other = |_: u16, secret: &Value| {
        let now = secret["data"]["token"].as_str();
        now.is_some_and(|now| now != STANDARD.encode(&token))
    };
    let other = secret_value(&wait_for_secret(&admin, "first", is_other).await, "token");
    assert_eq!(whoami(&anonymous, &token).await.0, 401);
    assert_eq!(whoami(&anonymous, &other).await.0, 403);
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    assert_eq!(whoami(&anonymous, &other).await.0, 401);

    // The account loses its reference to a deleted token Secret, but not to one of another type.
    let mut plain = token_secret("plain", "robot");
    plain["type"] = json!("Opaque");
    create(&admin, SECRETS, &plain).await;
    let path = format!("{SECRETS}/plain");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    let (_, robot) = raw(&admin, "GET", &format!("{ACCOUNTS}/robot"), &[], "").await;
    assert_eq!(robot["secrets"], json!([{"name": "plain"}]));

    // A Secret is deleted with its account, and so is one whose account does not exist.
    create(&admin, SECRETS, &token_secret("second", "robot")).await;
    create(&admin, SECRETS, &token_secret("stray", "nobody")).await;
    wait_for_secret(&admin, "second", |_, secret| {
        secret["data"]["token"].is_string()
    })
    .await;
    let path = format!("{ACCOUNTS}/robot");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    for name in ["second", "stray"] {
        wait_for_secret(&admin, name, |code, _| code == 404).await;
    }
    server.stop().await;
}

const ROBOT: &str = "system:serviceaccount:default:robot";

#[tokio::test(flavor = "multi_thread")]
async fn a_service_account_authenticates_until_it_is_deleted() {
    let server = TestApiServer::start().await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    create(&admin, ACCOUNTS, &account("robot")).await;
    let response = token(&admin, "robot", json!({})).await;
    assert_eq!(response["kind"], "TokenRequest");
    assert_eq!(response["spec"]["expirationSeconds"], 3600);
    assert_eq!(
        response["spec"]["audiences"],
        json!(["https://kubernetes.default.svc.cluster.local"])
    );
    let robot = || (403, ROBOT.to_owned());
    assert_eq!(whoami(&anonymous, text(&response)).await, robot());
    assert_eq!(
        whoami(&anonymous, text(&response)).await,
        robot(),
        "from memory"
    );

    reviews(&admin, text(&response)).await;
    let labelled = json!({"metadata": {"labels": {"a": "b"}}}).to_string();
    let merge = ("content-type", "application/merge-patch+json");
    let path = format!("{ACCOUNTS}/robot");
    assert_eq!(raw(&admin, "PATCH", &path, &[merge], labelled).await.0, 200);
    assert_eq!(
        whoami(&anonymous, text(&response)).await,
        robot(),
        "a change is no end"
    );

    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    assert_eq!(whoami(&anonymous, text(&response)).await.0, 401);
    create(&admin, ACCOUNTS, &account("robot")).await;
    assert_eq!(
        whoami(&anonymous, text(&response)).await.0,
        401,
        "another of the same name"
    );
    server.stop().await;
}

async fn reviews(admin: &kube::Client, token: &str) {
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let review = |spec: Value| async move { create(admin, path, &json!({ "spec": spec })).await };
    let good = review(json!({"token": token})).await;
    assert_eq!(good["status"]["authenticated"], true);
    assert_eq!(good["status"]["user"]["username"], ROBOT);
    let api = "https://kubernetes.default.svc.cluster.local";
    assert_eq!(good["status"]["audiences"], json!([api]));
    let ours = review(json!({"token": token, "audiences": ["x", api]})).await;
    assert_eq!(ours["status"]["audiences"], json!([api]));
    for spec in [
        json!({"token": "x"}),
        json!({"token": token, "audiences": ["x"]}),
    ] {
        let bad = review(spec).await;
        assert_eq!(bad["status"]["authenticated"], Value::Null);
        assert_eq!(bad["status"]["error"], "invalid bearer token");
    }
    let (code, response) = post(admin, path, &json!({"spec": {"audiences": ["x"]}})).await;
    assert!(matches!(code, 400 | 422), "{response}");
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let own = create(admin, path, &json!({})).await;
    assert_eq!(own["status"]["userInfo"]["username"], "admin");
    assert_eq!(own["status"]["userInfo"]["groups"][0], "system:masters");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_token_ends_with_its_secret() {
    let server = TestApiServer::start().await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    create(&admin, ACCOUNTS, &account("robot")).await;
    let path = format!("{ACCOUNTS}/robot/token");
    let reference = json!({"kind": "Secret", "apiVersion": "v1", "name": "s"});
    let (code, response) = post(
        &admin,
        &path,
        &json!({"spec": {"boundObjectRef": reference}}),
    )
    .await;
    assert_eq!(
        (code, &response["message"]),
        (404, &json!("secrets \"s\" not found"))
    );
    let secrets = "/api/v1/namespaces/default/secrets";
    create(&admin, secrets, &json!({"metadata": {"name": "s"}})).await;
    let other = json!({"kind": "Secret", "apiVersion": "v1", "name": "s", "uid": "other"});
    assert_eq!(
        post(&admin, &path, &json!({"spec": {"boundObjectRef": other}}))
            .await
            .0,
        409
    );
    let response = token(&admin, "robot", json!({"boundObjectRef": reference})).await;
    assert_eq!(
        whoami(&anonymous, text(&response)).await,
        (403, ROBOT.to_owned())
    );
    assert_eq!(
        raw(&admin, "DELETE", &format!("{secrets}/s"), &[], "")
            .await
            .0,
        200
    );
    assert_eq!(whoami(&anonymous, text(&response)).await.0, 401);

    let (code, _) = post(&admin, &format!("{ACCOUNTS}/nobody/token"), &json!({})).await;
    assert_eq!(code, 404);
    let (code, _) = raw(&admin, "GET", &path, &[], "").await;
    assert_eq!(code, 405);
    let robot = format!("Bearer {}", text(&response));
    let (code, _) = raw(
        &anonymous,
        "POST",
        &path,
        &[JSON, ("authorization", &robot)],
        "{}",
    )
    .await;
    assert_eq!(code, 401);
    server.stop().await;
}

/// Returns claims like the server's own, for building forged tokens.
fn claims(uid: &str, begins_s: u64, ends_s: u64) -> Value {
    let issuer = stoa_apiserver::authn::issuer::DEFAULT_URL;
    json!({
        "aud": [issuer], "iss": issuer, "sub": ROBOT, "jti": "x",
        "iat": begins_s, "nbf": begins_s, "exp": ends_s,
        "kubernetes.io": {"namespace": "default", "serviceaccount": {"name": "robot", "uid": uid}},
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_and_expired_tokens_are_rejected() {
    let server = TestApiServer::start().await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    let robot = create(&admin, ACCOUNTS, &account("robot")).await;
    let uid = robot["metadata"]["uid"].as_str().unwrap();
    let ours = Signer::from_pkcs8(&server.ca().key_der().unwrap());
    let theirs = Signer::from_pkcs8(&ClusterCa::create(now_s()).unwrap().key_der().unwrap());
    let now_s = now_s();
    let good = claims(uid, now_s, now_s + 600);
    let with = |pointer: &str, value: Value| {
        let mut claims = good.clone();
        *claims.pointer_mut(pointer).unwrap() = value;
        ours.sign(&claims).unwrap()
    };
    assert_eq!(whoami(&anonymous, &ours.sign(&good).unwrap()).await.0, 403);
    let tampered = ours.sign(&good).unwrap().replace('.', ".A");
    for (why, token) in [
        ("another key", theirs.sign(&good).unwrap()),
        (
            "expired",
            ours.sign(&claims(uid, now_s - 700, now_s - 100)).unwrap(),
        ),
        (
            "not begun",
            // A day of clock skew is allowed, because the issuer's clock may have been ahead.
            ours.sign(&claims(uid, now_s + 90_000, now_s + 90_600))
                .unwrap(),
        ),
        (
            "another audience",
            with("/aud", json!(["https://elsewhere"])),
        ),
        ("another issuer", with("/iss", json!("https://elsewhere"))),
        (
            "another subject",
            with("/sub", json!("system:serviceaccount:kube-system:robot")),
        ),
        (
            "another account",
            with("/kubernetes.io/serviceaccount/uid", json!("u")),
        ),
        ("tampered", tampered),
        ("nonsense", "nonsense".to_owned()),
        (
            "a bootstrap token that is not",
            "abcdef.0123456789abcdef".to_owned(),
        ),
    ] {
        assert_eq!(whoami(&anonymous, &token).await.0, 401, "{why}");
    }
    let document = raw(&admin, "GET", "/.well-known/openid-configuration", &[], "")
        .await
        .1;
    assert_eq!(
        document["id_token_signing_alg_values_supported"],
        json!(["ES256"])
    );
    assert!(
        document["jwks_uri"]
            .as_str()
            .unwrap()
            .ends_with("/openid/v1/jwks")
    );
    let keys = raw(&admin, "GET", "/openid/v1/jwks", &[], "").await.1;
    assert_eq!(keys, ours.key_set());
    assert_eq!(
        raw(&anonymous, "GET", "/openid/v1/jwks", &[], "").await.0,
        401
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn static_and_bootstrap_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.csv");
    std::fs::write(&file, "t0p,alice,7,\"system:masters,others\"\nl0w,bob,8\n").unwrap();
    let server =
        TestApiServer::with_options(dir, |options| options.token_auth_file = Some(file)).await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    assert_eq!(whoami(&anonymous, "t0p").await.0, 200);
    assert_eq!(whoami(&anonymous, "l0w").await, (403, "bob".to_owned()));
    assert_eq!(whoami(&anonymous, "l0").await.0, 401);

    let secrets = "/api/v1/namespaces/kube-system/secrets";
    let secret = json!({
        "metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token",
        "data": {
            "token-id": STANDARD.encode("abcdef"), "token-secret": STANDARD.encode("0123456789abcdef"),
            "usage-bootstrap-authentication": STANDARD.encode("true"),
        },
    });
    create(&admin, secrets, &secret).await;
    let bootstrap = "abcdef.0123456789abcdef";
    for _ in 0..2 {
        let who = whoami(&anonymous, bootstrap).await;
        assert_eq!(who, (403, "system:bootstrap:abcdef".to_owned()));
    }
    assert_eq!(whoami(&anonymous, "abcdef.0123456789abcdee").await.0, 401);
    let path = format!("{secrets}/bootstrap-token-abcdef");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    assert_eq!(whoami(&anonymous, bootstrap).await.0, 401);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outsiders_verify_a_token_after_the_issuer_and_its_key_have_changed() {
    let server = TestApiServer::start().await;
    create(&server.admin().await, ACCOUNTS, &account("a")).await;
    let old = token(&server.admin().await, "a", json!({})).await;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let server = TestApiServer::with_options(server.stop().await, |options| {
        let before = std::mem::replace(&mut options.service_account_issuer, "https://new".into());
        options.issuer_options.other_urls = vec![before];
        options.issuer_options.signing_key =
            Signer::from_rsa_pem(key.serialize_pem().as_bytes()).map(Into::into);
    })
    .await;
    let (admin, anonymous) = (server.admin().await, server.anonymous().await);
    let new = token(&admin, "a", json!({})).await;
    for issued in [&old, &new] {
        assert_eq!(whoami(&anonymous, text(issued)).await.0, 403);
    }
    let binding = json!({
        "metadata": {"name": "everybody"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "system:unauthenticated"}],
    });
    create(
        &admin,
        "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
        &binding,
    )
    .await;
    for closed in [
        "/metrics",
        "/apis",
        "/api/v1/secrets",
        "/openid/v1/jwks/../../../metrics",
    ] {
        assert_eq!(raw(&anonymous, "GET", closed, &[], "").await.0, 401);
    }
    let key = raw(&anonymous, "GET", "/openid/v1/jwks", &[], "").await.1["keys"][0].take();
    let key = jsonwebtoken::DecodingKey::from_jwk(&serde_json::from_value(key).unwrap()).unwrap();
    let mut rules = jsonwebtoken::Validation::new(jsonwebtoken::Algorithm::RS256);
    rules.set_audience(&["https://new"]);
    jsonwebtoken::decode::<Value>(text(&new), &key, &rules).unwrap();
    server.stop().await;
}
