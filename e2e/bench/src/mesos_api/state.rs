//! Measures GET_STATE on a large cluster, and its effect on concurrent writes.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use kube::{Api, Client};
use serde_json::json;
use stoa_harness::Measurement;
use stoa_harness::measurement::{PerfTarget, milliseconds, percentile, to_f64};
use stoa_harness::mesos::http::{self, RawHttpRequest};
use stoa_harness::simulated_nodes::{SimulatedNodes, TaskReport, agent_name};
use stoa_harness::transaction::{commit, operation};
use stoa_harness::{TestCluster, TestResult, error, objects};

use super::{AGENT_CPUS, Options};

/// Tasks written by one transaction.
const BATCH: usize = 500;

pub(super) async fn measure(
    cluster: &TestCluster,
    options: &Options,
) -> TestResult<Vec<Measurement>> {
    let leader = cluster.leader().await?;
    let client = cluster.client(&leader).await?;
    let address = cluster.mesos_address(&leader)?;
    let agents = SimulatedNodes::start_for_tasks(client.clone(), TaskReport::Running);
    agents.add_cordoned(options.agents, AGENT_CPUS).await?;
    agents.uncordon().await?;
    // Their watch and heartbeats would add to the latencies that are measured.
    drop(agents);
    objects::create_tenant(&client, "crowd", 1.0).await?;
    create_running_tasks(&client, options).await?;

    let length = Duration::from_secs(options.seconds);
    let alone = time_writes(&client, "alone", length).await?;
    let (beside, states) = tokio::join!(
        time_writes(&client, "beside", length),
        time_get_state(&address, length)
    );
    let (beside, (times, bytes)) = (beside?, states?);
    let p99 = |name: &str, samples: &[Duration]| {
        let value = milliseconds(percentile(samples, 99));
        Measurement::new(name, value, "ms", PerfTarget::None)
    };
    let median = milliseconds(percentile(&times, 50));
    Ok(vec![
        Measurement::new("GET_STATE, p50", median, "ms", PerfTarget::None),
        Measurement::new(
            "GET_STATE, size",
            to_f64(bytes) / 1e6,
            "MB",
            PerfTarget::None,
        ),
        p99("writes through the leader, p99", &alone),
        p99(
            "writes while one client repeats GET_STATE there, p99",
            &beside,
        ),
    ])
}

/// Creates running tasks, spread over the agents.
async fn create_running_tasks(client: &Client, options: &Options) -> TestResult<()> {
    let numbers: Vec<_> = (0..options.tasks).collect();
    for batch in numbers.chunks(BATCH) {
        let operations = batch.iter().flat_map(|number| {
            let name = format!("crowd-{number:06}");
            let spec = json!({
                "framework": "crowd", "command": ["sleep", "600"],
                "resources": {"cpus": "0.1", "mem": "16Mi"},
            });
            let task = json!({"metadata": {"name": name}, "spec": spec});
            // Only accepting an offer binds a task, so set just `status.agent`, which is all that
            // matters here.
            let agent = agent_name(number % options.agents);
            let running =
                json!({"status": {"state": "Running", "source": "Agent", "agent": agent}});
            [
                operation("tasks", &name, None, task),
                operation("tasks", &name, Some("status"), running),
            ]
        });
        commit(client, operations.collect()).await?;
    }
    Ok(())
}

/// Creates small objects sequentially and returns the latencies.
async fn time_writes(client: &Client, name: &str, length: Duration) -> TestResult<Vec<Duration>> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), objects::NAMESPACE);
    let start = Instant::now();
    let mut samples = Vec::new();
    while start.elapsed() < length {
        let mut map = ConfigMap::default();
        map.metadata.name = Some(format!("{name}-{}", samples.len()));
        let before = Instant::now();
        maps.create(&PostParams::default(), &map).await?;
        samples.push(before.elapsed());
    }
    Ok(samples)
}

/// Calls GET_STATE repeatedly. Returns the latencies and the size of the last response.
async fn time_get_state(address: &str, length: Duration) -> TestResult<(Vec<Duration>, usize)> {
    let request = RawHttpRequest::new("POST", "/api/v1", br#"{"type":"GET_STATE"}"#.to_vec());
    let request = request.with_header("Content-Type", "application/json");
    let start = Instant::now();
    let (mut samples, mut size) = (Vec::new(), 0);
    while start.elapsed() < length {
        let before = Instant::now();
        let response = http::round_trip(address, &request)
            .await?
            .expect_status(200)?;
        samples.push(before.elapsed());
        size = response.body.len();
        error::ensure(size > 100, || response.text())?;
    }
    Ok((samples, size))
}
