//! Who calls, asked of a real API server: principals, tokens, and programs of this machine.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod fixture;
mod tenants;

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use apiserver::{Options, Service};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use door::Asked;
use door::owner::{Origin, Owner};
use http::{HeaderValue, Method, Request, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::DeleteParams;
use kube::{Api, Client};
use master::Office;
use master::callers::{Caller, Callers};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(30);
const ACCOUNTS: &str = "/api/v1/namespaces/eng/serviceaccounts";
const LOGIN: &str = "/api/v1/namespaces/eng/secrets/login";

async fn send(client: &Client, method: &str, path: &str, body: &Value) -> Value {
    let media = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("Content-Type", media)
        .body(body.to_string().into_bytes())
        .unwrap();
    client.request(request).await.unwrap()
}

/// The user that a client acts as, and its groups.
async fn whoami(client: &Client) -> Value {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    send(client, "POST", path, &review).await["status"]["userInfo"].take()
}

fn asked(peer: &str, credentials: Option<&str>) -> Asked {
    let mut asked = Asked {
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
        asked.headers.insert("authorization", value);
    }
    asked
}

fn basic(name: &str, secret: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{secret}")))
}

struct Desk {
    office: Office,
    callers: Callers,
}

impl Desk {
    /// The caller with these credentials, from another machine.
    async fn of(&self, credentials: &str) -> Result<Caller, StatusCode> {
        let asked = asked("192.0.2.1:1", Some(credentials));
        let caller = self.callers.of(&self.office, &asked, "test").await;
        caller.map_err(|answer| answer.status())
    }

    /// Waits until these credentials are refused.
    async fn refuses(&self, credentials: &str) {
        let refused = async {
            while self.of(credentials).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, refused)
            .await
            .expect(credentials);
        assert_eq!(
            self.of(credentials).await.unwrap_err(),
            StatusCode::UNAUTHORIZED
        );
    }

    async fn accepts(&self, credentials: &str) -> Caller {
        let accepted = async {
            loop {
                if let Ok(caller) = self.of(credentials).await {
                    return caller;
                }
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, accepted)
            .await
            .expect(credentials)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_known_by_principals_tokens_and_processes() {
    let dir = tempfile::tempdir().unwrap();
    let loopback = "127.0.0.1:0".parse().unwrap();
    let options = Options {
        data_dir: dir.path().join("data"),
        listen: loopback,
        peer_listen: loopback,
        ..Options::default()
    };
    let (service, handle) = Service::start(options).await.unwrap();
    let stop = CancellationToken::new();
    let served = tokio::spawn(service.run(stop.clone()));
    let mut leadership = handle.leadership();
    let led = leadership.wait_for(|now| now.local);
    drop(tokio::time::timeout(PATIENCE, led).await.unwrap().unwrap());

    let (acting, policy) = (handle.clone(), handle.clone());
    let office = Office {
        client: handle.client(),
        acting: Arc::new(move |name, groups| acting.acting(name, groups)),
        authorize: Arc::new(move |user, groups, verb, plural, object| {
            policy.allows(user, groups, verb, plural, object)
        }),
        server: "s1".to_owned(),
        address: loopback,
        cluster: "c".to_owned(),
        started: Timestamp::UNIX_EPOCH,
        mirror: master::operator::Mirror::default(),
    };
    let desk = Desk {
        callers: Callers::new(&office),
        office,
    };
    programs(&desk).await;
    principals(&desk).await;
    tokens(&desk).await;
    programs_with_wrong_credentials(&desk).await;

    drop(desk);
    stop.cancel();
    tokio::time::timeout(PATIENCE, served)
        .await
        .unwrap()
        .unwrap()
        .unwrap();
}

async fn principals(desk: &Desk) {
    let client = &desk.office.client;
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

    let caller = desk.accepts(&basic("spark", "old")).await;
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
    desk.refuses(&basic("spark", "old")).await;
    desk.accepts(&basic("spark", "new")).await;
    assert!(desk.of(&basic("robot", "new")).await.is_err());
}

async fn tokens(desk: &Desk) {
    let client = &desk.office.client;
    let asked =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let made = send(client, "POST", &format!("{ACCOUNTS}/robot/token"), &asked).await;
    let token = made["status"]["token"].as_str().unwrap();
    for credentials in [format!("Bearer {token}"), basic("robot", token)] {
        let caller = desk.of(&credentials).await.unwrap();
        assert_eq!(caller.principal.as_deref(), Some("robot"));
        assert_eq!(caller.namespace, "eng");
        let user = whoami(&caller.client).await;
        assert_eq!(user["username"], "system:serviceaccount:eng:robot");
    }
    assert!(
        desk.of(&basic("another", token)).await.is_err(),
        "the name must be its own"
    );
    assert!(desk.of("Bearer nonsense").await.is_err());

    // Without its account, neither the token nor the principal is worth anything.
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), "eng");
    let deleted = accounts.delete("robot", &DeleteParams::default()).await;
    let _removed = deleted.unwrap();
    desk.refuses(&format!("Bearer {token}")).await;
    desk.refuses(&basic("spark", "new")).await;
}

async fn programs(desk: &Desk) {
    let uid = std::fs::metadata("/proc/self").unwrap().uid();
    let own = Some(Owner {
        origin: Origin::Host,
        ..Owner::new(uid, 1)
    });
    // Credentials that are nobody's do no harm while there are no tenants.
    for credentials in [
        None,
        Some(basic("None", "None")),
        Some(basic("nobody", "wrong")),
    ] {
        let mut asked = asked("127.0.0.1:1", credentials.as_deref());
        asked.owner = own;
        let caller = desk.callers.of(&desk.office, &asked, "test").await;
        let caller = caller.unwrap_or_else(|answer| panic!("{credentials:?}: {}", answer.status()));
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

async fn programs_with_wrong_credentials(desk: &Desk) {
    let uid = std::fs::metadata("/proc/self").unwrap().uid();
    let own = Some(Owner {
        origin: Origin::Host,
        ..Owner::new(uid, 1)
    });
    // A framework whose login was changed or deleted must not become somebody else.
    for credentials in [
        basic("spark", "wrong"),
        basic("nobody", "wrong"),
        "Bearer expired".to_owned(),
    ] {
        let mut asked = asked("127.0.0.1:1", Some(&credentials));
        asked.owner = own;
        let refused = desk.callers.of(&desk.office, &asked, "test").await;
        let status = refused.unwrap_err().status();
        assert_eq!(status, StatusCode::UNAUTHORIZED, "{credentials}");
    }
    let stranger = desk
        .callers
        .of(&desk.office, &asked("127.0.0.1:1", None), "test")
        .await;
    let refused = stranger.unwrap_err();
    assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(
        refused.headers()["www-authenticate"],
        "Basic realm=\"test\""
    );
}
