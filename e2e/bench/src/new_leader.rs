//! Benchmark of a failover in a large cluster: from SIGKILL of the leader until a Job that is created
//! afterwards has finished on a simulated node.
//!
//! It runs with 50,000 waiting Pods, and with 100,000 running tasks.

use std::time::{Duration, Instant};

use kube::Client;
use serde_json::{Value, json};
use stoa_harness::connect::{get_json, write_json};
use stoa_harness::measurement::{Measurement, PerfTarget, milliseconds, percentile};
use stoa_harness::simulated_nodes::{
    ClusterSystem, OUTCOME_ANNOTATION, SimulatedNodes, TaskReport,
};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, objects, wait};
use tokio::time::sleep;

use crate::allocator::{BindingRound, rounds};
use crate::usage;

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

/// The most pending Pods that one workload gets.
const PODS_PER_JOB: usize = 1_000;

const FILL_TIMEOUT: Duration = Duration::from_secs(900);

const JOB_TIMEOUT: Duration = Duration::from_secs(120);

/// Short beside the result, and long enough to leave the CPUs to the servers.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Lets the servers finish what the fill or the last failover has caused.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// What the cluster holds when its leader is killed.
#[derive(Clone, Copy, Debug)]
pub enum FailoverLoad {
    /// This many Pods of Jobs, which fit no node.
    WaitingPods(usize),
    /// Running tasks on simulated agents.
    RunningTasks(BindingRound),
}

/// Fills a new cluster of three servers, and kills its leader `kills` times.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn measure(load: FailoverLoad, kills: usize) -> TestResult<Vec<Measurement>> {
    let mut cluster = TestCluster::start(ClusterConfig::new(3, 0)).await?;
    cluster.wait_all_voters().await?;
    let client = cluster.client(&cluster.leader().await?).await?;
    let (label, mut agents) = match load {
        FailoverLoad::WaitingPods(count) => {
            create_waiting_pods(&client, count).await?;
            (format!("{count} waiting Pods"), None)
        }
        FailoverLoad::RunningTasks(size) => {
            let agents = start_tasks(&client, size).await?;
            (
                format!("{}x{} running", size.agents, size.tasks),
                Some(agents),
            )
        }
    };
    let mut trials = Vec::new();
    for number in 0..kills {
        trials.push(Box::pin(kill_leader(&mut cluster, agents.as_mut(), number)).await?);
    }
    drop(agents);
    cluster.finish();
    let median_ms = |time: fn(&FailoverTrial) -> Duration| {
        milliseconds(percentile(&Vec::from_iter(trials.iter().map(time)), 50))
    };
    // In later trials, a follower has just been restarted.
    let follower_mb = trials.first().map_or(0.0, |it| it.follower_mb);
    let result = |what: &str, value, unit| {
        Measurement::new(format!("{label}: {what}"), value, unit, PerfTarget::None)
    };
    Ok(vec![
        result("Job without a failover", median_ms(|it| it.usual), "ms"),
        result(
            "killed leader to finished Job",
            median_ms(|it| it.after_kill),
            "ms",
        ),
        result("follower, anonymous", follower_mb, "MB"),
    ])
}

struct FailoverTrial {
    usual: Duration,
    after_kill: Duration,
    follower_mb: f64,
}

/// Runs one Job before the kill and one after it, and restarts the killed server.
async fn kill_leader(
    cluster: &mut TestCluster,
    agents: Option<&mut SimulatedNodes>,
    number: usize,
) -> TestResult<FailoverTrial> {
    let leader = cluster.leader().await?;
    let mut followers = cluster.server_names();
    followers.retain(|name| *name != leader);
    let client = cluster.client(&followers[0]).await?;
    if let Some(agents) = agents {
        agents.only_send_heartbeats(client.clone());
    }
    let node = format!("runner-{number}");
    let nodes = SimulatedNodes::start(client.clone(), ClusterSystem::Stoa);
    nodes.add(&node, &json!({})).await?;
    sleep(SETTLE_TIME).await;
    let pids = [cluster.pid(&followers[0])?, cluster.pid(&followers[1])?];
    let follower_mb = usage::largest(&usage::anonymous_mb(&pids)?);
    let usual = run_job(&client, &format!("before-{number}"), Instant::now()).await?;
    error::ensure(cluster.leader().await? == leader, || {
        "the leader changed before it was killed, so the results are invalid".to_owned()
    })?;
    let killed = Instant::now();
    cluster.kill(&leader).await?;
    let after_kill = run_job(&client, &format!("after-{number}"), killed).await?;
    nodes.delete(&node).await?;
    cluster.restart(&leader)?;
    cluster.wait_servers_ready().await?;
    Ok(FailoverTrial {
        usual,
        after_kill,
        follower_mb,
    })
}

/// Creates a Job of one Pod, and returns the time from `start` until it has succeeded.
async fn run_job(client: &Client, name: &str, start: Instant) -> TestResult<Duration> {
    let path = format!("{JOBS}/{name}");
    loop {
        // Requests fail during the election, and a failed creation may still be committed.
        let found = match get_json(client, &path).await {
            Ok(job) => Ok(job),
            Err(_) => write_json(client, "POST", JOBS, &job(name, 1, "1")).await,
        };
        if found
            .as_ref()
            .is_ok_and(|job| job["status"]["completionTime"].is_string())
        {
            return Ok(start.elapsed());
        }
        error::ensure(start.elapsed() < JOB_TIMEOUT, || {
            format!("Job {name} has not finished: {found:?}")
        })?;
        sleep(POLL_INTERVAL).await;
    }
}

async fn create_waiting_pods(client: &Client, count: usize) -> TestResult<()> {
    for first in (0..count).step_by(PODS_PER_JOB) {
        let name = format!("waiting-{first}");
        let pods = PODS_PER_JOB.min(count - first);
        write_json(client, "POST", JOBS, &job(&name, pods, "100")).await?;
        wait::until("the Pods of a Job", FILL_TIMEOUT, async || {
            let job = get_json(client, &format!("{JOBS}/{name}")).await?;
            error::ensure(job["status"]["active"] == pods, || {
                job["status"].to_string()
            })
        })
        .await?;
    }
    Ok(())
}

async fn start_tasks(client: &Client, size: BindingRound) -> TestResult<SimulatedNodes> {
    error::ensure(size.agents > 0, || "running tasks need agents".to_owned())?;
    objects::create_tenant(client, "bench", 1.0).await?;
    let mut agents = SimulatedNodes::start_for_tasks(client.clone(), TaskReport::Running);
    agents
        .add_cordoned(size.agents, size.tasks.div_ceil(size.agents))
        .await?;
    agents.uncordon().await?;
    rounds::create_backlog(client, size.tasks).await?;
    agents.wait_all_reported(size.tasks, FILL_TIMEOUT).await?;
    Ok(agents)
}

/// Returns a Job whose Pods succeed as soon as they are bound.
fn job(name: &str, pods: usize, cpus: &str) -> Value {
    let container = json!({
        "name": "main", "image": "localhost/simulated:1", "resources": {"requests": {"cpu": cpus}},
    });
    let template = json!({
        "metadata": {"annotations": {OUTCOME_ANNOTATION: "0"}},
        "spec": {"containers": [container], "restartPolicy": "Never"},
    });
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"completions": pods, "parallelism": pods, "template": template},
    })
}
