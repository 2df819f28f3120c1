//! The ways to stop a run, and the one that tests each cause that the product knows.

use std::collections::BTreeSet;
use std::fs;

use kube::api::ListParams;
use kube::{Api, ResourceExt};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use stoa_controllers::evict::EvictionCause;
use stoa_harness::{TestCluster, TestResult, connect, error, process, wait};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use stoa_runtime::StopReason;
use stoa_runtime::edge::files::run::RunDir;

use super::case::{InterruptionCase, SignalReaction};
use super::{TASKS, TIMEOUT, checks};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopMethod {
    Cancellation,
    SpecChange,
    Preemption,
    Drain,
    /// The Eviction API, which `kubectl drain` uses.
    PodEviction,
    Shutdown,
    Reboot,
    TimeLimit,
    Probe,
    DiskLimit,
    ExecutorLoss,
    OomKill,
    ExpectedOomKill,
}

/// Lists the method for each variant. Its `match` does not compile if a variant has no row.
macro_rules! rows {
    ($type:ident: $($cause:ident => $method:ident,)*) => {
        [$($type::$cause),*].map(|cause| match cause {
            $($type::$cause => StopMethod::$method,)*
        })
    };
}

/// Takes back the whole agent.
const URGENT: &str = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: urgent}, spec: {quota: {guarantees: {cpus: '16'}, lend: true}}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: urgent}, spec: {pool: urgent}}
---
{apiVersion: stoa.dev/v1, kind: Task, metadata: {name: urgent}, spec: {framework: urgent, command: [sleep, '600'], resources: {cpus: '16'}}}
";

impl StopMethod {
    /// Returns the methods that need no cgroups.
    pub(super) fn all() -> BTreeSet<Self> {
        let of_agents = rows! { StopReason:
            Requested => Cancellation,
            // Only a script has this, so the tests of scripts in `cli` cover it.
            Requeued => Cancellation,
            SpecChanged => SpecChange,
            AgentStopped => Shutdown,
            AgentRebooted => Reboot,
            Unhealthy => Probe,
            DeadlineExceeded => TimeLimit,
            Evicted => DiskLimit,
            DiskLimit => DiskLimit,
            ExecutorTerminated => ExecutorLoss,
        };
        // The causes of one method differ only in how the victim is chosen.
        let of_controllers = rows! { EvictionCause:
            Preempted => Preemption,
            Reclaimed => Preemption,
            FairShare => Preemption,
            Overran => Preemption,
            Reserved => Preemption,
            Drained => Drain,
            Moved => Drain,
        };
        of_agents
            .into_iter()
            .chain(of_controllers)
            .chain([Self::PodEviction])
            .collect()
    }

    pub(super) async fn apply(
        self,
        cluster: &mut TestCluster,
        cases: &[InterruptionCase],
    ) -> TestResult<()> {
        if matches!(self, Self::TimeLimit | Self::Probe) {
            return Ok(());
        }
        let is_running = |task: &Task| {
            task.status
                .iter()
                .any(|status| status.state == TaskState::Running)
        };
        let tasks = wait_for_tasks(cluster, cases, is_running).await?;
        for case in cases {
            wait::until("the program's handlers", TIMEOUT, async || pids(case)).await?;
        }

        // While the agent is frozen, it neither reports an exit nor sends a signal.
        let agent = cluster.pid("a1")?.cast_signed();
        signal(agent, Signal::STOP);
        let mut ending = Vec::new();
        for case in cases.iter().filter(|case| case.has_exited()) {
            let (program, supervisor) = pids(case)?;
            signal(program, Signal::USR1);
            // A pilot waits for the agent to say that no index is left.
            ending.push(if case.is_array() { program } else { supervisor });
        }
        // Each may wait a second for another run, and the agent must not stay frozen for the sum.
        for pid in ending {
            wait_for_exit(pid).await?;
        }
        self.request(cluster, cases, &tasks).await?;
        signal(cluster.pid("a1")?.cast_signed(), Signal::CONT);
        Ok(())
    }

    async fn request(
        self,
        cluster: &mut TestCluster,
        cases: &[InterruptionCase],
        tasks: &[Task],
    ) -> TestResult<()> {
        let client = cluster.client("s1").await?;
        let is_evicted = |task: &Task| task.status.iter().any(|status| status.eviction.is_some());
        match self {
            Self::Cancellation => {
                cancel(cluster, "--wait=false", cases.iter()).await?;
                wait_for_tasks(cluster, cases, |task| task.spec.killed).await?;
            }
            Self::SpecChange => {
                for case in cases {
                    let patch = json!({"spec": {"env": {"CHANGED": "1"}}});
                    connect::write_json(
                        &client,
                        "PATCH",
                        &format!("{TASKS}/{}", case.name),
                        &patch,
                    )
                    .await?;
                }
            }
            Self::Preemption => {
                cluster
                    .stoa_with_stdin(&["apply", "-f", "-"], URGENT)
                    .await?
                    .ok()?;
                wait_for_tasks(cluster, cases, is_evicted).await?;
            }
            Self::Drain => {
                cluster
                    .stoa(&[
                        "drain",
                        "a1",
                        "--force",
                        "--delete-emptydir-data",
                        "--deadline=1s",
                        "--no-wait",
                    ])
                    .await?
                    .ok()?;
                wait_for_tasks(cluster, cases, is_evicted).await?;
            }
            Self::PodEviction => {
                for name in tasks.iter().map(Task::name_any) {
                    let path = format!("/api/v1/namespaces/default/pods/{name}/eviction");
                    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
                    connect::write_json(&client, "POST", &path, &eviction).await?;
                }
            }
            Self::Shutdown => {
                signal(cluster.pid("a1")?.cast_signed(), Signal::CONT);
                // An exit that the agent learns of during its shutdown may be the init system's work.
                let exited = || cases.iter().filter(|case| case.has_exited());
                wait::until("the reports of the exits", TIMEOUT, async || {
                    checks::first_runs(cluster, exited()).await
                })
                .await?;
                cluster.stop("a1").await?;
                cluster.restart("a1")?;
            }
            Self::Reboot => reboot(cluster, cases).await?,
            Self::ExecutorLoss => kill_executors(cluster)?,
            Self::DiskLimit | Self::OomKill | Self::ExpectedOomKill => {
                for case in cases {
                    let (program, _) = pids(case)?;
                    signal(program, Signal::USR1);
                }
            }
            Self::TimeLimit | Self::Probe => {}
        }
        Ok(())
    }
}

pub(super) async fn cancel(
    cluster: &TestCluster,
    flag: &str,
    cases: impl Iterator<Item = &InterruptionCase>,
) -> TestResult<()> {
    let names = Vec::from_iter(cases.map(InterruptionCase::work));
    if names.is_empty() {
        return Ok(());
    }
    let mut args = vec!["cancel", flag];
    args.extend(names.iter().map(String::as_str));
    cluster.stoa(&args).await?.ok().map(drop)
}

/// Does what an init system does after the agent is gone: SIGTERM to all, SIGKILL to the rest, a new boot id.
async fn reboot(cluster: &mut TestCluster, cases: &[InterruptionCase]) -> TestResult<()> {
    cluster.kill("a1").await?;
    for case in cases {
        let (program, supervisor) = pids(case)?;
        if !case.has_exited() || case.is_array() {
            signal(supervisor, Signal::TERM);
        }
        if !case.has_exited() {
            signal(program, Signal::TERM);
        }
    }
    for case in cases
        .iter()
        .filter(|case| case.reaction != SignalReaction::Ignores)
    {
        let (_, supervisor) = pids(case)?;
        wait_for_exit(supervisor).await?;
    }
    process::kill_leftovers(&cluster.data_dir("a1"));
    fs::write(cluster.data_dir("a1").join("boot"), "earlier")?;
    cluster.restart("a1")
}

fn kill_executors(cluster: &TestCluster) -> TestResult<()> {
    for entry in fs::read_dir(cluster.data_dir("a1").join("tasks"))? {
        let run = RunDir::new(entry?.path());
        if run
            .spec()?
            .is_some_and(|spec| spec.name.contains("executor"))
        {
            stoa_runtime::edge::process::kill::force_kill(&run, &run.started()?.unwrap())?;
        }
    }
    Ok(())
}

/// Returns the task of each case, once the condition holds for all.
async fn wait_for_tasks(
    cluster: &TestCluster,
    cases: &[InterruptionCase],
    condition: impl Fn(&Task) -> bool,
) -> TestResult<Vec<Task>> {
    let api = Api::<Task>::namespaced(cluster.client("s1").await?, "default");
    wait::until("the tasks", TIMEOUT, async || {
        let mut tasks = api.list(&ListParams::default()).await?.items;
        tasks.retain(|task| {
            condition(task)
                && cases
                    .iter()
                    .any(|case| task.name_any().contains(&case.name))
        });
        error::ensure(tasks.len() == cases.len(), || {
            format!(
                "only {:?}",
                Vec::from_iter(tasks.iter().map(Task::name_any))
            )
        })?;
        Ok(tasks)
    })
    .await
}

/// Returns the pids of the program and of its supervisor.
fn pids(case: &InterruptionCase) -> TestResult<(i32, i32)> {
    let text = fs::read_to_string(&case.pid_file)?;
    error::ensure(text.ends_with('\n'), || {
        format!("{} is starting", case.name)
    })?;
    let (program, supervisor) = text.trim().split_once(' ').unwrap();
    Ok((program.parse().unwrap(), supervisor.parse().unwrap()))
}

fn signal(pid: i32, signal: Signal) {
    // In a PID namespace, a program would have written the pid of another process of this host.
    assert!(pid > 2, "{pid}");
    let _has_exited = kill_process(Pid::from_raw(pid).unwrap(), signal);
}

async fn wait_for_exit(pid: i32) -> TestResult<()> {
    wait::until("the process's exit", TIMEOUT, async || {
        // A zombie has no executable.
        let is_alive = fs::read_link(format!("/proc/{pid}/exe")).is_ok();
        error::ensure(!is_alive, || format!("process {pid} runs"))
    })
    .await
}
