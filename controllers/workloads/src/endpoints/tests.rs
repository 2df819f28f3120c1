//! Tests of the endpoint controllers.

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;

use super::*;
use crate::controller::WorkloadController;
use crate::fixture::ControllerFixture;

fn with_service<C: WorkloadController>(controller: C, target: &Value) -> ControllerFixture<C> {
    let mut fixture = ControllerFixture::new(controller);
    let ports = json!([{ "port": 80, "targetPort": target, "protocol": "TCP" }]);
    let spec = json!({ "selector": { "app": "web" }, "ports": ports, "type": "LoadBalancer" });
    fixture.put(
        "services",
        json!({ "metadata": { "name": "web" }, "spec": spec }),
    );
    let status = json!({ "phase": "Ready", "address": "192.0.2.1:5051" });
    fixture.put(
        "agents",
        json!({ "metadata": { "name": "n1" }, "spec": {}, "status": status }),
    );
    fixture
}

fn pod(number: usize, ready: &str) -> Value {
    let ports = json!([{ "name": "http", "containerPort": 8080 }]);
    json!({
        "metadata": { "name": format!("p{number}"), "labels": { "app": "web" } },
        "spec": { "nodeName": "n1", "containers": [{ "name": "c", "ports": ports }] },
        "status": {
            "phase": "Running",
            "podIP": format!("10.0.0.{number}"),
            "conditions": [{ "type": "Ready", "status": ready }],
        },
    })
}

/// Reconciles `web`, stores what the plan writes, and returns the written objects.
fn sync<C: WorkloadController>(fixture: &mut ControllerFixture<C>) -> Vec<Value> {
    let mut written = Vec::new();
    for operation in fixture.reconcile("web").operations {
        let target = operation.target;
        if operation.verb == TransactionVerb::Delete {
            fixture.remove(&target.resource, &target.name)
        } else {
            fixture.put(&target.resource, operation.body.clone())
        }
        written.push(operation.body);
    }
    assert!(fixture.reconcile("web").is_empty());
    written
}

#[test]
fn a_change_of_one_pod_rewrites_one_slice() {
    let mut fixture = with_service(SliceController::default(), &json!("http"));
    assert_eq!(sync(&mut fixture)[0]["endpoints"], json!([]));
    (0..250).for_each(|number| fixture.put("pods", pod(number, "True")));
    let slices = sync(&mut fixture);
    let sizes: Vec<_> = slices
        .iter()
        .map(|it| it["endpoints"].as_array().unwrap().len())
        .collect();
    assert_eq!(
        (sizes, &slices[0]["ports"][0]["port"]),
        (vec![100, 100, 50], &json!(8080))
    );
    let mut terminating = pod(0, "True");
    terminating["metadata"]["deletionTimestamp"] = json!(fixture.now);
    fixture.queued.clear();
    fixture.put("pods", terminating);
    assert!(fixture.queued.contains("web"));
    let [slice] = &sync(&mut fixture)[..] else {
        panic!("one slice changes")
    };
    let conditions = json!({ "ready": false, "serving": true, "terminating": true });
    assert_eq!(slice["endpoints"][0]["conditions"], conditions);
    (0..250).for_each(|number| fixture.remove("pods", &format!("p{number}")));
    sync(&mut fixture);
    assert_eq!(fixture.cache.endpoint_slices.all().count(), 1);
}

#[test]
fn assigned_host_ports_replace_the_declared_ones() {
    for target in [json!("http"), json!(8080)] {
        let mut fixture = with_service(SliceController::default(), &target);
        let mut process = pod(1, "True");
        process["metadata"]["annotations"] = json!({ "stoa.dev/host-ports": "http" });
        fixture.put("pods", process);
        let task = |name: &str, pod: Value, port: u16| {
            json!({
                "metadata": { "name": name, "labels": { "app": "web" } },
                "spec": { "agent": "n1", "pod": pod, "ports": [{ "name": "http", "containerPort": 8080 }] },
                "status": { "state": "Running", "ports": [{ "name": "http", "containerPort": port }] },
            })
        };
        fixture.put("tasks", task("p1", json!({}), 31000));
        fixture.put("tasks", task("t", Value::Null, 31001));
        let found: Vec<_> = sync(&mut fixture)
            .iter()
            .map(|it| json!([it["endpoints"][0]["addresses"][0], it["ports"][0]["port"]]))
            .collect();
        assert_eq!(
            found,
            [json!(["10.0.0.1", 31000]), json!(["192.0.2.1", 31001])]
        );
    }
}

#[test]
fn a_mesos_task_names_its_ports_in_its_discovery_info() {
    let mut fixture = with_service(SliceController::default(), &json!("http"));
    let discovery = json!({ "ports": { "ports": [{ "name": "http", "number": 31005 }] } });
    let task = json!({
        "metadata": { "name": "t", "labels": { "app": "web" } },
        "spec": { "agent": "n1", "mesos": { "task": { "discovery": discovery } } },
        "status": { "state": "Running", "healthy": false },
    });
    fixture.put("tasks", task);
    let slice = &sync(&mut fixture)[0];
    assert_eq!(slice["ports"][0]["port"], 31005);
    assert_eq!(slice["endpoints"][0]["conditions"]["ready"], false);
}

#[test]
fn a_pod_queues_its_service_only_if_an_endpoint_may_change() {
    let mut fixture = with_service(SliceController::default(), &json!(9));
    let with_labels = |labels: Value| {
        let mut pod = pod(1, "True");
        pod["metadata"]["labels"] = labels;
        pod
    };
    let mut pending = pod(2, "False");
    pending["status"] = json!({ "phase": "Pending" });
    for (pod, is_queued) in [
        (pending, false),
        (pod(1, "True"), true),
        (with_labels(json!({ "app": "web", "team": "a" })), false),
        (with_labels(json!({ "app": "db" })), true),
        (with_labels(json!({ "app": "web" })), true),
    ] {
        fixture.queued.clear();
        fixture.put("pods", pod.clone());
        assert_eq!(fixture.queued.contains("web"), is_queued, "{pod}");
    }
}

#[test]
fn no_endpoints_are_created_in_a_terminating_namespace() {
    let mut fixture = with_service(EndpointsController::default(), &json!(9));
    assert!(!fixture.reconcile("web").is_empty());
    let metadata = json!({ "name": "default", "deletionTimestamp": fixture.now });
    fixture.put("namespaces", json!({ "metadata": metadata }));
    assert!(fixture.reconcile("web").is_empty());
}

#[test]
fn endpoints_separate_ready_addresses_and_go_with_their_service() {
    let mut fixture = with_service(EndpointsController::default(), &json!(9));
    fixture.put("pods", pod(1, "True"));
    fixture.put("pods", pod(2, "False"));
    let subset = &sync(&mut fixture)[0]["subsets"][0];
    assert_eq!(subset["addresses"][0]["ip"], "10.0.0.1");
    assert_eq!(subset["notReadyAddresses"][0]["ip"], "10.0.0.2");
    assert_eq!(subset["ports"], json!([{ "port": 9, "protocol": "TCP" }]));
    fixture.remove("services", "web");
    sync(&mut fixture);
    assert_eq!(fixture.cache.endpoints.all().count(), 0);
}

#[test]
fn only_the_endpoints_of_a_service_without_a_selector_are_mirrored() {
    let mut fixture = with_service(MirrorController, &json!(9));
    let subset = json!({ "addresses": [{ "ip": "192.0.2.7" }], "ports": [{ "port": 5432 }] });
    fixture.put(
        "endpoints",
        json!({ "metadata": { "name": "web" }, "subsets": [subset] }),
    );
    assert!(sync(&mut fixture).is_empty());
    fixture.put(
        "services",
        json!({ "metadata": { "name": "web" }, "spec": {} }),
    );
    assert_eq!(
        sync(&mut fixture)[0]["endpoints"][0]["addresses"],
        json!(["192.0.2.7"])
    );
    fixture.remove("endpoints", "web");
    sync(&mut fixture);
    assert_eq!(fixture.cache.endpoint_slices.all().count(), 0);
}

#[test]
fn a_load_balancer_has_the_addresses_of_the_ready_agents() {
    let mut fixture = with_service(LoadBalancerController::default(), &json!(9));
    let status = json!({ "phase": "Unreachable", "address": "192.0.2.2:5051" });
    fixture.put(
        "agents",
        json!({ "metadata": { "name": "n2" }, "spec": {}, "status": status }),
    );
    let patch = &fixture.reconcile("web").operations[0].body;
    assert_eq!(
        patch["status"]["loadBalancer"]["ingress"],
        json!([{ "ip": "192.0.2.1" }])
    );
    let spec = json!({ "type": "LoadBalancer", "ports": [{ "port": 80, "protocol": "TCP" }] });
    let waits = json!([{ "loadBalancer": { "port": 80, "protocol": "TCP" } }]).to_string();
    let metadata = json!({ "name": "late", "annotations": { "stoa.dev/waits-for": waits } });
    fixture.put("services", json!({ "metadata": metadata, "spec": spec }));
    let plan = fixture.reconcile("late");
    assert!(plan.is_empty() && plan.events[0].reason == "PortTaken");
    fixture.queued.clear();
    let metadata = json!({ "name": "late", "resourceVersion": "2" });
    fixture.put("services", json!({ "metadata": metadata, "spec": spec }));
    assert!(fixture.queued.contains("late") && !fixture.reconcile("late").is_empty());
}

#[test]
fn a_load_balancer_ip_is_listed_while_a_ready_agent_has_it() {
    let mut fixture = with_service(LoadBalancerController::default(), &json!(9));
    let spec =
        json!({ "type": "LoadBalancer", "loadBalancerIP": "192.0.2.2", "ports": [{ "port": 81 }] });
    fixture.put(
        "services",
        json!({ "metadata": { "name": "own" }, "spec": spec }),
    );
    let plan = fixture.reconcile("own");
    assert!(plan.is_empty() && plan.events[0].reason == "AddressUnavailable");
    fixture.queued.clear();
    let status = json!({ "phase": "Ready", "address": "192.0.2.2:5051" });
    fixture.put(
        "agents",
        json!({ "metadata": { "name": "n2" }, "spec": {}, "status": status }),
    );
    assert!(fixture.queued.contains("own"));
    let patch = &fixture.reconcile("own").operations[0].body;
    assert_eq!(
        patch["status"]["loadBalancer"]["ingress"],
        json!([{ "ip": "192.0.2.2" }])
    );
}

#[test]
fn a_pod_that_stops_with_its_node_is_terminating() {
    let mut fixture = with_service(SliceController::default(), &json!("http"));
    fixture.put("pods", pod(1, "True"));
    sync(&mut fixture);
    for (containers, serving) in [("True", true), ("False", false)] {
        let mut stopping = pod(1, "False");
        stopping["status"]["conditions"] = json!([
            { "type": "Ready", "status": "False", "reason": "AgentStopped" },
            { "type": "ContainersReady", "status": containers },
        ]);
        fixture.queued.clear();
        fixture.put("pods", stopping);
        assert!(fixture.queued.contains("web"));
        let conditions = json!({ "ready": false, "serving": serving, "terminating": true });
        assert_eq!(
            sync(&mut fixture)[0]["endpoints"][0]["conditions"],
            conditions
        );
    }
}

fn listed(plan: &crate::plan::WritePlan) -> &Value {
    &plan.operations[0].body["status"]["loadBalancer"]["ingress"]
}

#[test]
fn a_load_balancer_lists_only_agents_that_serve_it_and_keeps_anothers_address() {
    let mut fixture = with_service(LoadBalancerController::default(), &json!(9));
    let status = json!({ "phase": "Ready", "address": "192.0.2.2:5051", "ingressListeners": ["0.0.0.0:80"] });
    fixture.put(
        "agents",
        json!({ "metadata": { "name": "n2" }, "spec": {}, "status": status }),
    );
    let mut service = json!({ "metadata": { "name": "lb" }, "spec": { "type": "LoadBalancer", "ports": [{ "port": 80 }] } });
    fixture.put("services", service.clone());
    assert_eq!(
        *listed(&fixture.reconcile("lb")),
        json!([{ "ip": "192.0.2.1" }])
    );

    service["metadata"]["resourceVersion"] = "2".into();
    service["spec"] = json!({ "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{ "port": 81 }] });
    fixture.put("services", service.clone());
    let metadata = json!({ "name": "lb-1", "labels": { "kubernetes.io/service-name": "lb" } });
    let endpoints = json!([{ "addresses": ["10.0.0.1"], "nodeName": "n2" }]);
    fixture.put(
        "endpointslices",
        json!({ "metadata": metadata, "addressType": "IPv4", "endpoints": endpoints }),
    );
    assert_eq!(
        *listed(&fixture.reconcile("lb")),
        json!([{ "ip": "192.0.2.2" }])
    );

    let fields = json!({ "f:status": { "f:loadBalancer": { "f:ingress": {} } } });
    service["metadata"] = json!({ "name": "lb", "resourceVersion": "3", "managedFields": [{ "manager": "metallb", "fieldsV1": fields }] });
    service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "198.51.100.1" }] } });
    fixture.put("services", service);
    assert!(fixture.reconcile("lb").is_empty());
}

#[test]
fn a_load_balancer_omits_a_host_whose_programs_hold_all_its_ports() {
    let mut fixture = with_service(LoadBalancerController::default(), &json!(9));
    let spec = json!({ "type": "LoadBalancer", "ports": [{ "port": 81 }, { "port": 82 }] });
    fixture.put(
        "services",
        json!({ "metadata": { "name": "lb" }, "spec": spec }),
    );
    for (version, other, count) in [("1", "82/UDP", 2), ("2", "82/TCP", 1)] {
        let metadata = json!({ "name": "n2", "resourceVersion": version });
        let status =
            json!({ "phase": "Ready", "address": "192.0.2.2:1", "portsInUse": ["81/TCP", other] });
        fixture.queued.clear();
        fixture.put(
            "agents",
            json!({ "metadata": metadata, "spec": {}, "status": status }),
        );
        assert!(fixture.queued.contains("lb"));
        assert_eq!(
            listed(&fixture.reconcile("lb")).as_array().unwrap().len(),
            count
        );
    }
}

#[test]
fn a_port_that_a_listed_host_holds_has_an_error_until_it_is_free() {
    let mut fixture = with_service(LoadBalancerController::default(), &json!(9));
    let spec = json!({ "type": "LoadBalancer", "ports": [{ "port": 81 }, { "port": 82 }] });
    let mut service = json!({ "metadata": { "name": "lb" }, "spec": spec });
    fixture.put("services", service.clone());
    let status = json!({ "phase": "Ready", "address": "192.0.2.2:1", "portsInUse": ["81/TCP"] });
    let mut agent = json!({ "metadata": { "name": "n2" }, "spec": {}, "status": status });
    fixture.put("agents", agent.clone());
    let ports = json!([
        { "port": 81, "protocol": "TCP", "error": "stoa.dev/PortInUse" },
        { "port": 82, "protocol": "TCP" },
    ]);
    let entries = json!([{ "ip": "192.0.2.1" }, { "ip": "192.0.2.2", "ports": ports }]);
    assert_eq!(*listed(&fixture.reconcile("lb")), entries);

    service["metadata"]["resourceVersion"] = "2".into();
    service["status"] = json!({ "loadBalancer": { "ingress": entries } });
    fixture.put("services", service);
    assert!(fixture.reconcile("lb").is_empty());

    agent["metadata"]["resourceVersion"] = "2".into();
    agent["status"]["portsInUse"] = json!([]);
    fixture.put("agents", agent);
    assert_eq!(
        *listed(&fixture.reconcile("lb")),
        json!([{ "ip": "192.0.2.1" }, { "ip": "192.0.2.2" }])
    );
}

#[test]
fn an_ingress_lists_the_ipv6_addresses_that_serve_it() {
    let mut fixture = ControllerFixture::new(IngressStatusController::default());
    for (name, listener) in [("a", "[::]:80"), ("b", "0.0.0.0:80")] {
        let status = json!({
            "phase": "Ready", "address": format!("[fd77::{name}]:1"),
            "abilities": ["Ingress"], "ingressListeners": [listener],
        });
        fixture.put(
            "agents",
            json!({ "metadata": { "name": name }, "spec": {}, "status": status }),
        );
    }
    let spec = json!({ "ingressClassName": "stoa" });
    fixture.put(
        "ingresses",
        json!({ "metadata": { "name": "web" }, "spec": spec }),
    );
    assert_eq!(
        *listed(&fixture.reconcile("web")),
        json!([{ "ip": "fd77::a" }])
    );
}

#[test]
fn another_default_class_gets_the_ingresses_without_one() {
    let mut fixture = ControllerFixture::new(IngressStatusController::default());
    fixture.put(
        "ingresses",
        json!({ "metadata": { "name": "none" }, "spec": {} }),
    );
    fixture.put(
        "ingresses",
        json!({ "metadata": { "name": "own" }, "spec": { "ingressClassName": "stoa" } }),
    );
    for (name, is_adopted) in [("stoa", false), ("traefik", true)] {
        let annotations = json!({ "ingressclass.kubernetes.io/is-default-class": "true" });
        fixture.put(
            "ingressclasses",
            json!({ "metadata": { "name": name, "annotations": annotations } }),
        );
        let plan = fixture.reconcile("none");
        let class = plan
            .operations
            .first()
            .map(|it| &it.body["spec"]["ingressClassName"]);
        assert_eq!(class, is_adopted.then_some(&json!(name)));
        assert!(fixture.reconcile("own").is_empty());
    }
}

#[test]
fn a_class_with_the_built_in_controller_is_an_alias() {
    let mut fixture = ControllerFixture::new(IngressStatusController::default());
    fixture.put(
        "ingresses",
        json!({ "metadata": { "name": "web" }, "spec": { "ingressClassName": "nginx" } }),
    );
    assert!(fixture.reconcile("web").is_empty());
    fixture.put(
        "ingressclasses",
        json!({ "metadata": { "name": "nginx" }, "spec": { "controller": "stoa.dev/ingress" } }),
    );
    let plan = fixture.reconcile("web");
    assert_eq!(
        plan.operations[0].body["metadata"]["annotations"],
        json!({ "stoa.dev/builtin-class": "nginx" })
    );
}

#[test]
fn mesos_tasks_and_converted_apps_share_a_name() {
    let mut fixture = with_service(MesosNameController::default(), &json!(9));
    let mut app = pod(1, "True");
    app["metadata"]["labels"] = json!({ "stoa.dev/mesos-dns": "db-prod.marathon" });
    fixture.put("pods", app);
    let spec = json!({ "agent": "n1", "framework": "f-1", "resources": { "ports": "31000-31001" }, "mesos": { "task": { "name": "db.prod" } } });
    fixture.put(
        "tasks",
        json!({ "metadata": { "name": "t" }, "spec": spec, "status": { "state": "Running" } }),
    );
    fixture.put("frameworks", json!({ "metadata": { "name": "f-1" }, "spec": { "pool": "p", "mesos": { "name": "marathon" } } }));
    assert!(fixture.queued.contains("db-prod.marathon.mesos"));
    let plan = fixture.reconcile("db-prod.marathon.mesos");
    let slice = |body: &Value| {
        format!(
            "{} {}",
            body["endpoints"][0]["addresses"][0],
            body["ports"].as_array().unwrap().last().unwrap()["port"]
        )
    };
    let slices: Vec<_> = plan.operations.iter().map(|it| slice(&it.body)).collect();
    assert!(
        slices.len() == 2
            && slices[0].starts_with("\"10.0.0.1\"")
            && slices[1] == "\"192.0.2.1\" 31001",
        "{slices:?}"
    );
}
