//! Final checks of a multi-host scenario: no task is stuck, nothing acknowledged is lost, and no
//! task ran twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use manifests::kinds::{RestartPolicy, Task};
use manifests::lifecycle::TaskState;

use super::cluster::{AGENTS, MultiHostCluster, SERVERS};
use super::load::AcknowledgedOps;
use crate::{TestResult, error, objects, wait};

/// Timeout for all finite tasks to finish.
const END_MAX: Duration = Duration::from_secs(120);

/// Maximum number of names in an error message.
const NAMES_MAX: usize = 5;

/// Waits until the cluster is healthy and idle, then checks it against the acknowledged operations.
/// Returns a summary.
///
/// # Errors
/// Fails if an object is missing, or a task is stuck or ran more than once.
pub(super) async fn all(
    cluster: &mut MultiHostCluster,
    done: &AcknowledgedOps,
) -> TestResult<String> {
    cluster.all_voters_ready(SERVERS.len()).await?;
    cluster.agents_ready().await?;
    everything_ends(cluster, &done.tasks).await?;
    once(&runs(&cluster.runs())?, &done.tasks)?;
    nothing_is_lost(cluster, &done.writes).await?;
    for agent in AGENTS {
        cluster.probe(agent).await?;
    }
    let (revision, digest) = cluster.agreed().await?;
    Ok(format!(
        "{} acknowledged writes, none lost; {} tasks, each ran once; all servers at revision {revision}, \
         digest {digest}",
        done.writes.len(),
        done.tasks.len()
    ))
}

/// Waits until every finite task is terminal and every acknowledged one is Finished.
async fn everything_ends(
    cluster: &MultiHostCluster,
    acknowledged: &BTreeSet<String>,
) -> TestResult<()> {
    let what = "every task to end";
    wait::until(what, END_MAX, async || {
        let (_, client) = cluster.serving().await?;
        let tasks = objects::list_tasks(&client).await?;
        let there: BTreeSet<_> = tasks.iter().map(ResourceExt::name_any).collect();
        none_of("lost", acknowledged.difference(&there).cloned())?;
        let hanging = tasks.iter().filter(|task| hangs(task, acknowledged));
        none_of("not finished", hanging.map(describe))
    })
    .await
}

fn hangs(task: &Task, acknowledged: &BTreeSet<String>) -> bool {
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
fn runs(dir: &Path) -> TestResult<BTreeMap<String, usize>> {
    let mut runs = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        runs.insert(name, fs::read_to_string(entry.path())?.lines().count());
    }
    Ok(runs)
}

/// Checks that each acknowledged task ran exactly once, and every other task at most once.
fn once(runs: &BTreeMap<String, usize>, acknowledged: &BTreeSet<String>) -> TestResult<()> {
    let never = acknowledged.iter().filter(|name| !runs.contains_key(*name));
    none_of("tasks never ran", never.cloned())?;
    let often = runs.iter().filter(|(_, count)| **count > 1);
    let often = often.map(|(name, count)| format!("{name} ({count} times)"));
    none_of("tasks ran more than once", often)
}

async fn nothing_is_lost(
    cluster: &MultiHostCluster,
    acknowledged: &BTreeSet<String>,
) -> TestResult<()> {
    let (_, client) = cluster.serving().await?;
    let maps: Api<ConfigMap> = Api::namespaced(client, objects::NAMESPACE);
    let there = maps.list_metadata(&ListParams::default()).await?.items;
    let there: BTreeSet<_> = there
        .into_iter()
        .filter_map(|map| map.metadata.name)
        .collect();
    none_of(
        "acknowledged writes are lost",
        acknowledged.difference(&there).cloned(),
    )
}

/// Fails with the first few names, if there are any.
fn none_of(what: &str, names: impl Iterator<Item = String>) -> TestResult<()> {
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
    fn a_run_too_many_or_too_few_is_named() {
        let acknowledged = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let judge = |ran: &[(&str, usize)]| {
            let ran = ran.iter().map(|(name, count)| ((*name).to_owned(), *count));
            once(&ran.collect(), &acknowledged).map_err(|fault| fault.to_string())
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
