//! Who owns an Ingress host, a load balancer's port or a port of an external IP.

use futures::future::join_all;
use serde_json::{Value, json};
use stoa_manifests::wire::WAITS_FOR_ANNOTATION;
use stoa_objects::keys;

use super::rig::{EngineFixture, json_body, named, value};
use crate::call::RequestVerb::{self, Create, Delete, Get, Update};

pub(super) const INGRESSES: &str = "ingresses";
const SERVICES: &str = "services";

pub(super) fn host(name: &str) -> Value {
    json!({"rules": [{"host": name}]})
}

pub(super) fn ingress_key(id: &str) -> bytes::Bytes {
    let (namespace, name) = id.split_once('/').unwrap();
    keys::object("networking.k8s.io", INGRESSES, Some(namespace), name)
}

impl EngineFixture {
    pub(super) async fn with_teams() -> Self {
        let rig = Self::start().await;
        for name in ["a", "b", "c"] {
            rig.create("namespaces", named(name, json!({})))
                .await
                .unwrap();
        }
        rig
    }

    /// Sends a request about `NAMESPACE/NAME`. Returns what the object in the response waits for.
    pub(super) async fn claim(
        &self,
        verb: RequestVerb,
        plural: &str,
        id: &str,
        spec: Value,
    ) -> String {
        let (namespace, name) = id.split_once('/').unwrap();
        let reply = self.call(plural, Some(namespace), |call| {
            call.verb = verb;
            call.name = (verb != Create).then(|| name.to_owned());
            if !spec.is_null() {
                call.body = json_body(&named(name, spec));
            }
        });
        let object = value(reply.await.unwrap()).0;
        let awaited = object["metadata"]["annotations"][WAITS_FOR_ANNOTATION].as_str();
        awaited.unwrap_or_default().to_owned()
    }

    pub(super) async fn waits(&self, plural: &str, id: &str) -> bool {
        !self.claim(Get, plural, id, Value::Null).await.is_empty()
    }
}

#[tokio::test]
async fn a_host_stays_with_its_first_namespace_and_then_passes_in_order() {
    let rig = EngineFixture::with_teams().await;
    for (verb, id, name, awaited) in [
        (Create, "c/old", "blog", ""),
        (Create, "a/shop", "shop", ""),
        (Update, "c/old", "shop", r#"[{"host":"shop"}]"#),
        (Create, "b/late", "shop", r#"[{"host":"shop"}]"#),
        // The body has no annotation.
        (Update, "c/old", "shop", r#"[{"host":"shop"}]"#),
        (Create, "a/more", "shop", ""),
        (Create, "b/blog", "blog", ""),
    ] {
        assert_eq!(
            rig.claim(verb, INGRESSES, id, host(name)).await,
            awaited,
            "{id}"
        );
    }
    rig.claim(Delete, INGRESSES, "a/shop", Value::Null).await;
    rig.reconcile().await;
    assert!(rig.waits(INGRESSES, "c/old").await);
    rig.claim(Update, INGRESSES, "a/more", host("other")).await;
    assert!(!rig.waits(INGRESSES, "c/old").await && rig.waits(INGRESSES, "b/late").await);
    for id in ["c/old", "b/late"] {
        rig.claim(Delete, INGRESSES, id, Value::Null).await;
    }
    assert!(
        rig.engine
            .store()
            .view()
            .get(&keys::shared_host("shop"))
            .is_none()
    );
}

#[tokio::test]
async fn concurrent_claims_succeed_and_one_namespace_wins() {
    let rig = EngineFixture::with_teams().await;
    let ids: Vec<String> = (0..12)
        .map(|n| format!("a/{n}"))
        .chain(["b/x".into()])
        .collect();
    let create = |id| rig.claim(Create, INGRESSES, id, host("shop"));
    let awaited = join_all(ids.iter().map(String::as_str).map(create)).await;
    assert!(
        awaited[..12]
            .iter()
            .all(|own| own.is_empty() != awaited[12].is_empty())
    );
}

#[tokio::test]
async fn a_port_is_an_address_a_protocol_and_a_number() {
    let rig = EngineFixture::with_teams().await;
    let ports = |port: u16, protocol: &str| json!([{"port": port, "protocol": protocol}]);
    let balancer = |port, protocol| json!({"type": "LoadBalancer", "ports": ports(port, protocol)});
    let external = |ip: &str| json!({"externalIPs": [ip], "ports": ports(80, "TCP")});
    let agent =
        json!({"metadata": {"name": "n"}, "spec": {}, "status": {"address": "10.0.0.1:5051"}});
    rig.store_directly(keys::object("stoa.dev", "agents", None, "n"), Some(agent))
        .await;
    let node_port = |n: u16| json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": n}]});
    for (verb, id, spec, waits) in [
        (Create, "b/old", balancer(81, "TCP"), false),
        (Create, "a/web", balancer(80, "TCP"), false),
        (Update, "b/old", balancer(80, "UDP"), false),
        (Update, "b/old", balancer(80, "TCP"), true),
        (Create, "c/routed", external("192.0.2.1"), false),
        (Create, "b/routed", external("192.0.2.1"), true),
        (Create, "c/agent", external("10.0.0.1"), true),
        (Create, "a/node", node_port(30_001), false),
        (Create, "b/on-node", balancer(30_001, "TCP"), true),
    ] {
        let awaited = rig.claim(verb, SERVICES, id, spec).await;
        assert_eq!(!awaited.is_empty(), waits, "{id} {awaited}");
    }
    for (owner, next) in [
        ("a/web", "b/old"),
        ("c/routed", "b/routed"),
        ("a/node", "b/on-node"),
    ] {
        rig.claim(Delete, SERVICES, owner, Value::Null).await;
        assert!(!rig.waits(SERVICES, next).await, "{next}");
    }
    let taken = rig.create(SERVICES, named("x", node_port(30_001))).await;
    assert!(taken.unwrap_err().message().contains("already allocated"));
}
