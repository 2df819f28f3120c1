//! For random selectors and histories, each watch delivers exactly the changes that the same list shows.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::rig::{TestApiServer, create_namespace, raw};
use crate::watches::WatchLineReader;

const ROOT: &str = "/apis/example.com/v1";
const NAMESPACES: [&str; 3] = ["a", "ab", "b"];
const NAMES: [&str; 2] = ["x", "y"];
const COLOURS: [&str; 2] = ["red", "blue"];

const SEEDS: u64 = 4;
const WATCHES: usize = 24;
const STEPS: usize = 30;

/// An event: its type, the object's namespace and name, and its revision.
type ObservedWatchEvent = (String, String, u64);

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_delivers_the_changes_of_its_list() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    define(&admin).await;
    for seed in 0..SEEDS {
        let mut random = StdRng::seed_from_u64(seed);
        let start = list(&admin, &format!("{ROOT}/balls?")).await.0;
        let mut watches = Vec::new();
        for _ in 0..WATCHES {
            let query = query(&mut random);
            let path = format!("{query}&watch=true&resourceVersion={start}");
            watches.push((query, WatchLineReader::open(&admin, &path).await));
        }
        let mut revisions = vec![start];
        for _ in 0..STEPS {
            write(&admin, &mut random).await;
            revisions.push(list(&admin, &format!("{ROOT}/balls?")).await.0);
        }
        let checks = watches.into_iter();
        let checks = checks.map(|(query, live)| check(&admin, query, live, &revisions));
        let changes: usize = futures::future::join_all(checks).await.iter().sum();
        assert!(changes > WATCHES, "seed {seed} selects next to nothing");
    }
    server.stop().await;
}

/// Compares a watch that was open all the time, and one that starts afterwards, with the lists. Returns the number of
/// changes.
async fn check(
    admin: &kube::Client,
    query: String,
    mut live: WatchLineReader,
    revisions: &[u64],
) -> usize {
    let expected = differences(admin, &query, revisions).await;
    for change in &expected {
        assert_eq!(&read(&live.next().await.unwrap()), change, "live: {query}");
    }
    let start = revisions[0];
    let path = format!("{query}&watch=true&resourceVersion={start}&timeoutSeconds=3");
    let (mut resumed, mut replayed) = (WatchLineReader::open(admin, &path).await, Vec::new());
    while let Some(event) = resumed.next().await {
        replayed.push(read(&event));
    }
    assert_eq!(replayed, expected, "resumed: {query}");
    expected.len()
}

fn read(event: &Value) -> ObservedWatchEvent {
    let kind = event["type"].as_str().unwrap().to_owned();
    (kind, key(&event["object"]), version(&event["object"]))
}

/// The changes between the lists at consecutive revisions.
async fn differences(
    admin: &kube::Client,
    query: &str,
    revisions: &[u64],
) -> Vec<ObservedWatchEvent> {
    let at = |revision| format!("{query}&resourceVersion={revision}&resourceVersionMatch=Exact");
    let mut before = list(admin, &at(revisions[0])).await.1;
    let mut changes = Vec::new();
    for &revision in &revisions[1..] {
        let now = list(admin, &at(revision)).await.1;
        for (key, version) in &now {
            match before.remove(key) {
                None => changes.push(("ADDED".to_owned(), key.clone(), *version)),
                Some(old) if old == *version => {}
                Some(_) => changes.push(("MODIFIED".to_owned(), key.clone(), *version)),
            }
        }
        let gone = before.into_keys();
        changes.extend(gone.map(|key| ("DELETED".to_owned(), key, revision)));
        before = now;
    }
    changes
}

async fn list(admin: &kube::Client, path: &str) -> (u64, BTreeMap<String, u64>) {
    let (code, list) = raw(admin, "GET", path, &[], "").await;
    assert_eq!(code, 200, "{path}: {list}");
    let items = list["items"].as_array().unwrap().iter();
    let items = items.map(|item| (key(item), version(item))).collect();
    (version(&list), items)
}

fn key(object: &Value) -> String {
    let metadata = &object["metadata"];
    format!("{}/{}", metadata["namespace"], metadata["name"])
}

fn version(object: &Value) -> u64 {
    let text = object["metadata"]["resourceVersion"].as_str();
    text.unwrap().parse().unwrap()
}

/// A collection with random selectors.
fn query(random: &mut StdRng) -> String {
    let place = if random.random_bool(0.75) {
        format!("/namespaces/{}", NAMESPACES.choose(random).unwrap())
    } else {
        String::new()
    };
    let mut term = |field: &str, values: &[&str], chance: f64| {
        let operator = ["%3D", "%3D%3D", "!%3D"].choose(random).unwrap();
        let term = format!("{field}{operator}{}", values.choose(random).unwrap());
        random.random_bool(chance).then_some(term)
    };
    let fields = [
        term("spec.colour", &COLOURS, 0.5),
        term("metadata.name", &NAMES, 0.4),
        term("metadata.namespace", &NAMESPACES, 0.15),
    ];
    let fields: Vec<String> = fields.into_iter().flatten().collect();
    let labels = term("colour", &COLOURS, 0.3).unwrap_or_default();
    let fields = fields.join(",");
    format!("{ROOT}{place}/balls?fieldSelector={fields}&labelSelector={labels}")
}

/// Creates, changes or deletes a random object.
async fn write(admin: &kube::Client, random: &mut StdRng) {
    let (namespace, name) = (NAMESPACES.choose(random), NAMES.choose(random));
    let (namespace, name) = (namespace.unwrap(), name.unwrap());
    let path = format!("{ROOT}/namespaces/{namespace}/balls/{name}?fieldManager=test");
    let (code, response) = if random.random_bool(0.25) {
        raw(admin, "DELETE", &path, &[], "").await
    } else {
        let ball = json!({
            "apiVersion": "example.com/v1", "kind": "Ball",
            "metadata": {"name": name, "labels": {"colour": COLOURS.choose(random)}},
            "spec": {"colour": COLOURS.choose(random)},
        });
        let apply = [("content-type", "application/apply-patch+yaml")];
        raw(admin, "PATCH", &path, &apply, ball.to_string()).await
    };
    assert!(matches!(code, 200 | 201 | 404), "{response}");
}

/// Creates the kind and the namespaces, and waits until the server has added their default objects.
/// From then on, only the test writes.
async fn define(admin: &kube::Client) {
    let spec = json!({"type": "object", "properties": {"colour": {"type": "string"}}});
    let definition = json!({
        "metadata": {"name": "balls.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "balls", "kind": "Ball"},
            "versions": [{
                "name": "v1", "served": true, "storage": true, "selectableFields": [{"jsonPath": ".spec.colour"}],
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
            }],
        },
    });
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let (code, response) = raw(admin, "POST", path, &[], definition.to_string()).await;
    assert_eq!(code, 201, "{response}");
    for name in NAMESPACES {
        create_namespace(admin, name).await;
    }
}
