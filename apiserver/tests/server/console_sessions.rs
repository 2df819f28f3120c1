//! Console sessions: what starts one, what it may do, and what ends it.

use std::time::Duration;

use http_body_util::BodyExt;
use serde_json::{Value, json};
use stoa_apiserver::audit::AuditPolicy;
use stoa_apiserver::pki::CertSubject;
use stoa_apiserver::{AuditOptions, Options, Service};

use crate::reauthorization::{assert_ends, create, grant_view, watch};
use crate::revocations::{certificate, revoke};
use crate::rig::{TestApiServer, raw};

const LINKS: &str = "/apis/stoa.dev/v1/consolelinks";
const SESSIONS: &str = "/apis/stoa.dev/v1/consolesessions";
const OWN_SESSION: &str = "/console/session";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

/// A browser that has signed in. Its client has no credentials.
struct TestBrowser {
    client: kube::Client,
    cookie: String,
    key: String,
}

async fn link(client: &kube::Client, headers: &[(&str, &str)]) -> Value {
    let (code, link) = raw(client, "POST", LINKS, headers, "").await;
    assert_eq!(code, 201, "{link}");
    json!({"code": link["code"]})
}

impl TestBrowser {
    async fn sign_in(server: &TestApiServer, body: &Value) -> Result<Self, u16> {
        let client = server.anonymous().await;
        let request = http::Request::post(OWN_SESSION).body(body.to_string().into_bytes().into());
        let (head, body) = client.send(request.unwrap()).await.unwrap().into_parts();
        if head.status != 201 {
            return Err(head.status.as_u16());
        }
        let cookie = head.headers["set-cookie"].to_str().unwrap();
        assert!(cookie.ends_with("; HttpOnly; SameSite=Strict; Secure"));
        let body = body.collect().await.unwrap().to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap();
        Ok(Self {
            client,
            cookie: cookie.split(';').next().unwrap().to_owned(),
            key: body["key"].as_str().unwrap().to_owned(),
        })
    }

    async fn by_link(server: &TestApiServer, client: &kube::Client) -> Self {
        let code = link(client, &[]).await;
        Self::sign_in(server, &code).await.unwrap()
    }

    fn headers(&self) -> [(&str, &str); 2] {
        [("cookie", &self.cookie), ("stoa-session-key", &self.key)]
    }

    async fn send(&self, method: &str, path: &str) -> (u16, Value) {
        raw(&self.client, method, path, &self.headers(), "").await
    }

    fn path(&self) -> String {
        format!("{SESSIONS}/{}", self.key.split('.').next().unwrap())
    }
}

async fn viewer(server: &TestApiServer, name: &str) -> kube::Client {
    grant_view(&server.admin().await, name).await;
    let pair = certificate(&server.ca(), name, 60, 3600);
    server.with_pair(&pair).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_works_once_and_gives_its_creators_permissions() {
    let server = TestApiServer::start().await;
    let code = link(&viewer(&server, "jane").await, &[]).await;
    let wrong = json!({"code": format!("{}0", code["code"].as_str().unwrap())});
    let joiner = json!({"token": server.handle.agent_token()});
    let malformed = json!({"code": "a", "token": "b"});
    for (body, status) in [(wrong, 401), (joiner, 403), (malformed, 400)] {
        let refused = TestBrowser::sign_in(&server, &body).await;
        assert_eq!(refused.err(), Some(status), "{body}");
    }
    let attempts = (0..4).map(|_| TestBrowser::sign_in(&server, &code));
    let attempts = futures::future::join_all(attempts).await;
    let [jane] = &attempts.into_iter().flatten().collect::<Vec<_>>()[..] else {
        panic!("exactly one attempt must succeed");
    };
    assert_eq!(jane.send("GET", OWN_SESSION).await.1["user"], "jane");
    assert_eq!(jane.send("GET", MAPS).await.0, 200);
    assert_eq!(jane.send("DELETE", MAPS).await.0, 403);
    assert_eq!(jane.send("POST", LINKS).await.0, 403, "no extension");
    let own = jane.send("GET", "/apis/stoa.dev/v1/selfnamespaces").await.1;
    assert_eq!(own["namespaces"], json!(["default"]));
    assert_eq!(own["allNamespaces"], false);

    let [cookie, key] = jane.headers();
    for (headers, status) in [
        (vec![cookie], 401),
        (vec![key], 401),
        (vec![cookie, key, ("sec-fetch-site", "same-site")], 403),
        (vec![cookie, key, ("origin", "null")], 403),
        (vec![cookie, key, ("impersonate-user", "joe")], 403),
    ] {
        let found = raw(&jane.client, "GET", MAPS, &headers, "").await;
        assert_eq!(found.0, status, "{headers:?}: {}", found.1);
    }
    let agent = CertSubject::Agent("a1".to_owned());
    let agent = server.as_subject(&agent).await;
    assert_eq!(raw(&agent, "POST", LINKS, &[], "").await.0, 403);
    let dry_run = format!("{LINKS}?dryRun=All");
    assert_eq!(
        raw(&server.admin().await, "POST", &dry_run, &[], "")
            .await
            .0,
        400
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_and_its_watches_end_with_its_credential() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let leaving = TestBrowser::by_link(&server, &admin).await;
    let revoked = TestBrowser::by_link(&server, &viewer(&server, "jane").await).await;
    grant_view(&admin, "joe").await;
    let as_joe = link(&admin, &[("impersonate-user", "joe")]).await;
    let as_joe = TestBrowser::sign_in(&server, &as_joe).await.unwrap();
    assert_eq!(as_joe.send("DELETE", MAPS).await.0, 403);
    grant_view(&admin, "system:serviceaccount:default:robot").await;
    create(&admin, ACCOUNTS, json!({"metadata": {"name": "robot"}})).await;
    let token = create(&admin, &format!("{ACCOUNTS}/robot/token"), json!({})).await;
    let pasted = json!({"token": token["status"]["token"]});
    let pasted = TestBrowser::sign_in(&server, &pasted).await.unwrap();
    assert_eq!(
        pasted.send("GET", OWN_SESSION).await.1["expirationTimestamp"],
        token["status"]["expirationTimestamp"]
    );

    let browsers = [&leaving, &revoked, &as_joe, &pasted];
    let mut watches = Vec::new();
    for browser in browsers {
        watches.push(watch(&browser.client, &browser.headers()).await);
    }
    assert_eq!(leaving.send("DELETE", OWN_SESSION).await.0, 200);
    revoke(&admin, "jane", json!({"user": "jane"})).await;
    revoke(&admin, "joe", json!({"user": "joe"})).await;
    raw(&admin, "DELETE", &format!("{ACCOUNTS}/robot"), &[], "").await;
    for (browser, lines) in browsers.into_iter().zip(watches) {
        assert_ends(lines, 401).await;
        assert_eq!(browser.send("GET", MAPS).await.0, 401);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_have_few_sessions_and_manage_only_their_own() {
    let server = TestApiServer::start().await;
    let (admin, jane) = (server.admin().await, viewer(&server, "jane").await);
    let of_admin = TestBrowser::by_link(&server, &admin).await;
    let mut own = Vec::new();
    for _ in 0..17 {
        own.push(TestBrowser::by_link(&server, &jane).await);
    }
    assert_eq!(
        own[0].send("GET", MAPS).await.0,
        401,
        "the oldest has ended"
    );
    let count = |list: (u16, Value)| list.1["items"].as_array().unwrap().len();
    assert_eq!(count(own[1].send("GET", SESSIONS).await), 16);
    assert_eq!(count(of_admin.send("GET", SESSIONS).await), 17);
    assert_eq!(own[1].send("DELETE", &of_admin.path()).await.0, 404);
    assert_eq!(own[1].send("DELETE", &own[2].path()).await.0, 200);
    assert_eq!(of_admin.send("DELETE", &own[1].path()).await.0, 200);
    assert_eq!(own[1].send("GET", MAPS).await.0, 401);
    assert_eq!(count(own[3].send("GET", SESSIONS).await), 14);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_has_the_user_and_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.json");
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse}]}";
    let audit = AuditOptions {
        path: path.clone(),
        policy: AuditPolicy::parse(policy).unwrap(),
        file_bytes_max: 8 << 20,
        backups: 1,
        age_max: Duration::ZERO,
    };
    let server = TestApiServer::with_options(dir, |options| options.audit = Some(audit)).await;
    let code = link(&viewer(&server, "jane").await, &[]).await;
    let jane = TestBrowser::sign_in(&server, &code).await.unwrap();
    jane.send("GET", MAPS).await;
    jane.send("DELETE", OWN_SESSION).await;
    let _dir = server.stop().await;
    let log = std::fs::read_to_string(path).unwrap();
    assert!(!log.contains(&jane.key) && !log.contains(code["code"].as_str().unwrap()));
    let records = log
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let own = records.filter(|record| record["user"]["username"] == "jane");
    let own = own.map(|record| json!([record["verb"], record["objectRef"]["resource"]]));
    let expected = json!([
        ["create", "consolelinks"],
        ["create", "consolesessions"],
        ["list", "configmaps"],
        ["delete", "consolesessions"],
    ]);
    assert_eq!(Value::from_iter(own), expected);
}

#[tokio::test]
async fn plain_http_is_only_for_loopback() {
    let any_port = "127.0.0.1:0".parse().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options {
        data_dir: dir.path().to_owned(),
        listen: any_port,
        peer_listen: any_port,
        ..Options::default()
    };
    options.console.listen = "0.0.0.0:0".parse().ok();
    let refused = Service::start(options).await.unwrap_err().to_string();
    assert!(refused.contains("not a loopback address"), "{refused}");
}
