//! Waiting launches: the new tasks of a Mesos framework that a `maxRunning` or a ResourceQuota does not let
//! start yet (decision 089).
//!
//! Such a framework sees neither limit, and would lose each launch that an accept refuses. So the task stays
//! Pending, with the offer's agent as its choice, and the allocator binds it later.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use stoa_manifests::accept::RefusalCause;
use stoa_manifests::kinds::{Acceptance, AgentChoice, Launched, Offer, OfferSpec, Task, TaskSpec};
use stoa_manifests::lifecycle;
use stoa_manifests::ports::TaskAllocation;
use stoa_manifests::resources::ResourceList;
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use super::bind::BindResult;
use super::{AcceptContext, conflict};
use crate::admission::quota;
use crate::field::field;
use crate::staged_txn::StagedTxn;
use crate::task_fields::decode_status;
use crate::write::{ObjectWrite, WriteContext};

/// The new tasks of a Mesos framework's accept, by their index in it.
#[derive(Debug, Default)]
pub(super) struct MesosLaunches {
    /// The uids of those that start.
    starting: BTreeMap<usize, String>,
    /// The others, as they were created.
    waiting: BTreeMap<usize, Value>,
}

/// Tasks that start together: one task, or a task group.
#[derive(Debug)]
struct LaunchUnit<'a> {
    members: Vec<usize>,
    /// The name of their executor's Task.
    executor: Option<&'a str>,
}

impl MesosLaunches {
    /// Decides which of the `tasks` wait, and charges the others to the quotas.
    pub(super) fn select(
        staged: &mut StagedTxn,
        context: &WriteContext<'_>,
        accept: &AcceptContext<'_>,
        acceptance: &Acceptance,
        tasks: &[Value],
    ) -> Self {
        if accept.mesos.owner.is_none() {
            return Self::default();
        }
        let namespace = accept.write.namespace.as_deref().unwrap_or_default();
        let uid = |at: usize| metadata::text(&tasks[at], "uid");
        let new: BTreeMap<&str, usize> = (0..tasks.len())
            .filter(|at| acceptance.tasks[*at].name.is_none())
            .map(|at| (metadata::text(&tasks[at], "name"), at))
            .collect();

        let mut starting = BTreeMap::new();
        for mut unit in units(tasks, &new) {
            // A new executor starts with the first of its tasks that does.
            match unit.executor.map(|name| (name, new.get(name))) {
                Some((_, Some(at))) if !starting.contains_key(at) => unit.members.push(*at),
                Some((name, None)) if accept.is_waiting(staged, name) => continue,
                Some(_) | None => {}
            }
            let is_capped = |at: &usize| context.capped_launches.contains(uid(*at));
            if unit.members.iter().any(is_capped) {
                continue;
            }
            let charged = unit.members.iter().try_for_each(|at| {
                quota::charge_launch(staged, &context.displacement, namespace, &tasks[*at])
            });
            // Later tasks may be smaller. They wait too, and the allocator binds those that fit.
            if charged.is_err() {
                break;
            }
            starting.extend(unit.members.iter().map(|at| (*at, uid(*at).to_owned())));
        }

        let waiting = new.values().filter(|at| !starting.contains_key(*at));
        let waiting = waiting.map(|at| (*at, tasks[*at].clone())).collect();
        Self { starting, waiting }
    }

    /// Takes back the binding of the tasks that wait. They keep its ports and its parts of reservations,
    /// which their framework has chosen. Returns the uids of the other tasks, by their path in the body.
    pub(super) fn keep_pending(
        self,
        bound: &mut BindResult,
        offer: &OfferSpec,
    ) -> BTreeMap<String, String> {
        let choice = AgentChoice {
            agent: offer.agent.clone(),
            pool: Some(offer.pool.clone()),
            may_preempt: false,
            as_offer: false,
        };
        let mut uids = BTreeSet::new();
        for (at, mut task) in self.waiting {
            uids.insert(metadata::text(&task, "uid").to_owned());
            field!(Task, status?.choice?).set(&mut task, choice.clone());
            field!(Task, status?.process).copy(&bound.tasks[at], &mut task);
            field!(Task, status?.ports).copy(&bound.tasks[at], &mut task);
            bound.tasks[at] = task;
            bound.reviewed[at]
                .task
                .status
                .get_or_insert_default()
                .choice = Some(choice.clone());
        }

        let main = bound.offers.last_mut();
        let launched = main.and_then(|offer| field!(Offer, status?.launched).json_mut(offer));
        if let Some(Value::Array(launched)) = launched {
            launched.retain(|task| {
                let uid = field!(Launched, uid).text(task);
                uid.is_none_or(|uid| !uids.contains(uid))
            });
        }
        let starting = self.starting.into_iter();
        starting
            .map(|(at, uid)| (format!("tasks[{at}]"), uid))
            .collect()
    }
}

/// Charges a waiting launch to the quotas, as it is bound. Returns what its accept has given it, and the
/// parts of that from reservations.
///
/// # Errors
/// 403 at a quota; 409 if its spec has changed since the accept.
pub(super) fn start(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    (task, spec): (&Value, &TaskSpec),
) -> Result<(TaskAllocation, BTreeMap<String, ResourceList>), StatusError> {
    let status = decode_status(task).unwrap_or_default();
    if lifecycle::is_outdated(spec, &status) {
        let text = "the task was changed after its launch";
        return Err(conflict(write, RefusalCause::TaskNotPending.because(text)));
    }
    let namespace = write.namespace.as_deref().unwrap_or_default();
    quota::charge_launch(
        staged,
        &context.displacement,
        namespace,
        &json!({"spec": spec}),
    )
    .map_err(|text| StatusError::forbidden(&write.resource.group_resource(), &write.name, &text))?;

    let accepted = status.process.unwrap_or_default();
    let allocation = TaskAllocation {
        resources: accepted.resources.exact().unwrap_or_default(),
        ports: status.ports,
    };
    Ok((allocation, accepted.reserved))
}

/// Returns the units of the `new` tasks, in order. An executor is in none, unless it has no task.
fn units<'a>(tasks: &'a [Value], new: &BTreeMap<&str, usize>) -> Vec<LaunchUnit<'a>> {
    let executor_of = |at: usize| {
        let parent = || field!(Task, spec.mesos?.parent?).text(&tasks[at]);
        field!(Task, spec.executor?)
            .text(&tasks[at])
            .or_else(parent)
    };
    let mut members: BTreeSet<usize> = new.values().copied().collect();
    for executor in new.values().filter_map(|at| new.get(executor_of(*at)?)) {
        members.remove(executor);
    }

    let mut units: Vec<LaunchUnit<'a>> = Vec::new();
    let mut last_group = None;
    for at in members {
        let executor = executor_of(at);
        let group = group_of(&tasks[at]);
        match units.last_mut() {
            Some(unit) if group.is_some() && group == last_group => unit.members.push(at),
            Some(_) | None => units.push(LaunchUnit {
                members: vec![at],
                executor,
            }),
        }
        last_group = group;
    }
    units
}

/// Returns the name of the task's Mesos task group: a label in a default executor, and otherwise the start of
/// the annotation `GROUP/INDEX/SIZE`.
fn group_of(task: &Value) -> Option<&str> {
    let metadata = &task["metadata"];
    let position = || metadata["annotations"]["mesos.stoa.dev/group-position"].as_str();
    let label = metadata["labels"]["mesos.stoa.dev/group"].as_str();
    label.or_else(|| position()?.rsplitn(3, '/').nth(2))
}
