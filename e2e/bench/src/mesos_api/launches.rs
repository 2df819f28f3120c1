//! Measures the launch rate of tiny tasks through the Mesos API and through the built-in scheduler.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use stoa_harness::Measurement;
use stoa_harness::measurement::{PerfTarget, to_f64};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::simulated_nodes::SimulatedNodes;
use stoa_harness::transaction::{commit, operation};
use stoa_harness::{TestCluster, TestResult, error, objects};
use stoa_mesos_types::wire::MesosWireFormat;

use super::Options;

/// Timeout for all tasks to finish.
const FINISH_TIMEOUT: Duration = Duration::from_secs(900);

/// Tasks created by one transaction.
const BATCH: usize = 250;

/// Counts of the benchmark framework.
#[derive(Debug, Default)]
struct LaunchCounts {
    offers: usize,
    launched: usize,
    terminal: usize,
    /// Seconds until the last launch was accepted.
    launched_s: f64,
}

pub(super) async fn measure(
    cluster: &TestCluster,
    agents: &mut SimulatedNodes,
    options: &Options,
) -> TestResult<Vec<Measurement>> {
    let leader = cluster.leader().await?;
    let address = cluster.mesos_address(&leader)?;
    let start = Instant::now();
    let seen = run_framework(&address, options).await?;
    let wall = start.elapsed().as_secs_f64();
    let client = cluster.client(&leader).await?;
    objects::create_tenant(&client, "builtin", 1.0).await?;
    let before = agents.bindings().reported;
    let start = Instant::now();
    create_builtin_tasks(&client, options.launches).await?;
    agents
        .wait_all_reported(before + options.launches, FINISH_TIMEOUT)
        .await?;
    let builtin_s = start.elapsed().as_secs_f64();
    let rate = |name: &str, count: usize, seconds: f64| {
        Measurement::new(
            name,
            to_f64(count) / seconds.max(0.001),
            "/s",
            PerfTarget::None,
        )
    };
    Ok(vec![
        rate("Mesos: offers per second", seen.offers, wall),
        rate(
            "Mesos: tasks launched per second",
            seen.launched,
            seen.launched_s,
        ),
        rate(
            "Mesos: tasks ended and acknowledged per second",
            seen.terminal,
            wall,
        ),
        rate(
            "built-in scheduler: tasks ended per second",
            options.launches,
            builtin_s,
        ),
    ])
}

/// Launches on every offer and acknowledges every update until all tasks are terminal.
async fn run_framework(address: &str, options: &Options) -> TestResult<LaunchCounts> {
    let info = scheduler::framework_info("bench", 600.0);
    let mut framework = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await?;
    let start = Instant::now();
    let mut seen = LaunchCounts::default();
    while seen.terminal < options.launches {
        let event = framework
            .wait_for_event("an offer or an update", |_| true)
            .await?;
        let status = &event["update"]["status"];
        if event["type"] == "OFFER" {
            seen.offers += 1;
            let left = options.launches - seen.launched;
            let count = left
                .min(options.per_offer)
                .min(tasks_that_fit(&event["offer"], TASK_RESOURCES));
            if count == 0 {
                continue;
            }
            let tasks = seen.launched..seen.launched + count;
            let tasks: Vec<_> = tasks.map(|n| tiny_task(n, &event["offer"])).collect();
            framework.launch(&event["offer"], &tasks).await?;
            seen.launched += count;
            seen.launched_s = start.elapsed().as_secs_f64();
        } else if event["type"] == "UPDATE" {
            framework.acknowledge(status).await?;
            seen.terminal += usize::from(scheduler::is_terminal(status));
            let good = status["state"] == "TASK_FINISHED" || !scheduler::is_terminal(status);
            error::ensure(good, || status.to_string())?;
        }
    }
    framework.call("TEARDOWN", Value::Null).await?;
    Ok(seen)
}

/// CPUs and MB of memory per task.
const TASK_RESOURCES: (f64, f64) = (0.001, 1.0);

/// Returns how many tasks of this size fit in the offer. Some offers hold only what a few finished
/// tasks freed.
pub(crate) fn tasks_that_fit(offer: &Value, (cpus, mem): (f64, f64)) -> usize {
    let has = |name: &str| {
        let mut resources = offer["resources"].as_array().into_iter().flatten();
        let found = resources.find(|one| one["name"] == name);
        found.and_then(|one| one["scalar"]["value"].as_f64())
    };
    let times = |name: &str, each: f64| (has(name).unwrap_or(0.0) / each + 0.001).floor();
    let count = times("cpus", cpus).min(times("mem", mem));
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a float cast saturates, and offers are never negative"
    )]
    let count = count as usize;
    count
}

fn tiny_task(number: usize, offer: &Value) -> Value {
    let mut task = scheduler::command_task(&format!("tiny-{number}"), offer, "true");
    task["resources"] = scheduler::resources(TASK_RESOURCES.0, TASK_RESOURCES.1);
    task
}

async fn create_builtin_tasks(client: &kube::Client, count: usize) -> TestResult<()> {
    let names: Vec<_> = (0..count).map(|n| format!("tiny-{n:06}")).collect();
    for batch in names.chunks(BATCH) {
        let operations = batch.iter().map(|name| {
            let resources = json!({"cpus": "0.001", "mem": "1Mi"});
            let spec = json!({"framework": "builtin", "command": ["true"], "resources": resources});
            let task = json!({"metadata": {"name": name}, "spec": spec});
            operation("tasks", name, None, task)
        });
        commit(client, operations.collect()).await?;
    }
    Ok(())
}
