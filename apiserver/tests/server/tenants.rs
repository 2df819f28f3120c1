//! The restrictions on a tenant's writes. `e2e/tests/cluster/isolation.rs` tries every route of a
//! whole cluster.

mod groups;
mod hosts;
mod transactions;

use std::time::Duration;

use serde_json::{Value, json};
use stoa_apiserver::AuditOptions;
use stoa_apiserver::audit::AuditPolicy;
use stoa_apiserver::pki::CertSubject;

use crate::rig::{MERGE, TestApiServer, create_namespace, raw};

const TASKS: &str = "/apis/stoa.dev/v1/namespaces/b/tasks";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/b";
const JANE: &str = "jane";
const ADMIN: &str = "";

/// A server with the namespace `b`, which jane may edit.
struct TenantFixture {
    server: TestApiServer,
    admin: kube::Client,
}

impl TenantFixture {
    async fn start() -> Self {
        Self::from_server(TestApiServer::start().await).await
    }

    /// With the audit log in `audit.log` of this directory.
    async fn audited(dir: tempfile::TempDir, policy: AuditPolicy) -> Self {
        let audit = AuditOptions {
            path: dir.path().join("audit.log"),
            policy,
            file_bytes_max: 1 << 30,
            backups: 1,
            age_max: Duration::ZERO,
        };
        Self::from_server(
            TestApiServer::with_options(dir, |options| options.audit = Some(audit)).await,
        )
        .await
    }

    async fn from_server(server: TestApiServer) -> Self {
        let admin = server.admin().await;
        create_namespace(&admin, "b").await;
        let tenant = Self { server, admin };
        tenant.bind(JANE, "ClusterRole", "edit").await;
        tenant
    }

    async fn send(&self, user: &str, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let mut headers = vec![("impersonate-user", user)];
        headers.retain(|_| user != ADMIN);
        headers.extend((method == "PATCH").then_some(MERGE));
        raw(&self.admin, method, path, &headers, body.to_string()).await
    }

    async fn create(&self, user: &str, path: &str, object: &Value) -> Value {
        let (code, created) = self.send(user, "POST", path, object).await;
        assert_eq!(code, 201, "{created}");
        created
    }

    async fn patch(&self, user: &str, path: &str, patch: &Value) -> Value {
        let (code, patched) = self.send(user, "PATCH", path, patch).await;
        assert_eq!(code, 200, "{patched}");
        patched
    }

    async fn bind(&self, user: &str, kind: &str, role: &str) {
        let binding = json!({
            "metadata": {"name": format!("{user}-{role}")}, "roleRef": {"kind": kind, "name": role},
            "subjects": [{"kind": "User", "name": user}],
        });
        self.create(ADMIN, &format!("{RBAC}/rolebindings"), &binding)
            .await;
    }

    /// Gives a user one rule.
    async fn grant(&self, user: &str, role: &str, rule: Value) {
        let object = json!({"metadata": {"name": role}, "rules": [rule]});
        self.create(ADMIN, &format!("{RBAC}/roles"), &object).await;
        self.bind(user, "Role", role).await;
    }
}

#[track_caller]
fn assert_refused((code, status): &(u16, Value), expected: u16, words: &str) {
    let message = status["message"].as_str().unwrap_or_default();
    assert!(
        *code == expected && message.contains(words),
        "expected {expected} with {words:?}, got {code} {status}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_cannot_lift_its_cordon_taints_or_drain() {
    const AGENTS: &str = "/apis/stoa.dev/v1/agents";
    let tenant = TenantFixture::start().await;
    let agent = tenant
        .server
        .as_subject(&CertSubject::Agent("a1".into()))
        .await;
    let object = json!({"metadata": {"name": "a1"}, "spec": {"attributes": {"rack": "r1"}}});
    assert_eq!(
        raw(&agent, "POST", AGENTS, &[], object.to_string()).await.0,
        201
    );
    let path = format!("{AGENTS}/a1");
    let closed = json!({
        "unschedulable": true, "taints": [{"key": "quarantine", "effect": "NoSchedule"}],
        "drain": {"reason": "repair"}, "maintenance": [{"from": "2030-01-01T00:00:00Z"}],
    });
    tenant.patch(ADMIN, &path, &json!({"spec": closed})).await;
    let owner = json!([{"apiVersion": "v1", "kind": "Namespace", "name": "gone", "uid": "1"}]);
    for (part, field, value) in [
        ("spec", "unschedulable", json!(false)),
        ("spec", "taints", json!([])),
        ("spec", "drain", Value::Null),
        ("spec", "maintenance", Value::Null),
        ("metadata", "ownerReferences", owner),
    ] {
        let patch = json!({part: {field: value}}).to_string();
        let response = raw(&agent, "PATCH", &path, &[MERGE], patch).await;
        assert_refused(&response, 403, &format!("not {part}.{field}"));
    }
    let own = json!({"spec": {"attributes": {"rack": "r2"}}}).to_string();
    let (code, patched) = raw(&agent, "PATCH", &path, &[MERGE], own).await;
    assert_eq!((code, &patched["spec"]["taints"]), (200, &closed["taints"]));
    tenant.server.stop().await;
}
