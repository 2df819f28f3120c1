//! The example of `stoa-framework` runs every task exactly once, while it and the leader are killed.
//!
//! `STOA_TASKS` sets the number of tasks, and `STOA_SCHEDULER` another build of the example.

mod in_process;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::process::{self, ProcessSpec, TestProcess};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};

const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
fn every_task_runs_once_while_the_scheduler_and_the_leader_are_killed() {
    host::run_test(async || {
        let count = std::env::var("STOA_TASKS").map_or(Ok(40), |it| it.parse())?;
        let config = ClusterConfig::new(3, 2).resources("cpus=4;mem=4Gi");
        let mut cluster = TestCluster::start(config).await?;
        let leader = cluster.leader().await?;
        wait::until("the kubeconfig to list all servers", TIMEOUT, async || {
            let file = kube::config::Kubeconfig::read_from(cluster.kubeconfig(&leader))?;
            let servers = stoa_client::kubeconfig::servers(&file, None);
            error::ensure(servers.len() == 3, || format!("{servers:?}"))
        })
        .await?;
        let runs = cluster.root().join("runs");
        apply(&cluster, &framework()).await?;
        apply(&cluster, &tasks(0..count / 2, &runs)).await?;

        let mut active = start_scheduler(&cluster, &leader, "active.log")?;
        wait_for_runs(&runs, 1, &active).await?;
        let mut standby = start_scheduler(&cluster, &leader, "standby.log")?;
        apply(&cluster, &tasks(count / 2..count - 10, &runs)).await?;
        cluster.kill(&leader).await?;
        wait_for_runs(&runs, count / 2, &active).await?;
        active.ensure_alive()?;
        active.kill().await?;
        apply(&cluster, &tasks(count - 10..count, &runs)).await?;
        wait_for_runs(&runs, count, &standby).await?;
        standby.kill().await?;

        let counts = run_counts(&runs)?;
        assert!(counts.values().all(|runs| *runs == 1), "{counts:?}");
        cluster.finish();
        Ok(())
    });
}

/// The holder never responds to its offers, which are all of the cluster.
fn framework() -> [Value; 3] {
    let mut holder = json!(objects::external_framework("holder", "mine"));
    holder["spec"]["offerTimeout"] = "1h".into();
    [
        json!(objects::pool("mine", 1.0)),
        json!(objects::external_framework("mine", "mine")),
        holder,
    ]
}

/// Of each ten tasks, three are a gang, one fails, and one fails and waits an hour for its retry. The first
/// gang needs both agents.
fn tasks(numbers: std::ops::Range<usize>, runs: &Path) -> Vec<Value> {
    let task = |n: usize, cpus: &str, code: u8| {
        let script = format!("echo {n} >> {}; exit {code}", runs.display());
        json!(objects::task(&format!("t{n}"), "mine", &script, cpus))
    };
    let each = numbers.filter_map(|n| match n % 10 {
        0 => {
            let cpus = if n == 0 { "2" } else { "0.2" };
            let members = [n, n + 1, n + 2].map(|n| json!({"name": n.to_string(), "spec": task(n, cpus, 0)["spec"]}));
            Some(json!({
                "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": format!("g{n}")},
                "spec": {"framework": "mine", "tasks": members},
            }))
        }
        1 | 2 => None,
        3 => {
            let mut retried = task(n, "0.5", 1);
            retried["spec"]["restartPolicy"] = "OnFailure".into();
            retried["spec"]["retry"] = json!({"backoff": "1h", "maxBackoff": "1h"});
            Some(retried)
        }
        rest => Some(task(n, "0.3", u8::from(rest == 4))),
    });
    each.collect()
}

async fn apply(cluster: &TestCluster, objects: &[Value]) -> TestResult<()> {
    for chunk in objects.chunks(50) {
        let text = json!({"apiVersion": "v1", "kind": "List", "items": chunk}).to_string();
        let apply = async || {
            cluster
                .stoa_with_stdin(&["apply", "-f", "-"], &text)
                .await?
                .ok()
        };
        wait::until("a leader", Duration::from_secs(60), apply).await?;
    }
    Ok(())
}

fn start_scheduler(cluster: &TestCluster, server: &str, log: &str) -> TestResult<TestProcess> {
    let example = host::stoa_binary()?.with_file_name("examples/largest_first");
    let program = std::env::var_os("STOA_SCHEDULER").unwrap_or(example.into());
    let kubeconfig = format!("KUBECONFIG={}", cluster.kubeconfig(server).display());
    TestProcess::start(ProcessSpec {
        program: "env".into(),
        args: vec![kubeconfig.into(), program, "mine".into()],
        log: cluster.root().join(log),
    })
}

async fn wait_for_runs(runs: &Path, count: usize, scheduler: &TestProcess) -> TestResult<()> {
    wait::until(&format!("{count} tasks to run"), TIMEOUT, async || {
        let found = run_counts(runs).unwrap_or_default().len();
        error::ensure(found >= count, || {
            format!("{found}\n{}", process::tail(scheduler.log(), 10))
        })
    })
    .await
}

fn run_counts(runs: &Path) -> TestResult<BTreeMap<String, usize>> {
    let mut counts = BTreeMap::new();
    for line in fs::read_to_string(runs)?.lines() {
        *counts.entry(line.to_owned()).or_default() += 1;
    }
    Ok(counts)
}
