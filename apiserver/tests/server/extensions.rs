//! An extension server behind an APIService, and an OpenID Connect provider, both over real HTTPS.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};

use crate::https_server::{listen, serve};
use crate::rig::{JSON, TestApiServer, now_s, raw, wait_until};

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";

async fn register(admin: &kube::Client, group: &str, port: u16, status: &str) {
    let service = json!({"namespace": "default", "name": "extension", "port": port});
    let spec = json!({"group": group, "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, "service": service, "insecureSkipTLSVerify": true});
    let object = json!({"metadata": {"name": format!("v1.{group}")}, "spec": spec});
    let (code, reply) = raw(admin, "POST", SERVICES, &[JSON], object.to_string()).await;
    assert_eq!(code, 201, "{reply}");
    wait_until(admin, &format!("{SERVICES}/v1.{group}"), |it| {
        it["status"]["conditions"][0]["status"] == status
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_server_gets_authorised_requests_with_their_user() {
    let server = TestApiServer::start().await;
    let (admin, (listener, port), (_silent, silent_port)) =
        (server.admin().await, listen().await, listen().await);
    let trust = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let trust = wait_until(&admin, trust, |it| it["data"].is_object()).await;
    let client_ca = trust["data"]["requestheader-client-ca-file"].as_str();
    serve(listener, client_ca, |request| {
        let users = request.headers().get_all("x-remote-user").iter();
        let users = Vec::from_iter(users.map(|it| it.to_str().unwrap()));
        let resource = json!({"name": "queues", "singularName": "queue", "kind": "Queue", "namespaced": true, "verbs": ["list"]});
        json!({"groupVersion": "a.io/v1", "resources": [resource], "users": users, "uri": request.uri().to_string()})
    });

    let service = json!({"metadata": {"name": "extension"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    raw(
        &admin,
        "POST",
        "/api/v1/namespaces/default/services",
        &[JSON],
        service.to_string(),
    )
    .await;
    register(&admin, "a.io", port, "True").await;
    register(&admin, "silent.io", silent_port, "False").await;
    register(&admin, "apps", silent_port, "True").await;

    let queues = "/apis/a.io/v1/namespaces/default/queues?limit=1";
    let (_, seen) = raw(&admin, "GET", queues, &[("x-remote-user", "forged")], "").await;
    assert_eq!(
        (&seen["users"], &seen["uri"]),
        (&json!(["admin"]), &json!(queues))
    );
    assert_eq!(
        raw(&admin, "GET", queues, &[("impersonate-user", "jane")], "")
            .await
            .0,
        403
    );
    for (path, expected) in [
        ("/apis/silent.io/v1/queues", 503),
        ("/apis/apps/v1/deployments", 200),
        ("/apis/a.io", 200),
    ] {
        assert_eq!(
            raw(&admin, "GET", path, &[], "").await.0,
            expected,
            "{path}"
        );
    }
    let accept = ("accept", stoa_objects::discovery::AGGREGATED_MEDIA_TYPE);
    let listed = async {
        loop {
            let groups = raw(&admin, "GET", "/apis", &[accept], "").await.1["items"].take();
            let [.., own, silent] = &groups.as_array().unwrap()[..] else {
                panic!("{groups}")
            };
            assert_eq!(silent["versions"][0]["freshness"], "Stale");
            if own["versions"][0]["resources"][0]["resource"] == "queues" {
                break;
            }
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), listed)
        .await
        .unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_valid_token_of_the_provider_signs_in() {
    let ((listener, port), key) = (
        listen().await,
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let (issuer, point) = (format!("https://localhost:{port}"), key.public_key_raw());
    let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
    let keys = json!([{"kty": "unknown"}, {"kty": "EC", "crv": "P-256", "x": x, "y": y}]);
    let documents = json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": keys});
    let oidc = stoa_apiserver::OidcOptions {
        issuer: issuer.clone(),
        client_id: "stoa".to_owned(),
        ca_bundle: serve(listener, None, move |_| documents.clone()).into(),
        username_claim: "email".to_owned(),
        required_claims: vec![("hd".to_owned(), "a.io".to_owned())],
        groups_claim: Some("groups".to_owned()),
        ..Default::default()
    };
    let server = TestApiServer::with_options(tempfile::tempdir().unwrap(), |options| {
        options.oidc = Some(oidc)
    })
    .await;
    let client = server.anonymous().await;
    let sign_in = async |(algorithm, key): &(Algorithm, EncodingKey), change: Value| {
        let mut claims = json!({"iss": issuer, "aud": "stoa", "hd": "a.io", "nbf": now_s() + 45, "exp": now_s() + 600, "email": "jane@a.io", "groups": ["dev", "system:masters"]});
        claims
            .as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        let bearer = format!(
            "Bearer {}",
            jsonwebtoken::encode(&Header::new(*algorithm), &claims, key).unwrap()
        );
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let headers = [JSON, ("authorization", &bearer)];
        raw(&client, "POST", path, &headers, "{}").await
    };
    let signer = |key: &rcgen::KeyPair| {
        (
            Algorithm::ES256,
            EncodingKey::from_ec_der(&key.serialize_der()),
        )
    };
    let user = sign_in(&signer(&key), json!({})).await.1["status"]["userInfo"].take();
    assert_eq!(
        user,
        json!({"username": "jane@a.io", "groups": ["dev", "system:authenticated"]})
    );
    for change in [
        json!({"aud": "other"}),
        json!({"hd": "b.io"}),
        json!({"iss": "https://other"}),
        json!({"exp": now_s() - 5}),
        json!({"exp": "never"}),
        json!({"nbf": now_s() + 600}),
        json!({"email_verified": false}),
        json!({"email": "system:admin"}),
    ] {
        assert_eq!(
            sign_in(&signer(&key), change.clone()).await.0,
            401,
            "{change}"
        );
    }
    for forged in [
        signer(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()),
        (Algorithm::HS256, EncodingKey::from_secret(point).unwrap()),
    ] {
        assert_eq!(sign_in(&forged, json!({})).await.0, 401);
    }
    server.stop().await;
}
