//! Final checks of a multi-host scenario: no task is stuck, nothing acknowledged is lost, and no
//! task ran twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use stoa_manifests::kinds::{RestartPolicy, Task};
use stoa_manifests::lifecycle::TaskState;

use super::cluster::{AGENTS, MultiHostCluster, SERVERS};
use super::load::AcknowledgedOps;
use crate::problems::ProblemState::Gone;
use crate::{TestResult, error, objects, wait};

/// Timeout for all finite tasks to finish.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of names in an error message.
const NAMES_MAX: usize = 5;

/// Waits until the cluster is healthy and idle, then checks it against the acknowledged operations.
/// Returns a summary.
///
/// # Errors
/// Fails if an object is missing, or a task is stuck or ran more than once.
pub(super) async fn final_state(
    cluster: &mut MultiHostCluster,
    acked: &AcknowledgedOps,
) -> TestResult<String> {
    cluster.wait_all_voters(SERVERS.len()).await?;
    cluster.wait_agents_ready().await?;
    wait_all_terminal(cluster, &acked.tasks).await?;
    check_ran_once(&count_runs(&cluster.runs_dir())?, &acked.tasks)?;
    check_no_lost_writes(cluster, &acked.writes).await?;
    for agent in AGENTS {
        cluster.run_probe_task(agent).await?;
    }
    cluster.expect_problem("Unreachable", Gone).await?;
    let (revision, digest) = cluster.wait_converged().await?;
    Ok(format!(
        "{} acknowledged writes, none lost; {} tasks, each ran once; all servers at revision {revision}, \
         digest {digest}",
        acked.writes.len(),
        acked.tasks.len()
    ))
}

/// Waits until every finite task is terminal and every acknowledged one is Finished.
async fn wait_all_terminal(
    cluster: &MultiHostCluster,
    acknowledged: &BTreeSet<String>,
) -> TestResult<()> {
    let what = "every task to end";
    wait::until(what, FINISH_TIMEOUT, async || {
        let (_, client) = cluster.any_ready_server().await?;
        let tasks = objects::list_tasks(&client).await?;
        let existing: BTreeSet<_> = tasks.iter().map(ResourceExt::name_any).collect();
        ensure_none("lost", acknowledged.difference(&existing).cloned())?;
        let hanging = tasks
            .iter()
            .filter(|task| is_unfinished(task, acknowledged));
        ensure_none("not finished", hanging.map(describe))
    })
    .await
}

fn is_unfinished(task: &Task, acknowledged: &BTreeSet<String>) -> bool {
    let state = objects::state(task);
    let is_good = state == TaskState::Finished;
    let has_end = task.spec.restart_policy == RestartPolicy::Never;
    has_end && !is_good && (!state.is_terminal() || acknowledged.contains(&task.name_any()))
}

fn describe(task: &Task) -> String {
    let status = task.status.clone().unwrap_or_default();
    let message = status.message.or(status.reason).unwrap_or_default();
    let agent = task.spec.agent.as_deref().unwrap_or("no agent");
    format!(
        "{} ({} on {agent}: {message})",
        task.name_any(),
        status.state
    )
}

/// Counts each task's runs from the lines that it wrote.
fn count_runs(dir: &Path) -> TestResult<BTreeMap<String, usize>> {
    let mut runs = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        runs.insert(name, fs::read_to_string(entry.path())?.lines().count());
    }
    Ok(runs)
}

/// Checks that each acknowledged task ran exactly once, and every other task at most once.
fn check_ran_once(
    runs: &BTreeMap<String, usize>,
    acknowledged: &BTreeSet<String>,
) -> TestResult<()> {
    let never = acknowledged.iter().filter(|name| !runs.contains_key(*name));
    ensure_none("tasks never ran", never.cloned())?;
    let often = runs.iter().filter(|(_, count)| **count > 1);
    let often = often.map(|(name, count)| format!("{name} ({count} times)"));
    ensure_none("tasks ran more than once", often)
}

async fn check_no_lost_writes(
    cluster: &MultiHostCluster,
    acknowledged: &BTreeSet<String>,
) -> TestResult<()> {
    let (_, client) = cluster.any_ready_server().await?;
    let maps: Api<ConfigMap> = Api::namespaced(client, objects::NAMESPACE);
    let existing = maps.list_metadata(&ListParams::default()).await?.items;
    let existing: BTreeSet<_> = existing
        .into_iter()
        .filter_map(|map| map.metadata.name)
        .collect();
    ensure_none(
        "acknowledged writes are lost",
        acknowledged.difference(&existing).cloned(),
    )
}

/// Fails with the first few names, if there are any.
fn ensure_none(what: &str, names: impl Iterator<Item = String>) -> TestResult<()> {
    let names: Vec<_> = names.collect();
    error::ensure(names.is_empty(), || {
        let first: Vec<_> = names.iter().take(NAMES_MAX).cloned().collect();
        format!("{} {what}, among them {}", names.len(), first.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_or_missing_run_is_reported() {
        let acknowledged = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let judge = |ran: &[(&str, usize)]| {
            let ran = ran.iter().map(|(name, count)| ((*name).to_owned(), *count));
            check_ran_once(&ran.collect(), &acknowledged).map_err(|fault| fault.to_string())
        };
        assert_eq!(judge(&[("a", 1), ("b", 1), ("unacknowledged", 1)]), Ok(()));
        let cases = [
            (vec![("a", 1)], "1 tasks never ran, among them b"),
            (
                vec![("a", 1), ("b", 2)],
                "1 tasks ran more than once, among them b (2 times)",
            ),
            (
                vec![("a", 1), ("b", 1), ("unacknowledged", 3)],
                "1 tasks ran more than once, among them unacknowledged (3 times)",
            ),
        ];
        for (ran, output) in cases {
            assert_eq!(judge(&ran), Err(output.to_owned()));
        }
    }
}
