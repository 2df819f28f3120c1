//! Views and the overview over the wire: live changes, missed changes, permissions and custom
//! resources.

use serde_json::{Value, json};

use crate::revocations::certificate;
use crate::rig::{TestApiServer, create_namespace, framework, raw, send, task};
use crate::watches::WatchLineReader;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const STOA: &str = "/apis/stoa.dev/v1";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

async fn get(client: &kube::Client, path: &str) -> (u16, Value) {
    raw(client, "GET", path, &[], "").await
}

/// `total: name name`.
pub(crate) fn summary(page: &Value) -> String {
    let rows = page["rows"].as_array().unwrap_or_else(|| panic!("{page}"));
    let names: Vec<&str> = rows
        .iter()
        .map(|row| row["cells"][0].as_str().unwrap())
        .collect();
    format!("{}: {}", page["total"], names.join(" "))
}

/// Skips lines up to the first that is wanted.
async fn until(lines: &mut WatchLineReader, is_wanted: impl Fn(&Value) -> bool) -> Value {
    loop {
        let line = lines.next().await.expect("the watch continues");
        if is_wanted(&line) {
            return line;
        }
    }
}

/// Creates or deletes the ConfigMaps `m0` and so on in one transaction.
async fn write_maps(admin: &kube::Client, verb: &str, numbers: std::ops::Range<usize>) {
    let operation = |n| {
        json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default",
               "name": format!("m{n}"), "verb": verb, "body": {}})
    };
    let operations: Value = numbers.map(operation).collect();
    let body =
        json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": operations});
    send(admin, "POST", &format!("{STOA}/transactions"), &body).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_follows_changes_and_catches_up_with_those_it_missed() {
    let server = TestApiServer::with_history(tempfile::tempdir().unwrap(), 64 << 10).await;
    let admin = server.admin().await;
    let view = format!(
        "{MAPS}?view=true&fieldSelector=metadata.name!%3Dkube-root-ca.crt&order=desc&limit=2"
    );
    let sorted = format!("{view}&sortBy=Data");
    write_maps(&admin, "create", 0..3).await;
    assert_eq!(summary(&get(&admin, &view).await.1), "3: m2 m1");
    let mut pages = WatchLineReader::open(&admin, &format!("{sorted}&watch=true")).await;
    assert_eq!(summary(&pages.next().await.unwrap()), "3: m2 m1");
    send(
        &admin,
        "PATCH",
        &format!("{MAPS}/m0"),
        &json!({"data": {"a": "b"}}),
    )
    .await;
    assert_eq!(summary(&pages.next().await.unwrap()), "3: m0 m2");

    // More than a batch of the index, and than a queue of the hub.
    write_maps(&admin, "create", 3..1_300).await;
    write_maps(&admin, "delete", 0..2).await;
    until(&mut pages, |page| summary(page) == "1298: m1299 m1298").await;
    // Nobody has read this index in the meantime, and the history no longer has its changes.
    let (_, last) = get(&admin, &format!("{view}&offset=1297")).await;
    assert_eq!(
        (summary(&last).as_str(), &last["offset"]),
        ("1298: m2", &json!(1297))
    );

    for path in [
        format!("{MAPS}/m2?view=true"),
        format!("{STOA}/members?view=true"),
    ] {
        assert_eq!(get(&admin, &path).await.0, 400, "{path}");
    }
    server.stop().await;
    assert_eq!(pages.next().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_of_a_custom_resource_ends_when_its_definition_changes() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let schema = json!({"type": "object", "properties": {"size": {"type": "string"}}});
    let definition = json!({"metadata": {"name": "disks.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"kind": "Disk", "plural": "disks"},
        "versions": [{
            "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
            "additionalPrinterColumns": [{"name": "Size", "type": "string", "jsonPath": ".size"}],
        }],
    }});
    send(&admin, "POST", DEFINITIONS, &definition).await;
    let disks = "/apis/example.com/v1/disks";
    for (name, size) in [("a", "1Ti"), ("b", "20Gi")] {
        let disk = json!({"apiVersion": "example.com/v1", "kind": "Disk", "metadata": {"name": name}, "size": size});
        send(&admin, "POST", disks, &disk).await;
    }
    let view = format!("{disks}?view=true&sortBy=Size");
    let mut pages = WatchLineReader::open(&admin, &format!("{view}&watch=true")).await;
    assert_eq!(summary(&pages.next().await.unwrap()), "2: b a");

    let mut versions = definition["spec"]["versions"].clone();
    versions[0]["additionalPrinterColumns"][0]["jsonPath"] = ".metadata.name".into();
    let path = format!("{DEFINITIONS}/disks.example.com");
    send(
        &admin,
        "PATCH",
        &path,
        &json!({"spec": {"versions": versions}}),
    )
    .await;
    send(
        &admin,
        "PATCH",
        &format!("{disks}/a"),
        &json!({"size": "2Ti"}),
    )
    .await;
    assert_eq!(pages.next().await.unwrap()["object"]["code"], 503);
    assert_eq!(summary(&get(&admin, &view).await.1), "2: a b");
    server.stop().await;
}

/// Starts a server with a task in each of two namespaces. Returns the clients of the administrator,
/// and of a viewer of `default`.
async fn two_namespaces() -> (TestApiServer, kube::Client, kube::Client) {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    create_namespace(&admin, "other").await;
    for namespace in ["default", "other"] {
        let place = format!("{STOA}/namespaces/{namespace}");
        send(&admin, "POST", &format!("{place}/frameworks"), &framework()).await;
        send(&admin, "POST", &format!("{place}/tasks"), &task(namespace)).await;
    }
    let binding = json!({
        "metadata": {"name": "jane"}, "roleRef": {"kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "name": "jane"}],
    });
    send(&admin, "POST", BINDINGS, &binding).await;
    let jane = server
        .with_pair(&certificate(&server.ca(), "jane", 60, 3600))
        .await;
    (server, admin, jane)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_has_the_sections_that_the_caller_may_list() {
    let (server, admin, jane) = two_namespaces().await;
    let (_, whole) = get(&admin, &format!("{STOA}/overview")).await;
    assert_eq!(
        (&whole["withheld"], &whole["tasks"]),
        (&json!({}), &json!({"Pending": 2}))
    );
    assert_eq!(
        (&whole["replicas"][0]["role"], &whole["replicas"][0]["lag"]),
        (&json!("Leader"), &json!(0))
    );
    let (_, nothing) = get(&jane, &format!("{STOA}/overview?namespace=other")).await;
    assert_eq!(
        Vec::from_iter(nothing.as_object().unwrap().keys()),
        ["withheld"]
    );
    assert_eq!(get(&jane, &format!("{STOA}/tasks?view=true")).await.0, 403);
    assert_eq!(
        get(&jane, &format!("{STOA}/overview?namespace=a/b"))
            .await
            .0,
        400
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_its_namespace_for_as_long_as_it_has_the_role() {
    let (server, admin, jane) = two_namespaces().await;
    let tasks = format!("{STOA}/namespaces/default/tasks?view=true&watch=true");
    let mut pages = WatchLineReader::open(&jane, &tasks).await;
    assert_eq!(summary(&pages.next().await.unwrap()), "1: default");
    let own = format!("{STOA}/overview?namespace=default&watch=true");
    let mut overview = WatchLineReader::open(&jane, &own).await;
    let first = overview.next().await.unwrap();
    let withheld = first["withheld"].as_object().unwrap();
    assert_eq!(
        Vec::from_iter(withheld.keys()),
        ["agents", "pools", "replicas"]
    );
    assert!(
        withheld["agents"]
            .to_string()
            .contains("cannot watch resource")
    );
    assert_eq!(
        first["waiting"][0]["examples"],
        json!([{"namespace": "default", "name": "default"}])
    );

    for namespace in ["other", "default"] {
        let event = json!({"metadata": {"name": "e"}, "reason": "Tested", "message": namespace,
                           "involvedObject": {"kind": "Task", "namespace": namespace, "name": "x"}});
        send(
            &admin,
            "POST",
            &format!("/api/v1/namespaces/{namespace}/events"),
            &event,
        )
        .await;
    }
    let change = overview.next().await.unwrap();
    assert_eq!(
        Vec::from_iter(change.as_object().unwrap().keys()),
        ["events"]
    );
    assert_eq!(
        (&change["events"][0]["message"], &change["events"][1]),
        (&json!("default"), &Value::Null)
    );
    send(
        &admin,
        "DELETE",
        "/api/v1/namespaces/default/events/e",
        &json!({}),
    )
    .await;
    assert_eq!(overview.next().await.unwrap(), json!({"events": []}));

    send(&admin, "DELETE", &format!("{BINDINGS}/jane"), &json!({})).await;
    assert_eq!(pages.next().await.unwrap()["object"]["code"], 403);
    assert_eq!((pages.next().await, overview.next().await), (None, None));
    server.stop().await;
}
