//! Kubernetes' built-in kinds as their clients expect them: how patches merge, what a deletion
//! returns, and how a definition is deleted.

use serde_json::{Value, json};

use crate::rig::{APPLY, JSON, MERGE, TestApiServer, create, raw};
use crate::watches::WatchLineReader;

const STRATEGIC: (&str, &str) = ("content-type", "application/strategic-merge-patch+json");
const DEFAULT: &str = "/api/v1/namespaces/default";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// `53/TCP 53/UDP`.
fn ports(service: &Value) -> String {
    let ports = service["spec"]["ports"].as_array().unwrap().iter();
    let port = |port: &Value| format!("{}/{}", port["port"], port["protocol"].as_str().unwrap());
    ports.map(port).collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_keeps_the_ports_that_nobody_removes() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let port = |port: u16, protocol: &str, name: &str| json!({"port": port, "protocol": protocol, "name": name});
    let three = [
        port(53, "TCP", "a"),
        port(53, "UDP", "b"),
        port(80, "TCP", "c"),
    ];
    let service = json!({"metadata": {"name": "dns"}, "spec": {"ports": three}});
    let made = create(&admin, &format!("{DEFAULT}/services"), &service).await;
    assert_eq!(made["status"], json!({"loadBalancer": {}}));
    // What `kubectl edit` sends when the last port gets another name.
    let edit = json!({"spec": {
        "$setElementOrder/ports": [{"port": 53}, {"port": 53}, {"port": 80}],
        "ports": [{"port": 80, "name": "web"}],
    }});
    let path = format!("{DEFAULT}/services/dns");
    let (code, edited) = raw(&admin, "PATCH", &path, &[STRATEGIC], edit.to_string()).await;
    assert_eq!(
        (code, &*ports(&edited)),
        (200, "53/TCP 53/UDP 80/TCP"),
        "{edited}"
    );
    assert_eq!(edited["spec"]["ports"][2]["name"], "web");

    // Two managers apply their own ports. A port without a protocol is TCP.
    let apply = async |manager: &str, wanted: Value| {
        let config = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "two"}, "spec": {"ports": wanted},
        });
        let path = format!("{DEFAULT}/services/two?fieldManager={manager}");
        let (code, response) = raw(&admin, "PATCH", &path, &[APPLY], config.to_string()).await;
        assert!(code < 300, "{response}");
        ports(&response)
    };
    let tcp = json!([{"port": 53, "name": "a"}]);
    assert_eq!(apply("one", tcp).await, "53/TCP");
    let udp = json!([{"port": 53, "protocol": "UDP", "name": "b"}]);
    assert_eq!(apply("other", udp).await, "53/TCP 53/UDP");
    let moved = json!([{"port": 54, "name": "a"}]);
    assert_eq!(apply("one", moved).await, "53/UDP 54/TCP");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_responds_as_in_kubernetes() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let held = json!({"name": "x", "finalizers": ["example.com/hold"]});
    let free = json!({"name": "x"});
    for (plural, metadata, kind, is_marked) in [
        ("configmaps", &free, "Status", false),
        ("configmaps", &held, "ConfigMap", true),
        ("secrets", &free, "Status", false),
        ("serviceaccounts", &free, "ServiceAccount", false),
        ("services", &free, "Service", false),
        ("services", &held, "Service", true),
        ("resourcequotas", &free, "ResourceQuota", false),
    ] {
        let mut object = json!({ "metadata": metadata });
        if plural == "services" {
            object["spec"] = json!({"ports": [{"port": 80}]});
        }
        create(&admin, &format!("{DEFAULT}/{plural}"), &object).await;
        let path = format!("{DEFAULT}/{plural}/x");
        let (code, response) = raw(&admin, "DELETE", &path, &[], "").await;
        assert_eq!(
            (code, response["kind"].as_str()),
            (200, Some(kind)),
            "{response}"
        );
        let mark = &response["metadata"]["deletionTimestamp"];
        assert_eq!(mark.is_string(), is_marked, "{response}");
        if is_marked {
            let all = format!("{DEFAULT}/{plural}");
            let (code, refused) = raw(&admin, "POST", &all, &[JSON], object.to_string()).await;
            let message = refused["message"].as_str().unwrap();
            assert!(
                code == 409 && message.starts_with("object is being deleted: "),
                "{refused}"
            );
            let free = json!({"metadata": {"finalizers": null}}).to_string();
            assert_eq!(raw(&admin, "PATCH", &path, &[MERGE], free).await.0, 200);
        }
    }
    server.stop().await;
}

fn definition() -> Value {
    json!({
        "metadata": {"name": "foos.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "foos", "kind": "Foo"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                          "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    })
}

/// Returns what a watch sees of the deletion: each reason of the `Terminating` condition, then the
/// removal.
async fn deletion_events(watch: &mut WatchLineReader) -> Vec<String> {
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| last != "DELETED") {
        let event = watch.next().await.unwrap();
        let object = &event["object"];
        let conditions = object["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten();
        let mut going = conditions.filter(|one| one["type"] == "Terminating");
        match (event["type"].as_str(), going.next()) {
            (Some("DELETED"), _) => seen.push("DELETED".to_owned()),
            (_, Some(going)) => seen.push(going["reason"].as_str().unwrap().to_owned()),
            _ => {}
        }
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sees_each_step_of_deleting_a_definition() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    create(&admin, DEFINITIONS, &definition()).await;
    let foos = "/apis/example.com/v1/namespaces/default/foos";
    // A finalizer holds it until the watches have started.
    let held = json!({"metadata": {"name": "x", "finalizers": ["example.com/hold"]}});
    create(&admin, foos, &held).await;
    let path = format!("{DEFINITIONS}/foos.example.com");
    let (code, marked) = raw(&admin, "DELETE", &path, &[], "").await;
    assert_eq!(code, 200, "{marked}");
    assert_eq!(
        marked["status"]["conditions"][2]["reason"],
        "InstanceDeletionPending"
    );
    let config = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "foos.example.com"}, "spec": {"scope": "Namespaced"},
    });
    let warned = admin.send(
        http::Request::patch(format!("{path}?fieldManager=me&dryRun=All"))
            .header(APPLY.0, APPLY.1)
            .body(config.to_string().into_bytes().into())
            .unwrap(),
    );
    let warned = warned.await.unwrap();
    let warning = warned.headers()["warning"].to_str().unwrap();
    assert!(warning.contains("is being deleted"), "{warning}");
    let only = format!("{DEFINITIONS}?watch=true&fieldSelector=metadata.name%3Dfoos.example.com");
    let mut now = WatchLineReader::open(&admin, &only).await;
    let revision = marked["metadata"]["resourceVersion"].as_str().unwrap();
    let mut since =
        WatchLineReader::open(&admin, &format!("{only}&resourceVersion={revision}")).await;
    let free = json!({"metadata": {"finalizers": null}}).to_string();
    let (code, _) = raw(&admin, "PATCH", &format!("{foos}/x"), &[MERGE], free).await;
    assert_eq!(code, 200);
    assert_eq!(
        deletion_events(&mut since).await,
        ["InstanceDeletionInProgress", "DELETED"]
    );
    assert!(
        deletion_events(&mut now).await.len() > 1,
        "it was still there"
    );
    let again = create(&admin, DEFINITIONS, &definition()).await;
    assert_eq!(again["status"]["conditions"][1]["status"], "True");
    let (code, left) = raw(&admin, "GET", foos, &[], "").await;
    assert_eq!((code, &left["items"]), (200, &json!([])));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_write_sets_labels_and_annotations_only_of_built_in_kinds() {
    let server = TestApiServer::start().await;
    let client = server.admin().await;
    let patch = json!({"metadata": {"labels": {"l": "1"}, "annotations": {"a": "1"}}}).to_string();
    let status = format!("{DEFAULT}/status");
    let (code, namespace) = raw(&client, "PATCH", &status, &[MERGE], patch.clone()).await;
    assert_eq!(code, 200, "{namespace}");
    let labels = json!({"l": "1", "kubernetes.io/metadata.name": "default"});
    assert_eq!(namespace["metadata"]["labels"], labels);
    assert_eq!(namespace["metadata"]["annotations"]["a"], "1");

    let applied = format!("{status}?fieldManager=m");
    for annotations in [json!({"b": "2"}), json!({"c": "3"})] {
        let metadata = json!({"name": "default", "annotations": annotations});
        let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        let (code, namespace) = raw(&client, "PATCH", &applied, &[APPLY], body.to_string()).await;
        let mut expected = annotations;
        expected["a"] = "1".into();
        assert_eq!(
            (code, &namespace["metadata"]["annotations"]),
            (200, &expected)
        );
    }

    let pools = "/apis/stoa.dev/v1/resourcepools";
    create(
        &client,
        pools,
        &json!({"metadata": {"name": "p"}, "spec": {}}),
    )
    .await;
    let (code, pool) = raw(
        &client,
        "PATCH",
        &format!("{pools}/p/status"),
        &[MERGE],
        patch,
    )
    .await;
    assert_eq!(
        (code, pool["metadata"].get("labels")),
        (200, None),
        "{pool}"
    );
    server.stop().await;
}
