//! The steps that come after work which is run again.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use stoa_manifests::dependency::{self, After, Dependency, WorkKind, WorkRef, has_job_started};
use stoa_manifests::kinds::{Task, TaskGroup};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{IndexParent, IndexSet, JobCancellation};

use crate::cluster::ClusterConnection;
use crate::command::work;
use crate::exit::CliResult;

/// A note names so many steps.
const NAMED_MAX: usize = 8;

/// Work whose success is redone: all of it, or these indexes.
pub(super) type RedoneWork = (WorkRef, Option<IndexSet>);

/// Returns the arrays that follow this one by `--after-each`, directly or not, each after a parent.
pub(super) async fn by_index(cluster: &ClusterConnection, first: &Job) -> CliResult<Vec<Job>> {
    let mut children = Vec::new();
    let keep = |job: Job| {
        if job.metadata.deletion_timestamp.is_none()
            && !IndexParent::all_of(&job.metadata).is_empty()
        {
            children.push(job);
        }
    };
    for_each(cluster, WorkKind::Job, keep).await?;
    Ok(descendants(first, children))
}

fn descendants(first: &Job, mut others: Vec<Job>) -> Vec<Job> {
    let mut uids = BTreeSet::from_iter(first.uid());
    let mut found = Vec::new();
    loop {
        let is_child = |job: &mut Job| {
            let parents = IndexParent::all_of(&job.metadata);
            parents.iter().any(|parent| uids.contains(&parent.uid))
        };
        let children = Vec::from_iter(others.extract_if(.., is_child));
        if children.is_empty() {
            return found;
        }
        uids.extend(children.iter().filter_map(ResourceExt::uid));
        found.extend(children);
    }
}

/// Returns those of the indexes that a later array is to run. What a user has cancelled stays so.
pub(super) fn wanted_indexes(job: &Job, indexes: &IndexSet) -> IndexSet {
    let completions = job.spec.as_ref().and_then(|spec| spec.completions);
    let completions = completions.unwrap_or(0);
    let cancelled = JobCancellation::indexes(&job.metadata, completions);
    let own = indexes.intersection(&IndexSet::run_by(&job.metadata, completions));
    own.without(&cancelled.without(&work::succeeded_indexes(job)))
}

/// Returns a note that names the steps with `--after` that have started with a result that is now redone.
pub(super) async fn outdated_note(
    cluster: &ClusterConnection,
    redone: &[RedoneWork],
) -> Option<String> {
    if redone.is_empty() {
        return None;
    }
    let mut names = match outdated(cluster, redone).await {
        Ok(names) if names.is_empty() => return None,
        Ok(names) => names,
        Err(error) => {
            let cause = error.text();
            return Some(format!("later steps may have used the old result: {cause}"));
        }
    };
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("{more} more"));
    }
    Some(format!(
        "these steps have used the old result, and run again only if you rerun them: {}",
        names.join(", ")
    ))
}

async fn outdated(cluster: &ClusterConnection, redone: &[RedoneWork]) -> CliResult<Vec<String>> {
    let is_redone = |dependency: &Dependency| {
        redone.iter().any(|(work, indexes)| {
            let both = indexes.as_ref().zip(dependency.indexes.as_ref());
            *work == dependency.parent
                && both.is_none_or(|(redone, used)| !redone.intersection(used).is_empty())
        })
    };
    let follows = |after: Option<&After>, kind| {
        after.is_some_and(|after| after.dependencies(kind).iter().any(is_redone))
    };

    let mut names = Vec::new();
    let check_task = |task: Task| {
        let status = task.status.as_ref();
        if status.is_some_and(|status| status.state != TaskState::Pending)
            && follows(task.spec.after.as_deref(), WorkKind::Task)
        {
            names.push(format!("task/{}", task.name_any()));
        }
    };
    for_each(cluster, WorkKind::Task, check_task).await?;

    let check_group = |group: TaskGroup| {
        let status = group.status.as_ref();
        if status.is_some_and(|status| status.running + status.finished + status.failed > 0)
            && follows(group.spec.after.as_ref(), WorkKind::TaskGroup)
        {
            names.push(format!("taskgroup/{}", group.name_any()));
        }
    };
    for_each(cluster, WorkKind::TaskGroup, check_group).await?;

    let check_job = |job: Job| {
        let parents = dependency::of_job(job.metadata.annotations.as_ref());
        if has_job_started(job.status.as_ref()) && parents.iter().any(is_redone) {
            names.push(format!("job/{}", job.name_any()));
        }
    };
    for_each(cluster, WorkKind::Job, check_job).await?;
    Ok(names)
}

async fn for_each<K: DeserializeOwned>(
    cluster: &ClusterConnection,
    kind: WorkKind,
    visit: impl FnMut(K),
) -> CliResult {
    let path = work::collection_path(cluster, kind);
    let listed = stoa_why::for_each(cluster.client(), &path, visit).await;
    listed.map_err(|error| cluster.to_cli_error(error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn array(name: &str, parent: &str, uid: &str) -> Job {
        let annotations = json!({"stoa.dev/after-each": parent, "stoa.dev/after-each-uids": uid});
        let metadata =
            json!({"name": name, "uid": format!("{name}-2"), "annotations": annotations});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    #[test]
    fn later_steps_are_found_by_uid_and_follow_their_parents() {
        let others = vec![
            array("c", "b", "b-2"),
            array("old", "a", "a-1"),
            array("b", "x,a", "x-2,a-2"),
        ];
        let found = descendants(&array("a", "", ""), others);
        assert!(found.iter().map(ResourceExt::name_any).eq(["b", "c"]));
    }
}
