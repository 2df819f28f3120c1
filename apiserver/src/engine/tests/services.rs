//! Cluster IPs and node ports: how they are assigned and freed, and who may direct traffic where.

use std::collections::BTreeSet;

use futures::future::join_all;
use serde_json::{Value, json};
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::authorize::policy;
use stoa_registry::staged_txn::StagedTxn;

use super::rig::{self, EngineFixture, now};
use crate::bootstrap::network::write_if_changed;
use crate::engine::ApiEngine;

pub(super) fn service(name: &str, more: &Value) -> Value {
    let mut spec = json!({"ports": [{"port": 80}]});
    json_patch::merge(&mut spec, more);
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

pub(super) fn node_port(name: &str, number: Option<u16>) -> Value {
    service(
        name,
        &json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]}),
    )
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, StatusError>, code: u16, text: &str) {
    let failure = result.unwrap_err();
    assert!(
        failure.code() == code && failure.message().contains(text),
        "{failure}"
    );
}

impl EngineFixture {
    /// Stores an object without the verbs, as a component of the server would.
    pub(super) async fn store_directly(&self, key: bytes::Bytes, object: Option<Value>) {
        let plan = |staged: &mut StagedTxn| {
            match &object {
                Some(object) => staged.put(&key, object.clone()),
                None => staged.remove(&key),
            }
            Ok(())
        };
        write_if_changed(&self.engine, (now(), self.seed()), &plan)
            .await
            .unwrap();
    }

    pub(super) fn node_port_count(&self) -> usize {
        self.engine.store().view().keys(keys::NODE_PORTS).count()
    }
}

#[tokio::test]
async fn values_are_unique_until_their_service_gives_them_up() {
    let rig = EngineFixture::start().await;
    let dry = rig
        .create_with("services", node_port("a", None), "dryRun=All")
        .await
        .unwrap()
        .0;
    assert!(dry["spec"]["clusterIP"].is_string());
    assert_eq!(rig.node_port_count(), 0);
    let ports = json!([{"name": "t", "port": 53}, {"name": "u", "port": 53, "protocol": "UDP"}]);
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports});
    let made = rig.create("services", service("a", &spec)).await.unwrap();
    let (address, ports) = (&made["spec"]["clusterIP"], &made["spec"]["ports"]);
    assert_eq!(ports[0]["nodePort"], ports[1]["nodePort"]);
    assert_eq!(rig.node_port_count(), 2);
    assert_eq!(
        rig.update("services", service("a", &spec)).await.unwrap(),
        made
    );
    let record = rig
        .get("ipaddresses", address.as_str().unwrap())
        .await
        .unwrap();
    assert_eq!(record["spec"]["parentRef"]["name"], "a");
    let deleted = rig
        .delete("ipaddresses", address.as_str().unwrap(), json!({}))
        .await;
    assert_fails(deleted, 403, "delete the Service");

    let same_port = json!([{"port": 80, "nodePort": made["spec"]["healthCheckNodePort"]}]);
    let same = json!({"type": "NodePort", "clusterIP": address, "ports": same_port});
    for (spec, text) in [
        (&same, "provided IP is already allocated"),
        (&same, "provided port is already allocated"),
        (&json!({"clusterIP": "10.96.0.10"}), "already allocated"),
        (
            &json!({"clusterIP": "10.96.255.255"}),
            "valid IPs is 10.96.0.0/16",
        ),
        (
            &node_port("b", Some(22))["spec"],
            "valid ports is 30000-32767",
        ),
    ] {
        assert_fails(rig.create("services", service("b", spec)).await, 422, text);
    }
    let external = json!({"spec": {"type": "ExternalName", "externalName": "a.b"}});
    rig.merge("services", "a", "", external).await.unwrap();
    rig.create("services", service("b", &same)).await.unwrap();
    assert_eq!(rig.node_port_count(), 1);
    rig.delete("services", "b", json!({})).await.unwrap();
    assert_eq!(rig.node_port_count(), 0);
    assert_fails(
        rig.get("ipaddresses", address.as_str().unwrap()).await,
        404,
        "",
    );
}

#[tokio::test]
async fn a_small_range_fills_without_duplicates() {
    let rig = EngineFixture::start().await;
    let ranges = json!({"cidr": "10.96.0.0/28", "nodePorts": "31000-31010"});
    rig.store_directly(keys::service_ranges(), Some(ranges))
        .await;
    let create = |name: &str| json!({"apiVersion": "v1", "resource": "services", "namespace": "default", "verb": "create", "body": node_port(name, None)});
    let operations = ["a", "b", "c", "d", "e", "f"].map(create);
    rig.transaction(json!({ "operations": operations }))
        .await
        .unwrap();
    // Each round has a winner, so five writers need no more attempts than a write makes.
    let concurrent =
        ["g", "h", "i", "j", "k"].map(|name| rig.create("services", node_port(name, None)));
    assert!(join_all(concurrent).await.iter().all(Result::is_ok));
    let full = rig.create("services", node_port("l", None)).await;
    assert_fails(full, 500, "every port of 31000-31010 is in use");
    rig.create("services", service("l", &json!({})))
        .await
        .unwrap();
    let full = rig.create("services", service("m", &json!({}))).await;
    assert_fails(full, 500, "every address of 10.96.0.0/28 is in use");
    let mut values = BTreeSet::new();
    for name in 'a'..='k' {
        let spec = &rig.get("services", &name.to_string()).await.unwrap()["spec"];
        assert!(values.insert(spec["clusterIP"].to_string()));
        assert!(values.insert(spec["ports"][0]["nodePort"].to_string()));
    }
}

#[tokio::test]
async fn quotas_count_node_ports_and_load_balancers() {
    let rig = EngineFixture::start().await;
    let hard = json!({"services.nodeports": "2", "services.loadbalancers": "0"});
    rig.create("services", node_port("a", None)).await.unwrap();
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    rig.create("resourcequotas", quota).await.unwrap();
    rig.create("services", node_port("b", None)).await.unwrap();
    rig.create("services", service("c", &json!({})))
        .await
        .unwrap();
    let change = |name, type_| rig.merge("services", name, "", json!({"spec": {"type": type_}}));
    assert_fails(
        change("c", "NodePort").await,
        403,
        "used: services.nodeports=2",
    );
    assert_fails(
        change("a", "LoadBalancer").await,
        403,
        "requested: services.loadbalancers=1,",
    );
}

#[tokio::test]
async fn a_status_takes_the_conditions_of_go_clients() {
    let rig = EngineFixture::start().await;
    rig.create("services", service("a", &json!({"type": "LoadBalancer"})))
        .await
        .unwrap();
    let condition = json!({"type": "A", "status": "True", "reason": "R", "message": "", "lastTransitionTime": null});
    let status =
        json!({"conditions": [condition], "loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    let stored = rig
        .merge("services", "a", "status", json!({ "status": status }))
        .await
        .unwrap();
    assert_eq!(
        stored["status"]["loadBalancer"]["ingress"][0]["ipMode"],
        "VIP"
    );
    let stored = rig
        .merge("services", "a", "", json!({"spec": {"type": "ClusterIP"}}))
        .await
        .unwrap();
    assert_eq!(stored["status"]["loadBalancer"], json!({}));
    assert_eq!(stored["status"]["conditions"][0]["type"], "A");
}

#[tokio::test]
async fn an_ingress_gets_the_default_class() {
    let rig = EngineFixture::start().await;
    let class_of = async |metadata: Value| {
        let ingress = json!({"metadata": metadata, "spec": {"rules": [{"host": "a.b"}]}});
        rig.create("ingresses", ingress).await.unwrap()["spec"]["ingressClassName"].take()
    };
    assert_eq!(class_of(json!({"name": "a"})).await, "stoa");
    let annotated = json!({"name": "b", "annotations": {"kubernetes.io/ingress.class": "x"}});
    assert_eq!(class_of(annotated).await, Value::Null);
    let metadata = json!({"name": "own", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}});
    let class = json!({"metadata": metadata, "spec": {"controller": "a.io/b"}});
    rig.create("ingressclasses", class).await.unwrap();
    assert_eq!(class_of(json!({"name": "c"})).await, "own");
}

#[tokio::test]
async fn only_the_servers_mark_a_class_as_built_in() {
    let rig = EngineFixture::start().await;
    let class = json!({"metadata": {"name": "nginx"}, "spec": {"controller": "stoa.dev/ingress"}});
    rig.create("ingressclasses", class).await.unwrap();
    for (class, wanted) in [("nginx", json!("nginx")), ("other", Value::Null)] {
        let metadata = json!({"name": class, "annotations": {"stoa.dev/builtin-class": "other"}});
        let spec = json!({"ingressClassName": class, "rules": [{"host": "a.b"}]});
        let created = rig
            .create("ingresses", json!({"metadata": metadata, "spec": spec}))
            .await;
        assert_eq!(
            created.unwrap()["metadata"]["annotations"]["stoa.dev/builtin-class"],
            wanted
        );
    }
}

/// Lets Jane write Services and their endpoints in `default`.
async fn fixture_with_role() -> EngineFixture {
    let rig = EngineFixture::start().await;
    let resources = ["services", "endpoints", "endpointslices"];
    let rules = json!([{"apiGroups": ["*"], "resources": resources, "verbs": ["*"]}]);
    rig.create("roles", json!({"metadata": {"name": "r"}, "rules": rules}))
        .await
        .unwrap();
    let binding = json!({
        "metadata": {"name": "r"}, "roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": "jane"}],
    });
    rig.create("rolebindings", binding).await.unwrap();
    rig
}

#[tokio::test]
async fn directing_foreign_traffic_needs_a_permission() {
    let mut rig = fixture_with_role().await;
    let external = json!({"externalIPs": ["192.0.2.1"]});
    rig.create("services", service("granted", &external))
        .await
        .unwrap();
    let inside = service("a", &json!({"externalIPs": ["10.96.0.1"]}));
    assert_fails(
        rig.create("services", inside).await,
        422,
        "range of cluster IPs",
    );
    let slice = |address: &str| {
        let endpoint = json!({"addresses": [address], "targetRef": {"kind": "Pod", "name": "p"}});
        json!({"metadata": {"name": "s"}, "addressType": "IPv4", "endpoints": [endpoint]})
    };
    assert_fails(
        rig.create("endpointslices", slice("127.0.0.1")).await,
        422,
        "loopback",
    );
    assert_fails(
        rig.create("endpointslices", slice("169.254.0.7")).await,
        422,
        "link-local",
    );
    let status = json!({"phase": "Running", "podIP": "10.192.0.2"});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": []}, "status": status});
    rig.store_directly(keys::object("", "pods", Some("default"), "p"), Some(pod))
        .await;

    rig.engine = ApiEngine::new(rig.engine.store().clone(), policy());
    rig.user = User::new("jane", "people");
    let denied = rig.create("services", service("a", &external)).await;
    assert_fails(denied, 403, "spec.externalIPs needs externalips");
    let change = |name, spec: Value| rig.merge("services", name, "", json!({ "spec": spec }));
    change("granted", json!({"selector": {"a": "b"}}))
        .await
        .unwrap();
    assert_fails(
        change("granted", json!({"ports": [{"port": 22}]})).await,
        403,
        "externalips",
    );
    assert_fails(
        change("kubernetes", json!({"selector": {"a": "b"}})).await,
        403,
        "the servers maintain",
    );
    let foreign = rig.create("endpointslices", slice("10.192.0.3")).await;
    assert_fails(
        foreign,
        403,
        "endpoints[0].addresses[0] needs endpointaddresses",
    );
    rig.create("endpointslices", slice("10.192.0.2"))
        .await
        .unwrap();
    let endpoints =
        json!({"metadata": {"name": "e"}, "subsets": [{"addresses": [{"ip": "10.192.0.3"}]}]});
    assert_fails(
        rig.create("endpoints", endpoints).await,
        403,
        "endpointaddresses",
    );
}

#[tokio::test]
async fn the_dns_settings_of_other_distributions_get_a_warning() {
    let fixture = EngineFixture::start().await;
    for (namespace, name, count) in [
        ("kube-system", "coredns", 1),
        ("kube-system", "coredns-custom", 1),
        ("kube-system", "other", 0),
        ("default", "coredns", 0),
    ] {
        let reply = fixture.call("configmaps", Some(namespace), |call| {
            call.body = rig::json_body(&rig::config_map(name, ""));
        });
        let (_, warnings) = rig::value(reply.await.unwrap());
        assert_eq!(warnings.len(), count, "{namespace}/{name}: {warnings:?}");
    }
}
