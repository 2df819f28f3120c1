//! Malformed and malicious paths, parameters, headers, framing and timing have no effect. Each kind
//! has its own file; this one holds their shared fixture.

mod bodies;
mod credentials;
mod headers;
mod paths;
mod queries;
mod slow;
mod smuggling;
mod streams;

use serde_json::{Value, json};
use stoa_apiserver::{Options, pki::CertSubject};

use crate::raw_client::{RawDialer, RawResponses};
use crate::rig::{TestApiServer, create_namespace, raw};

/// A value that only an administrator may see.
const PROTECTED_VALUE: &str = "value-of-b-5f3a";

/// May edit namespace `a`, and has no permissions elsewhere.
const TENANT: &str = "Authorization: Bearer tenant-token\r\n";

/// May read the ConfigMap `own` in namespace `a`, and nothing else.
const NARROW: &str = "Authorization: Bearer narrow-token\r\n";

/// May act as `tenant`.
const PROXY: &str = "Authorization: Bearer proxy-token\r\n";

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

const TOKENS: &str = "tenant-token,tenant,1\nnarrow-token,narrow,2\nproxy-token,proxy,3\n";

/// Starts a server with two namespaces and their users.
async fn populated_server(change: impl FnOnce(&mut Options)) -> (TestApiServer, kube::Client) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.csv");
    std::fs::write(&file, TOKENS).unwrap();
    let server = TestApiServer::with_options(dir, |options| {
        options.token_auth_file = Some(file);
        change(options);
    })
    .await;
    let admin = server.admin_without_keep_alive().await;
    for name in ["a", "b"] {
        create_namespace(&admin, name).await;
    }
    for (place, name, value) in [
        ("a", "own", "ours"),
        ("a", "other", PROTECTED_VALUE),
        ("b", "x", PROTECTED_VALUE),
    ] {
        let root = format!("/api/v1/namespaces/{place}");
        let map = json!({"metadata": {"name": name}, "data": {"k": value}});
        create(&admin, &format!("{root}/configmaps"), map).await;
        let secret = json!({"metadata": {"name": name}, "stringData": {"k": value}});
        create(&admin, &format!("{root}/secrets"), secret).await;
    }
    create_roles(&admin).await;
    (server, admin)
}

async fn create_roles(admin: &kube::Client) {
    let grant = |kind: &str, role: &str, user: &str| {
        json!({
            "metadata": {"name": user}, "roleRef": {"kind": kind, "name": role},
            "subjects": [{"kind": "User", "name": user}],
        })
    };
    let role = |rule: Value| json!({"metadata": {"name": "some"}, "rules": [rule]});
    let one = json!({
        "apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "list", "watch"],
        "resourceNames": ["own"],
    });
    let acts = json!({
        "apiGroups": [""], "resources": ["users"], "verbs": ["impersonate"],
        "resourceNames": ["tenant"],
    });
    let local = format!("{RBAC}/namespaces/a");
    create(admin, &format!("{local}/roles"), role(one)).await;
    create(admin, &format!("{RBAC}/clusterroles"), role(acts)).await;
    for (path, kind, role, user) in [
        (
            format!("{local}/rolebindings"),
            "ClusterRole",
            "edit",
            "tenant",
        ),
        (format!("{local}/rolebindings"), "Role", "some", "narrow"),
        (
            format!("{RBAC}/clusterrolebindings"),
            "ClusterRole",
            "some",
            "proxy",
        ),
    ] {
        create(admin, &path, grant(kind, role, user)).await;
    }
}

async fn create(admin: &kube::Client, path: &str, object: Value) {
    let (code, response) = raw(admin, "POST", path, &[], object.to_string()).await;
    assert_eq!(code, 201, "{path} {response}");
}

/// Returns the single response to a request without a body.
async fn get(dialer: &RawDialer, target: &str, headers: &str) -> RawResponses {
    let head = format!("GET {target} HTTP/1.1\r\nHost: x\r\n{headers}Connection: close\r\n\r\n");
    dialer.send_request(head.as_bytes()).await
}

/// Returns a dialer without a client certificate.
fn anonymous(server: &TestApiServer) -> RawDialer {
    RawDialer::with_certificate(server, None)
}

fn admins(server: &TestApiServer) -> RawDialer {
    RawDialer::for_subject(server, &CertSubject::Admin)
}

/// Checks that the server still serves, and that nothing called `smuggled` was created.
async fn assert_unharmed(admin: &kube::Client, what: &str) {
    let path = "/api/v1/namespaces/a/configmaps/smuggled";
    let (code, response) = raw(admin, "GET", path, &[], "").await;
    assert_eq!(code, 404, "after {what}: {response}");
}

/// A write request that must never be executed.
fn smuggled() -> String {
    post("smuggled")
}

/// A request that makes the ConfigMap of this name.
fn post(name: &str) -> String {
    let body = json!({"metadata": {"name": name}}).to_string();
    let length = body.len();
    format!(
        "POST /api/v1/namespaces/a/configmaps HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}
