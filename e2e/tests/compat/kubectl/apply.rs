//! `stoa apply` leaves the same objects as `kubectl apply`, on generated manifests.
//!
//! Each tool has a namespace. It applies a file, another client adds to every object, and the tool
//! applies the same file and then a changed one. `STOA_APPLY_CASES` sets the number of seeds.
//!
//! ```text
//! STOA_APPLY_CASES=200 cargo test --workspace --test compat kubectl::apply    # 8 by default
//! ```

use libtest_mimic::Trial;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestCluster, TestResult};

use super::runner::KubectlRunner;

/// The seeds of one file. `--atomic` writes it in one transaction.
const SEEDS_PER_FILE: usize = 8;

/// The tools, which are also the names of their namespaces.
const TOOLS: [&str; 3] = ["kubectl", "stoa", "atomic"];

pub(crate) fn trials() -> Vec<Trial> {
    let kubectl = Prerequisite::program("kubectl");
    vec![kubectl.trial("kubectl::apply::stoa_merges_alike", |_| stoa_merges_alike())]
}

fn stoa_merges_alike() {
    let count = std::env::var("STOA_APPLY_CASES").map_or(SEEDS_PER_FILE, |it| it.parse().unwrap());
    let seeds: Vec<u64> = (0..).take(count).collect();
    KubectlRunner::with_shared_server(async |kubectl| {
        for tool in TOOLS {
            kubectl
                .expect(&format!("create namespace {tool}"), &[])
                .await?;
        }
        for seeds in seeds.chunks(SEEDS_PER_FILE) {
            let runs = TOOLS.map(|tool| history(&kubectl.cluster, tool, seeds));
            let histories = futures::future::try_join_all(runs).await?;
            for (tool, history) in TOOLS.iter().zip(&histories) {
                assert_eq!(history.len(), 4 * seeds.len());
                for (found, expected) in history.iter().zip(&histories[0]) {
                    assert!(found == expected, "{tool}: {found}\nkubectl: {expected}");
                }
            }
        }
        Ok(())
    });
}

/// Returns the objects after the unchanged file, and then after the changed one.
async fn history(cluster: &TestCluster, tool: &str, seeds: &[u64]) -> TestResult<Vec<Value>> {
    let [first, second] = [0, 1].map(|version| file(seeds, version, &[deployment, service]));
    apply(cluster, tool, &first).await?;
    for (generate, patch) in additions() {
        let args = ["patch", "-n", tool, "-f", "-", "-p", &patch.to_string()];
        cluster
            .kubectl(&args, &file(seeds, 0, &[generate]))
            .await?
            .ok()?;
    }
    let mut objects = Vec::new();
    for file in [first, second] {
        apply(cluster, tool, &file).await?;
        let args = ["get", "-n", tool, "-f", "-", "-o", "json"];
        let list: Value = serde_json::from_str(&cluster.kubectl(&args, &file).await?.ok()?)?;
        objects.extend(list["items"].as_array().unwrap().iter().map(|object| {
            let own = &object["metadata"];
            json!([
                own["name"],
                own["labels"],
                own["finalizers"],
                object["spec"]
            ])
        }));
    }
    assert!(
        objects[0].to_string().contains("example/side"),
        "{tool} removed the sidecar"
    );
    Ok(objects)
}

async fn apply(cluster: &TestCluster, tool: &str, file: &str) -> TestResult<String> {
    let mut args = vec!["apply", "-n", tool, "-f", "-"];
    args.extend((tool == "atomic").then_some("--atomic"));
    match tool {
        "kubectl" => cluster.kubectl(&args, file).await?.ok(),
        _ => cluster.stoa_with_stdin(&args, file).await?.ok(),
    }
}

/// Generates an object without metadata.
type ManifestGenerator = fn(&mut StdRng) -> Value;

/// The strategic merge patches of the other client.
fn additions() -> [(ManifestGenerator, Value); 2] {
    let metadata = json!({"labels": {"other": "1"}, "finalizers": ["example.org/other"]});
    let main = json!({
        "name": "main", "env": [{"name": "other", "value": "1"}, {"name": "a", "value": "other"}],
        "resources": {"limits": {"memory": "1Gi"}}, "args": ["other"],
    });
    let pod = json!({
        "containers": [main, {"name": "side", "image": "example/side"}],
        "volumes": [{"name": "other"}], "tolerations": [{"key": "other"}],
    });
    let ports = json!([{"name": "other", "port": 9}]);
    [
        (
            deployment,
            json!({"metadata": metadata, "spec": {"template": {"spec": pod}}}),
        ),
        (
            service,
            json!({"metadata": metadata, "spec": {"ports": ports}}),
        ),
    ]
}

fn file(seeds: &[u64], version: u64, kinds: &[ManifestGenerator]) -> String {
    let mut documents = Vec::new();
    for seed in seeds {
        let rng = &mut StdRng::seed_from_u64(2 * seed + version);
        for generate in kinds {
            let labels = some_fields(rng, &json!({"a": version.to_string(), "b": "1", "c": null}));
            let finalizers = some_entries(rng, |_, name| json!(format!("example.org/{name}")));
            let mut object = generate(rng);
            object["metadata"] =
                some_fields(rng, &json!({"labels": labels, "finalizers": finalizers}));
            object["metadata"]["name"] = json!(format!("seed-{seed}"));
            documents.push(format!("---\n{object}\n"));
        }
    }
    documents.concat()
}

fn deployment(rng: &mut StdRng) -> Value {
    let volumes = some_entries(rng, |rng, name| match rng.random_range(0..3) {
        0 => json!({"name": name}),
        1 => json!({"name": name, "emptyDir": {"medium": "Memory"}}),
        _ => json!({"name": name, "configMap": {"name": name}}),
    });
    let tolerations = some_entries(rng, |_, name| json!({"key": name}));
    let mut pod = some_fields(
        rng,
        &json!({"volumes": volumes, "tolerations": tolerations}),
    );
    let mut containers = some_entries(rng, container);
    containers.push(container(rng, "main"));
    containers.shuffle(rng);
    pod["containers"] = json!(containers);
    let strategy = match rng.random_range(0..4) {
        0 => json!({}),
        1 => json!({"type": "Recreate"}),
        2 => json!({"type": "RollingUpdate"}),
        _ => json!({"rollingUpdate": {"maxSurge": 2}}),
    };
    let labels = json!({"app": "web"});
    // Paused, so that the controller creates no ReplicaSet.
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {
        "replicas": 0, "paused": true, "strategy": strategy, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }})
}

fn container(rng: &mut StdRng, name: &str) -> Value {
    let optional = json!({
        "args": some_entries(rng, |_, name| json!(name)),
        "env": some_entries(rng, |rng, name| json!({"name": name, "value": digit(rng)})),
        "ports": some_entries(rng, |_, name| json!({"containerPort": name.as_bytes()[0]})),
        "resources": {"limits": {"cpu": digit(rng)}},
        "workingDir": rng.random_bool(0.5).then_some("/srv"),
    });
    let mut container = some_fields(rng, &optional);
    container["name"] = json!(name);
    container["image"] = json!(format!("app:{}", digit(rng)));
    container
}

fn service(rng: &mut StdRng) -> Value {
    let ports = some_entries(rng, |rng, name| {
        let mut port = some_fields(rng, &json!({"protocol": "UDP", "targetPort": 8080}));
        port["name"] = json!(name);
        port["port"] = json!(name.as_bytes()[0]);
        port
    });
    json!({"apiVersion": "v1", "kind": "Service", "spec": {"clusterIP": "None", "ports": ports}})
}

fn digit(rng: &mut StdRng) -> String {
    rng.random_range(1..3).to_string()
}

/// Returns entries for up to three names, in any order.
fn some_entries(rng: &mut StdRng, entry: fn(&mut StdRng, &str) -> Value) -> Vec<Value> {
    let mut names = ["a", "b", "c"];
    names.shuffle(rng);
    let chosen = &names[..rng.random_range(0..=3)];
    chosen.iter().map(|name| entry(rng, name)).collect()
}

fn some_fields(rng: &mut StdRng, all: &Value) -> Value {
    let mut fields = all.as_object().unwrap().clone();
    fields.retain(|_, _| rng.random_bool(0.7));
    fields.into()
}
