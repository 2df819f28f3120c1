//! A namespace may use only its own pools, and cannot lift that restriction itself.

use serde_json::{Value, json};

use crate::rig::{TestApiServer, raw};

const POOLS: &str = "/apis/stoa.dev/v1/resourcepools";
const FRAMEWORKS: &str = "/apis/stoa.dev/v1/namespaces/b/frameworks";
const RESERVATIONS: &str = "/apis/stoa.dev/v1/namespaces/b/reservations";
const NAMESPACE: &str = "/api/v1/namespaces/b";

/// Sends requests as the administrator (an empty name) or as another user.
struct PoolAccessClient(kube::Client);

impl PoolAccessClient {
    /// Jane has every permission within the namespace `b`, and none outside.
    async fn new(server: &TestApiServer) -> Self {
        let users = Self(server.admin().await);
        let namespace = json!({"metadata": {"name": "b"}});
        assert_eq!(
            users
                .send("", "POST", "/api/v1/namespaces", namespace)
                .await,
            201
        );
        let group = "rbac.authorization.k8s.io";
        let binding = json!({
            "metadata": {"name": "jane"},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"apiGroup": group, "kind": "User", "name": "jane"}],
        });
        let path = format!("/apis/{group}/v1/namespaces/b/rolebindings");
        assert_eq!(users.send("", "POST", &path, binding).await, 201);
        users
    }

    async fn send(&self, user: &str, method: &str, path: &str, body: Value) -> u16 {
        let content = match method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let mut headers = vec![("content-type", content)];
        headers.extend((!user.is_empty()).then_some(("impersonate-user", user)));
        raw(&self.0, method, path, &headers, body.to_string())
            .await
            .0
    }

    async fn create(&self, user: &str, path: &str, name: &str, spec: Value) -> u16 {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        self.send(user, "POST", path, object).await
    }

    async fn confine(&self, user: &str, pools: Value) -> u16 {
        let patch = json!({"metadata": {"annotations": {"stoa.dev/pools": pools}}});
        self.send(user, "PATCH", NAMESPACE, patch).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_admits_the_namespaces_that_it_or_its_nearest_ancestor_lists() {
    let server = TestApiServer::start().await;
    let users = PoolAccessClient::new(&server).await;
    assert_eq!(
        users
            .create("jane", FRAMEWORKS, "early", json!({"pool": "eng"}))
            .await,
        201
    );
    for (pool, namespace, expected) in [("eng", "a", 201), ("eng.b", "b", 201), ("x", "B!", 422)] {
        let spec = json!({"namespaces": [namespace]});
        assert_eq!(
            users.create("", POOLS, pool, spec).await,
            expected,
            "{pool}"
        );
    }
    for (user, name, spec, expected) in [
        ("jane", "f1", json!({"pool": "eng"}), 403),
        ("", "f2", json!({"pool": "eng.web"}), 403),
        ("jane", "f3", json!({"pool": "open", "pools": ["eng"]}), 403),
        (
            "jane",
            "f4",
            json!({"pool": "eng.b.x", "pools": ["engine"]}),
            201,
        ),
    ] {
        assert_eq!(
            users.create(user, FRAMEWORKS, name, spec).await,
            expected,
            "{name}"
        );
    }
    let early = format!("{FRAMEWORKS}/early");
    for (pool, expected) in [("open", 200), ("eng.web", 403)] {
        let patch = json!({"spec": {"pools": [pool]}});
        assert_eq!(
            users.send("jane", "PATCH", &early, patch).await,
            expected,
            "{pool}"
        );
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_cluster_wide_permission_lifts_a_confinement() {
    let server = TestApiServer::start().await;
    let users = PoolAccessClient::new(&server).await;
    for (pools, expected) in [("", 422), ("b,,c", 422), ("B", 422), ("b, shared", 200)] {
        assert_eq!(users.confine("", json!(pools)).await, expected, "{pools}");
    }
    assert_eq!(users.confine("jane", Value::Null).await, 403);
    assert_eq!(users.confine("jane", json!("b,prod")).await, 403);
    let label = json!({"metadata": {"labels": {"x": "y"}}});
    assert_eq!(users.send("jane", "PATCH", NAMESPACE, label).await, 200);
    for (pool, expected) in [("prod", 403), ("bb", 403), ("b.x", 201), ("shared", 201)] {
        let name = pool.replace('.', "-");
        let code = users
            .create("jane", FRAMEWORKS, &name, json!({"pool": pool}))
            .await;
        assert_eq!(code, expected, "{pool}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reservation_is_limited_by_its_writers_permissions() {
    let server = TestApiServer::start().await;
    let users = PoolAccessClient::new(&server).await;
    let plain = json!({"pool": "eng", "resources": {"cpus": 1}});
    let with = |field: &str, value: Value| {
        let mut spec = json!({"pool": "eng.b", "exclusive": true, "resources": {"cpus": 1}});
        spec[field] = value;
        spec
    };
    let others = "/apis/stoa.dev/v1/namespaces/default/reservations";
    assert_eq!(users.create("", others, "all", plain.clone()).await, 201);
    for (pool, namespace) in [("eng", "default"), ("eng.b", "b")] {
        assert_eq!(
            users
                .create("", POOLS, pool, json!({"namespaces": [namespace]}))
                .await,
            201
        );
    }
    for (user, name, spec, expected) in [
        ("jane", "closed", plain, 403),
        ("jane", "drains", with("drain", json!(true)), 403),
        ("jane", "probes", with("from", json!("default/none")), 403),
        ("", "cuts", with("from", json!("default/all")), 403),
        ("jane", "own", with("count", json!(1)), 201),
        ("", "granted", with("drain", json!(true)), 201),
    ] {
        assert_eq!(
            users.create(user, RESERVATIONS, name, spec).await,
            expected,
            "{name}"
        );
    }
    let granted = format!("{RESERVATIONS}/granted");
    for (spec, expected) in [(json!({"count": 9}), 403), (json!({"drain": false}), 200)] {
        assert_eq!(
            users
                .send("jane", "PATCH", &granted, json!({"spec": spec}))
                .await,
            expected
        );
    }
    server.stop().await;
}
