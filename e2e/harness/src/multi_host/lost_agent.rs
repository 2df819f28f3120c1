//! Disconnects an agent's host. Its services must be replaced after their `replaceAfter` time, and
//! exactly one run of each must remain when it reconnects.

use std::fs;
use std::time::{Duration, Instant};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{AgentPhase, RestartPolicy, Task, Unreachable};
use stoa_manifests::lifecycle::TaskState;

use super::cluster::{MultiHostCluster, TENANT, ensure_created};
use super::load::BackgroundLoad;
use super::{Options, verify};
use crate::Measurement;
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, milliseconds};
use crate::problems::ProblemState::Listed;
use crate::{TestError, TestResult, error, objects, wait};

/// Service numbers. Each appears in one service's command line.
const SERVICES: std::ops::Range<u32> = 860_001..860_005;

/// How long an agent may be unreachable before its services are replaced.
const REPLACE_AFTER: Span = Span::from_secs(10);

/// Target for services to run elsewhere: the agent timeout, `REPLACE_AFTER` and start-up.
const REPLACEMENT_MAX_MS: f64 = 25_000.0;

/// Timeout for services to reach the expected state.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let (_, client) = cluster.any_ready_server().await?;
    for number in SERVICES {
        ensure_created(&client, &service(number)).await?;
    }
    let lost = wait_all_running(&cluster, None).await?;
    let load = BackgroundLoad::start(&cluster, "work").await?;
    load.wait_for_acks(50, 5).await?;

    cluster.set_link(&lost, false)?;
    let started = Instant::now();
    wait_all_running(&cluster, Some(&lost)).await?;
    let moved = started.elapsed();
    cluster
        .check_agent_phase(&lost, AgentPhase::Unreachable)
        .await?;
    cluster
        .expect_problem(&format!("Unreachable: agent/{lost}"), Listed)
        .await?;
    cluster.set_link(&lost, true)?;
    cluster.wait_agents_ready().await?;
    wait_one_process_each().await?;

    let summary = verify::final_state(&mut cluster, &load.stop().await).await?;
    // Check again, now that the agents have had time to start a duplicate.
    wait_one_process_each().await?;
    cluster.finish();
    let name = format!("until services of {lost} ran elsewhere");
    let target = PerfTarget::AtMost(REPLACEMENT_MAX_MS);
    let measurements = vec![Measurement::new(name, milliseconds(moved), "ms", target)];
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// Returns a long-running, restartable task that can be found in `/proc` by its number.
fn service(number: u32) -> Task {
    let mut task = objects::task(&format!("service-{number}"), TENANT, "", "0.5");
    task.spec.command = vec!["sleep".to_owned(), number.to_string()];
    task.spec.restart_policy = RestartPolicy::OnFailure;
    task.spec.unreachable = Some(Unreachable {
        replace_after: Some(REPLACE_AFTER),
        ..Unreachable::default()
    });
    task
}

/// Waits until every service is running on an agent other than `lost`. Returns the first service's
/// agent.
async fn wait_all_running(cluster: &MultiHostCluster, lost: Option<&str>) -> TestResult<String> {
    wait::until("every service to run", SERVICE_TIMEOUT, async || {
        let (_, client) = cluster.any_ready_server().await?;
        let tasks = objects::list_tasks(&client).await?;
        let services = tasks
            .iter()
            .filter(|task| task.spec.restart_policy == RestartPolicy::OnFailure);
        let mut agents = Vec::new();
        for task in services {
            let agent = task.spec.agent.as_deref();
            let runs = objects::state(task) == TaskState::Running && agent != lost;
            error::ensure(runs, || format!("one is on {agent:?}: {:?}", task.status))?;
            agents.extend(agent.map(str::to_owned));
        }
        let first = agents.into_iter().next();
        first.ok_or_else(|| TestError::new("there are no services"))
    })
    .await
}

/// Waits until each service has exactly one process across all hosts.
async fn wait_one_process_each() -> TestResult<()> {
    wait::until("one run of each service", SERVICE_TIMEOUT, async || {
        for number in SERVICES {
            let count = count_processes(&format!("sleep\0{number}\0"))?;
            error::ensure(count == 1, || {
                format!("service-{number} runs {count} times")
            })?;
        }
        Ok(())
    })
    .await
}

/// Counts processes on all hosts by command line suffix, since the program name may include its
/// directory.
fn count_processes(suffix: &str) -> TestResult<usize> {
    let entries = fs::read_dir("/proc")?.flatten();
    // A process may exit during the scan.
    let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    Ok(lines
        .filter(|found| found.ends_with(suffix.as_bytes()))
        .count())
}
