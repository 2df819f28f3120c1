//! Computes the time at which the tasks of an unreachable agent are replaced, and builds the status
//! message that announces that time.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Taint;
use stoa_manifests::kinds::agent::UNREACHABLE_TAINT;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::kinds::{GroupPlacement, Scheduler};
use stoa_manifests::lifecycle::{TaskState, UnreachableTimeout};
use stoa_manifests::workload::JOB_FINALIZER;

use super::is_withheld;
use crate::model::{CachedAgent, CachedTask, ObjectKey, ObjectRef};
use crate::object_cache::{ObjectCache, object_ref};
use crate::reconcile::taints;
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// Tasks that are marked lost together: one task, or all members of a colocated group.
#[derive(Debug)]
pub(super) struct ReplacementUnit<'a> {
    first: &'a Arc<CachedTask>,
    /// All tasks of the unit.
    pub(super) tasks: Vec<&'a Arc<CachedTask>>,
    /// When the unit is due for replacement.
    pub(super) at: UnixMillis,
}

impl ReplacementUnit<'_> {
    /// Returns a reference to the unit's first task. It identifies the write that marks the unit as
    /// lost.
    pub(super) fn object_ref(&self) -> ObjectRef {
        object_ref(&**self.first)
    }
}

/// Returns the units that will be replaced if the agent stays unreachable. Tasks are included only
/// once their state is Unreachable.
pub(super) fn replacement_units<'a>(
    cache: &'a ObjectCache,
    agent: &CachedAgent,
) -> Vec<ReplacementUnit<'a>> {
    let mut seen: BTreeSet<&ObjectKey> = BTreeSet::new();
    let mut units = Vec::new();
    for task in cache.tasks_on(&agent.name) {
        if seen.contains(&task.key) {
            continue;
        }
        let tasks = colocated_tasks(cache, task);
        seen.extend(tasks.iter().map(|task| &task.key));
        let silent = tasks
            .iter()
            .all(|task| task.state == TaskState::Unreachable);
        if silent && let Some(at) = replacement_at(cache, agent, &tasks) {
            units.push(ReplacementUnit {
                first: task,
                tasks,
                at,
            });
        }
    }
    units
}

/// Returns the task, or all members of its colocated group on this agent.
fn colocated_tasks<'a>(
    cache: &'a ObjectCache,
    task: &'a Arc<CachedTask>,
) -> Vec<&'a Arc<CachedTask>> {
    let group = cache.group_of(task);
    match group.filter(|group| group.placement == GroupPlacement::SameAgent) {
        Some(group) => {
            let here = |member: &&Arc<CachedTask>| member.is_active() && member.agent == task.agent;
            cache.members_of(&group.key).filter(here).collect()
        }
        None => vec![task],
    }
}

/// Returns the time at which all these tasks may be replaced, or `None` if any of them waits for
/// the agent indefinitely or there is a hold.
fn replacement_at(
    cache: &ObjectCache,
    agent: &CachedAgent,
    tasks: &[&Arc<CachedTask>],
) -> Option<UnixMillis> {
    let times = tasks.iter().map(|task| {
        if task.pod.is_some() {
            return pod_eviction(cache, agent, task);
        }
        if task.meta.deleting && !holds_indexes(task) {
            return None;
        }
        let framework = cache.frameworks.get(&task.framework);
        let external =
            framework.is_some_and(|framework| framework.scheduler == Scheduler::External);
        let mut span = task.unreachable_timeout.duration(external);
        // A deleted pilot keeps its indexes until it has ended.
        if task.meta.deleting {
            span = span.or(UnreachableTimeout::Standard.duration(false));
        }
        cache
            .recovery
            .deadline(HoldScope::LostHosts, agent.since, span?)
    });
    times.collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Whether the task is a pilot whose array still exists.
fn holds_indexes(task: &CachedTask) -> bool {
    let mut finalizers = task.meta.finalizers.iter();
    task.is_pilot && finalizers.any(|name| name == JOB_FINALIZER)
}

/// A Pod states its timeout as a toleration of the taint that its Node has by now.
fn pod_eviction(cache: &ObjectCache, agent: &CachedAgent, task: &CachedTask) -> Option<UnixMillis> {
    if task.is_stopping() {
        return None;
    }
    let unreachable = Taint {
        key: UNREACHABLE_TAINT.to_owned(),
        effect: taints::NO_EXECUTE.to_owned(),
        ..Taint::default()
    };
    let all = [&agent.taints[..], &[unreachable]].concat();
    let (at, _) = taints::first_eviction(cache, task, &all, HoldScope::LostHosts, agent.since)?;
    Some(at)
}

/// Returns the status message of an unreachable task. It says since when the agent has been
/// unreachable, what happens to the task next, and how to end the wait.
pub(in crate::reconcile) fn unreachable_message(
    cache: &ObjectCache,
    agent: &CachedAgent,
    task: &Arc<CachedTask>,
) -> String {
    let name = &agent.name;
    let since = txn::format_time(agent.since);
    let at = replacement_at(cache, agent, &colocated_tasks(cache, task));
    let next = match (
        cache.recovery.held_by(HoldScope::LostHosts),
        at.map(txn::format_time),
    ) {
        _ if task.mesos.is_some() && is_withheld(agent) => {
            "its framework is not notified yet, because the cluster recovers from an outage"
                .to_owned()
        }
        (Some(cause), _) => format!("nothing is replaced for now, because {}", cause.describe()),
        (None, Some(at)) if task.pod.is_some() => format!("the Pod is deleted at {at}"),
        (None, Some(at)) if task.is_pilot => format!("the pilot is given up at {at}"),
        (None, Some(at)) => format!("the task is replaced at {at}"),
        (None, None) => "the task waits for the agent".to_owned(),
    };
    let what = if agent.is_stopped() && task.pod.is_some() {
        "has stopped its Pods for a shutdown"
    } else if agent.is_stopped() {
        "shut down without reporting how the task ended"
    } else {
        "may still be running the task"
    };
    format!(
        "agent {name} has been unreachable since {since}, and {what}; {next}; if the host is \
         gone, `stoa delete agent {name}` ends the wait immediately"
    )
}
