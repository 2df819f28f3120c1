//! Fills a cluster with pools, simulated agents and tasks of several sizes, which the real scheduler
//! places.

use std::time::Duration;

use kube::Client;
use serde_json::json;
use stoa_harness::simulated_nodes::{SimulatedNodes, TaskReport};
use stoa_harness::transaction::{operation, write_all};
use stoa_harness::{TestError, TestResult, connect, error, objects, wait};

/// Tasks per transaction.
const BATCH: usize = 500;

const BINDING_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The writes a second of a cluster that counts as idle.
const IDLE_WRITES_MAX: u64 = 10;

/// One task in this many is larger than any agent.
const WAITING_ONE_IN: usize = 50;

/// Each framework, its pool and the CPUs of its tasks.
const FRAMEWORKS: [(&str, &str, usize); 4] = [
    ("api", "eng.web", 1),
    ("build", "eng.batch", 2),
    ("etl", "data", 4),
    ("train", "research", 8),
];

/// Returns once all tasks that fit are bound, and the writes that follow from that have ended.
pub(super) async fn fill(
    client: &Client,
    agents: usize,
    tasks: usize,
) -> TestResult<SimulatedNodes> {
    // A task takes 3.75 CPUs on average, so the cluster is 60 % full.
    let cpus = (tasks.div_ceil(agents) * 6).max(16);
    let mut simulated = SimulatedNodes::start_for_tasks(client.clone(), TaskReport::Running);
    simulated.add_cordoned(agents, cpus).await?;
    simulated.uncordon().await?;
    let guarantee = json!({"guarantees": {"cpus": agents * cpus / 10}, "lend": true});
    for (name, spec) in [
        ("eng", json!({"weight": 3})),
        ("eng.web", json!({"weight": 2})),
        ("eng.batch", json!({"weight": 1})),
        ("data", json!({"weight": 2, "quota": guarantee})),
        // Packing makes some agents fuller than others.
        ("research", json!({"weight": 4, "placement": "Pack"})),
    ] {
        let pool = json!({"apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": {"name": name}, "spec": spec});
        connect::write_json(client, "POST", "/apis/stoa.dev/v1/resourcepools", &pool).await?;
    }
    for (name, pool, _) in FRAMEWORKS {
        objects::create(client, &objects::framework(name, pool)).await?;
    }
    let task = |number: usize| {
        let (framework, _, size) = FRAMEWORKS[number % FRAMEWORKS.len()];
        let is_waiting = (number + 1).is_multiple_of(WAITING_ONE_IN);
        // An agent has 1000Gi.
        let resources = json!({
            "cpus": if is_waiting { cpus + 1 } else { size },
            "mem": format!("{}Mi", size * 700_000 / cpus),
        });
        let name = format!("{framework}-{number}");
        let spec =
            json!({"framework": framework, "command": ["sleep", "1d"], "resources": resources});
        operation(
            "tasks",
            &name,
            None,
            json!({"metadata": {"name": name}, "spec": spec}),
        )
    };
    let batch = |first: usize| (first..tasks.min(first + BATCH)).map(task).collect();
    write_all(client, (0..tasks).step_by(BATCH).map(batch).collect()).await?;
    let fitting = tasks - tasks / WAITING_ONE_IN;
    simulated.wait_all_bound(fitting, BINDING_TIMEOUT).await?;
    wait_until_idle(client).await?;
    Ok(simulated)
}

async fn wait_until_idle(client: &Client) -> TestResult<()> {
    let revision = async || {
        let list = connect::get_json(client, "/api/v1/namespaces").await?;
        let version = list["metadata"]["resourceVersion"].as_str();
        let parsed = version.and_then(|version| version.parse::<u64>().ok());
        parsed.ok_or_else(|| TestError::new(format!("no resourceVersion in {list}")))
    };
    wait::until("the writes to end", BINDING_TIMEOUT, async || {
        let before = revision().await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let writes = revision().await? - before;
        error::ensure(writes <= IDLE_WRITES_MAX, || {
            format!("{writes} writes a second")
        })
    })
    .await
}

/// Returns the token of a new service account that may do everything.
pub(super) async fn administrator_token(client: &Client) -> TestResult<String> {
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    connect::write_json(
        client,
        "POST",
        accounts,
        &json!({"metadata": {"name": "bench"}}),
    )
    .await?;
    let binding = json!({
        "metadata": {"name": "bench"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "bench"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    connect::write_json(client, "POST", bindings, &binding).await?;
    let path = format!("{accounts}/bench/token");
    let issued = connect::write_json(client, "POST", &path, &json!({})).await?;
    let token = issued["status"]["token"].as_str().map(str::to_owned);
    token.ok_or_else(|| TestError::new(format!("no token in {issued}")))
}
