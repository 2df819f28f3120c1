//! Callers of the Mesos API against a real API server. This file tests their authentication:
//! principals, tokens and local programs.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod fixture;
mod operator;
mod server;
mod tenants;

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Method, StatusCode};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::DeleteParams;
use kube::{Api, Client};
use serde_json::{Value, json};
use stoa_mesos_listener::MesosRequest;
use stoa_mesos_listener::owner::{ConnectionOrigin, SocketOwner};
use stoa_mesos_master::MasterContext;
use stoa_mesos_master::auth::{MesosAuthenticator, MesosCaller};

use crate::server::{TIMEOUT, TestServer, send};

const ACCOUNTS: &str = "/api/v1/namespaces/eng/serviceaccounts";
const LOGIN: &str = "/api/v1/namespaces/eng/secrets/login";

/// Returns the user and groups that a client acts as.
async fn whoami(client: &Client) -> Value {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    send(client, "POST", path, &review).await["status"]["userInfo"].take()
}

fn request(peer: &str, credentials: Option<&str>) -> MesosRequest {
    let mut request = MesosRequest {
        method: Method::POST,
        path: "/api/v1/scheduler".to_owned(),
        query: None,
        headers: http::HeaderMap::new(),
        body: bytes::Bytes::new(),
        peer: peer.parse().unwrap(),
        local: peer.parse().unwrap(),
        tls: false,
        owner: None,
    };
    if let Some(credentials) = credentials {
        let value = HeaderValue::from_str(credentials).unwrap();
        request.headers.insert("authorization", value);
    }
    request
}

fn basic(name: &str, secret: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{secret}")))
}

struct AuthFixture {
    context: MasterContext,
    callers: MesosAuthenticator,
}

impl AuthFixture {
    /// Authenticates these credentials as coming from another host.
    async fn authenticate(&self, credentials: &str) -> Result<MesosCaller, StatusCode> {
        let requested = request("192.0.2.1:1", Some(credentials));
        let caller = self
            .callers
            .authenticate(&self.context, &requested, "test")
            .await;
        caller.map_err(|response| response.status())
    }

    /// Waits until these credentials are rejected.
    async fn wait_until_rejected(&self, credentials: &str) {
        let refused = async {
            while self.authenticate(credentials).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, refused)
            .await
            .expect(credentials);
        assert_eq!(
            self.authenticate(credentials).await.unwrap_err(),
            StatusCode::UNAUTHORIZED
        );
    }

    async fn wait_until_accepted(&self, credentials: &str) -> MesosCaller {
        let accepted = async {
            loop {
                if let Ok(caller) = self.authenticate(credentials).await {
                    return caller;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, accepted)
            .await
            .expect(credentials)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_authenticate_by_principal_token_or_local_process() {
    let server = TestServer::start().await;
    let context = server.master_context();
    let fixture = AuthFixture {
        callers: MesosAuthenticator::new(&context),
        context,
    };
    programs(&fixture).await;
    principals(&fixture).await;
    tokens(&fixture).await;
    programs_with_wrong_credentials(&fixture).await;

    drop(fixture);
    server.stop().await;
}

async fn principals(fixture: &AuthFixture) {
    let client = &fixture.context.client;
    let object = |kind: &str, name: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    let (namespace, robot) = (
        object("Namespace", "eng"),
        object("ServiceAccount", "robot"),
    );
    send(client, "POST", "/api/v1/namespaces", &namespace).await;
    send(client, "POST", ACCOUNTS, &robot).await;
    let login = json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": "login", "annotations": {"kubernetes.io/service-account.name": "robot"}},
        "type": "kubernetes.io/basic-auth",
        "stringData": {"username": "spark", "password": "old"},
    });
    send(client, "POST", "/api/v1/namespaces/eng/secrets", &login).await;

    let caller = fixture.wait_until_accepted(&basic("spark", "old")).await;
    assert_eq!(caller.principal.as_deref(), Some("spark"));
    assert_eq!(caller.namespace, "eng");
    let user = whoami(&caller.client).await;
    assert_eq!(user["username"], "system:serviceaccount:eng:robot");
    let groups = user["groups"].as_array().unwrap();
    assert!(
        groups.contains(&json!("system:serviceaccounts:eng")),
        "{user}"
    );

    let changed = json!({"stringData": {"password": "new"}});
    send(client, "PATCH", LOGIN, &changed).await;
    fixture.wait_until_rejected(&basic("spark", "old")).await;
    fixture.wait_until_accepted(&basic("spark", "new")).await;
    assert!(fixture.authenticate(&basic("robot", "new")).await.is_err());
}

async fn tokens(fixture: &AuthFixture) {
    let client = &fixture.context.client;
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let made = send(client, "POST", &format!("{ACCOUNTS}/robot/token"), &request).await;
    let token = made["status"]["token"].as_str().unwrap();
    for credentials in [format!("Bearer {token}"), basic("robot", token)] {
        let caller = fixture.authenticate(&credentials).await.unwrap();
        assert_eq!(caller.principal.as_deref(), Some("robot"));
        assert_eq!(caller.namespace, "eng");
        let user = whoami(&caller.client).await;
        assert_eq!(user["username"], "system:serviceaccount:eng:robot");
    }
    assert!(
        fixture
            .authenticate(&basic("another", token))
            .await
            .is_err(),
        "the name must be its own"
    );
    assert!(fixture.authenticate("Bearer nonsense").await.is_err());

    // Once the account is deleted, both the token and the principal are invalid.
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), "eng");
    let deleted = accounts.delete("robot", &DeleteParams::default()).await;
    let _removed = deleted.unwrap();
    fixture
        .wait_until_rejected(&format!("Bearer {token}"))
        .await;
    fixture.wait_until_rejected(&basic("spark", "new")).await;
}

async fn programs(fixture: &AuthFixture) {
    let uid = std::fs::metadata("/proc/self").unwrap().uid();
    let own = Some(SocketOwner {
        origin: ConnectionOrigin::Host,
        ..SocketOwner::new(uid, 1)
    });
    // Unknown credentials are ignored while there are no tenants.
    for credentials in [
        None,
        Some(basic("None", "None")),
        Some(basic("nobody", "wrong")),
    ] {
        let mut requested = request("127.0.0.1:1", credentials.as_deref());
        requested.owner = own;
        let caller = fixture
            .callers
            .authenticate(&fixture.context, &requested, "test")
            .await;
        let caller =
            caller.unwrap_or_else(|response| panic!("{credentials:?}: {}", response.status()));
        assert_eq!(
            (caller.principal, caller.namespace.as_str()),
            (None, "default")
        );
        let user = whoami(&caller.client).await;
        assert_eq!(user["username"], "mesos:local");
        assert!(
            user["groups"]
                .as_array()
                .unwrap()
                .contains(&json!("stoa:mesos-frameworks"))
        );
    }
}

async fn programs_with_wrong_credentials(fixture: &AuthFixture) {
    let uid = std::fs::metadata("/proc/self").unwrap().uid();
    let own = Some(SocketOwner {
        origin: ConnectionOrigin::Host,
        ..SocketOwner::new(uid, 1)
    });
    // A framework whose login was changed or deleted must not fall back to another identity.
    for credentials in [
        basic("spark", "wrong"),
        basic("nobody", "wrong"),
        "Bearer expired".to_owned(),
    ] {
        let mut requested = request("127.0.0.1:1", Some(&credentials));
        requested.owner = own;
        let refused = fixture
            .callers
            .authenticate(&fixture.context, &requested, "test")
            .await;
        let status = refused.unwrap_err().status();
        assert_eq!(status, StatusCode::UNAUTHORIZED, "{credentials}");
    }
    let stranger = fixture
        .callers
        .authenticate(&fixture.context, &request("127.0.0.1:1", None), "test")
        .await;
    let refused = stranger.unwrap_err();
    assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(
        refused.headers()["www-authenticate"],
        "Basic realm=\"test\""
    );
}
