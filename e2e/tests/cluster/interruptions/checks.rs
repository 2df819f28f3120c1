//! Checks each case wherever a user sees its result.

use kube::Api;
use serde::Deserialize;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{TestCluster, TestError, TestResult, error, wait};
use stoa_manifests::dependency::DependencyState;
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;

use super::TIMEOUT;
use super::case::{InterruptionCase, LaunchMethod, SignalReaction};
use super::launch::{WaitingClients, dependant_name};
use super::stop::{self, StopMethod};

/// A row of `stoa runs`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PrintedRun {
    name: String,
    run: Option<u32>,
    state: TaskState,
    exit_code: Option<i32>,
    reason: Option<String>,
}

pub(super) async fn all(
    cluster: &TestCluster,
    cases: &[InterruptionCase],
    clients: &mut WaitingClients,
) -> TestResult<()> {
    let tasks = Api::<Task>::namespaced(cluster.client("s1").await?, "default");
    wait::until("the end of each run", TIMEOUT, async || {
        first_runs(cluster, cases).await
    })
    .await?;
    // What runs again gets its final result only now. A false success would stay one.
    let repeated = cases
        .iter()
        .filter(|case| case.launch == LaunchMethod::Array || case.stop == StopMethod::SpecChange);
    stop::cancel(cluster, "--wait", repeated).await?;

    for (case, run) in cases.iter().zip(first_runs(cluster, cases).await?) {
        let (state, reason) = case.expected_run(run.exit_code);
        assert_eq!(run.reason.as_deref(), reason, "{case:?} {run:?}");
        // A Pod that ends with its agent is Killed if the servers saw it stopping, and otherwise Failed.
        let was_seen_stopping = case.stop == StopMethod::Shutdown
            && !case.has_exited()
            && run.state == TaskState::Killed;
        assert!(run.state == state || was_seen_stopping, "{case:?} {run:?}");

        let succeeds = case.succeeds(state);
        assert_eq!(is_dependency_met(&tasks, case).await?, succeeds, "{case:?}");
        if case.is_mesos() {
            assert_eq!(
                has_finished(&mut clients.framework, case).await?,
                succeeds,
                "{case:?}"
            );
        }
        if let Some(command) = clients.commands.remove(&case.name) {
            let output = command.wait_with_output().await?;
            assert_eq!(output.status.success(), succeeds, "{case:?} {output:?}");
            let names_cause =
                String::from_utf8_lossy(&output.stderr).contains(reason.unwrap_or_default());
            assert!(
                succeeds || case.has_exited() || names_cause,
                "{case:?} {output:?}"
            );
        }
        // Only exit code 0 can mislead these commands.
        if case.reaction == SignalReaction::Exits(0) {
            check_commands(cluster, case, &run, succeeds).await?;
        }
    }
    Ok(())
}

/// Returns the first run of each case, and fails if one has not ended.
pub(super) async fn first_runs(
    cluster: &TestCluster,
    cases: impl IntoIterator<Item = &InterruptionCase>,
) -> TestResult<Vec<PrintedRun>> {
    let text = cluster
        .stoa(&["runs", "-o", "jsonpath={.items}"])
        .await?
        .ok()?;
    let runs: Vec<PrintedRun> = serde_json::from_str(&text)?;
    let first = |case: &InterruptionCase| {
        let run = runs
            .iter()
            .find(|run| run.name.contains(&case.name) && run.run == Some(1));
        let ended = run.filter(|run| run.state.is_terminal());
        ended
            .cloned()
            .ok_or_else(|| TestError::new(format!("{}: {run:?}", case.name)))
    };
    cases.into_iter().map(first).collect()
}

async fn is_dependency_met(tasks: &Api<Task>, case: &InterruptionCase) -> TestResult<bool> {
    wait::until("the dependant", TIMEOUT, async || {
        let status = tasks
            .get(&dependant_name(case))
            .await?
            .status
            .unwrap_or_default();
        let state = status.conditions.iter().find_map(DependencyState::of);
        let is_met = status.bound_at.is_some() || state == Some(DependencyState::Met);
        error::ensure(is_met || state == Some(DependencyState::NeverMet), || {
            format!("{}: {state:?}", case.name)
        })?;
        Ok(is_met)
    })
    .await
}

/// Whether the last update that the framework gets is `TASK_FINISHED`.
async fn has_finished(framework: &mut TestScheduler, case: &InterruptionCase) -> TestResult<bool> {
    loop {
        let status = framework.next_update(&case.name).await?;
        framework.acknowledge(&status).await?;
        // A busy host can keep the agent frozen until it counts as lost for a while.
        if scheduler::is_terminal(&status) && status["state"] != "TASK_LOST" {
            return Ok(status["state"] == "TASK_FINISHED");
        }
    }
}

async fn check_commands(
    cluster: &TestCluster,
    case: &InterruptionCase,
    run: &PrintedRun,
    succeeds: bool,
) -> TestResult<()> {
    let work = case.work();
    let waited = cluster
        .stoa(&["wait", &work, "--for=condition=Complete"])
        .await?;
    assert_eq!(
        waited.code,
        Some(i32::from(!succeeds)),
        "{case:?} {waited:?}"
    );

    // After a change, `why` is about the second run.
    if case.stop != StopMethod::SpecChange {
        let why = cluster.stoa(&["why", &work]).await?.ok()?;
        let cause = if case.stop == StopMethod::Probe {
            "Unhealthy"
        } else {
            run.reason.as_deref().unwrap()
        };
        assert!(why.contains(cause), "{case:?} {why}");
        assert!(succeeds || !why.contains("succeeded on"), "{case:?} {why}");
    }
    // On a busy host, the time limit can come before the first line.
    if (case.is_pod() || case.is_array()) && case.pid_file.exists() {
        wait::until("the log", TIMEOUT, async || {
            let log = cluster.stoa(&["logs", &run.name]).await?.ok()?;
            error::ensure(log.contains("began"), || format!("{case:?} {log}"))
        })
        .await?;
    }
    Ok(())
}
