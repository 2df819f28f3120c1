//! Checks a stored `NeverMet` against the step that has caused it.
//!
//! When a failed step is rerun or changed, the controllers clear the conditions of its dependants one
//! link at a time. Until then, a later step says that it can no longer start. A client may give up
//! only once it has followed those conditions up the chain, to a step that has still ended wrongly.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use stoa_client::ApiRequestError;
use stoa_manifests::codec;
use stoa_manifests::dependency::{self, Dependency, RequiredEnd, WorkKind, WorkRef};
use stoa_manifests::kinds::{Task, TaskGroup};
use stoa_manifests::lifecycle::is_outdated;
use stoa_manifests::workload::IndexSet;
use stoa_why::UnmetDependency;

use super::success;
use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::final_state::FinalResult;
use crate::header::object_meta;

/// The interval between two checks. A watch is not enough: if the rerun fails before the conditions
/// are cleared, the dependant never changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A Task, TaskGroup or Job, as its dependants see it.
enum StepState {
    /// It does not exist, or is being deleted.
    Missing,
    /// The user may not read it, so its dependants' conditions are all that we can know.
    Forbidden,
    /// It waits or runs.
    Open,
    Blocked(UnmetDependency),
    /// Holds its own dependencies.
    Succeeded(Vec<Dependency>),
    Failed,
}

/// Why a step is read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    /// A dependant has recorded that the step can no longer succeed.
    NeverSucceeds,
    /// A dependant has recorded that the step can no longer fail.
    NeverFails,
    /// A dependant has succeeded after it. A later run of the step that fails blocks what follows.
    Used,
}

/// Whether a result that was read from the work's own status is final.
pub(crate) async fn is_confirmed(
    cluster: &ClusterConnection,
    work: &WorkRef,
    result: &FinalResult,
) -> bool {
    !matches!(result, FinalResult::Blocked(_))
        || stays_blocked(cluster, &cluster.namespace, work).await
}

/// Call it for work whose status says that it can no longer start. Returns true once its ancestors
/// confirm that, and false once that status has changed. Retries during server outages.
pub(crate) async fn stays_blocked(
    cluster: &ClusterConnection,
    namespace: &str,
    work: &WorkRef,
) -> bool {
    loop {
        match StepState::read(cluster, namespace, work, None).await {
            Ok(StepState::Blocked(unmet)) => {
                if is_never_met(cluster, namespace, &unmet).await {
                    return true;
                }
            }
            Ok(StepState::Forbidden) => return true,
            Ok(_changed) => return false,
            Err(error) => tracing::debug!("cannot read {work}: {error}"),
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Whether the ancestors confirm that a dependency can no longer be met. False if no server responds.
pub(crate) async fn is_never_met(
    cluster: &ClusterConnection,
    namespace: &str,
    unmet: &UnmetDependency,
) -> bool {
    // Another array of that name would say nothing about it.
    if unmet.is_parent_deleted() {
        return true;
    }
    let mut stack = vec![recorded_link(unmet)];
    let mut visited = BTreeSet::new();
    while let Some((step, indexes, link)) = stack.pop() {
        let indexes = indexes.as_ref();
        if !visited.insert((step.with_indexes(indexes), link)) {
            continue;
        }
        let Ok(state) = StepState::read(cluster, namespace, &step, indexes).await else {
            return false;
        };
        match state {
            StepState::Forbidden => return true,
            // What a dependant has recorded stays when the parent is deleted.
            StepState::Missing if link != Link::Used => return true,
            StepState::Failed if link != Link::NeverFails => return true,
            StepState::Succeeded(_) if link == Link::NeverFails => return true,
            StepState::Succeeded(mut parents) => {
                parents.retain(|dependency| dependency.required == RequiredEnd::Success);
                parents.retain(|dependency| dependency.indexes.is_none());
                stack.extend(
                    parents
                        .into_iter()
                        .map(|used| (used.parent, None, Link::Used)),
                );
            }
            StepState::Blocked(unmet) if unmet.is_parent_deleted() => return true,
            StepState::Blocked(unmet) => stack.push(recorded_link(&unmet)),
            StepState::Missing | StepState::Failed | StepState::Open => {}
        }
    }
    false
}

fn recorded_link(unmet: &UnmetDependency) -> (WorkRef, Option<IndexSet>, Link) {
    let link = if unmet.is_unneeded() {
        Link::NeverFails
    } else {
        Link::NeverSucceeds
    };
    (unmet.parent.clone(), unmet.indexes.clone(), link)
}

impl StepState {
    async fn read(
        cluster: &ClusterConnection,
        namespace: &str,
        step: &WorkRef,
        indexes: Option<&IndexSet>,
    ) -> Result<Self, ApiRequestError> {
        let (group, plural) = step.kind.resource();
        let namespace = path_segment(namespace);
        let name = &step.name;
        let path = format!("/apis/{group}/v1/namespaces/{namespace}/{plural}/{name}");
        match cluster.send(CliRequest::get(path)).await {
            Ok(response) => Ok(Self::of(step.kind, &response.value, indexes)),
            Err(error) if error.is_not_found() => Ok(Self::Missing),
            Err(ApiRequestError::Status(status)) if matches!(status.code, 401 | 403) => {
                Ok(Self::Forbidden)
            }
            Err(error) => Err(error),
        }
    }

    fn of(kind: WorkKind, object: &Value, indexes: Option<&IndexSet>) -> Self {
        if object_meta(object).deletion_timestamp.is_some() {
            return Self::Missing;
        }
        match success::result(object["kind"].as_str().unwrap_or_default(), object, indexes) {
            None => Self::Open,
            Some(FinalResult::Blocked(unmet)) => Self::Blocked(unmet),
            Some(FinalResult::Failed(_)) => Self::Failed,
            Some(FinalResult::Succeeded) => Self::of_success(kind, object),
        }
    }

    fn of_success(kind: WorkKind, object: &Value) -> Self {
        let after = match kind {
            WorkKind::Task => {
                let Ok(task) = codec::from_value::<Task>(object) else {
                    return Self::Open;
                };
                // It was changed and cancelled, so its current spec never runs.
                if is_outdated(&task.spec, &task.status.unwrap_or_default()) {
                    return Self::Failed;
                }
                task.spec.after.map(|after| *after)
            }
            WorkKind::TaskGroup => {
                let group = codec::from_value::<TaskGroup>(object).ok();
                group.and_then(|group| group.spec.after)
            }
            WorkKind::Job => {
                let annotations = object_meta(object).annotations;
                return Self::Succeeded(dependency::of_job(annotations.as_ref()));
            }
        };
        Self::Succeeded(after.unwrap_or_default().dependencies(kind))
    }
}
