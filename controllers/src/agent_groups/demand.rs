//! The waiting work for which agents may be started: pending tasks and gangs, and what external
//! frameworks and reservations wait for. The tasks of a host that is about to end count too.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_manifests::kinds::{AgentPhase, GroupPlacement};
use stoa_manifests::resources::{CPUS, MEM, Resources};

use crate::allocator::Allocator;
use crate::demand::{lacks_agents, next_agent, reservation_hold, reservation_owner};
use crate::evict::evicted_together;
use crate::model::{CachedReservation, CachedTask, ObjectKey, ObjectKeyExt};
use crate::object_cache::ObjectCache;
use crate::preempt::Preemptor;
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};

/// A framework and one of its classes, or a reservation's placeholder framework.
pub(super) type WaitingKey = (ObjectKey, Option<TaskClass>);

/// Maximum number of classes in a plan. The rest are planned once those have started.
const CLASSES_MAX: usize = 2_000;

/// How a unit shares an agent with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Any,
    /// Not with a unit of the same reservation.
    OnePerAgent,
    Exclusive,
}

/// Units with the same requirements.
pub(super) struct WaitingClass<'a> {
    pub(super) key: WaitingKey,
    pub(super) sharing: Sharing,
    /// For each unit, the sizes that would do, the best first. Only a guess has several.
    pub(super) units: Box<dyn Iterator<Item = Vec<SchedulingUnit>> + 'a>,
}

/// Returns the tasks that have yet to be evicted from the hosts that have been given notice.
pub(super) fn work_on_ending_hosts(cache: &ObjectCache) -> impl Iterator<Item = &Arc<CachedTask>> {
    let ending = cache
        .agents
        .iter()
        .filter(|agent| agent.ends_at().is_some());
    ending
        .flat_map(|agent| cache.work_on(&agent.name))
        .filter(|task| !task.is_stopping())
}

/// Returns what will start again elsewhere when the hosts that have been given notice end. A gang does
/// so as a whole. Of the replicas, only the given ones count, which have no successor yet.
pub(super) fn displaced_units(
    cache: &ObjectCache,
    replicas: &[&Arc<CachedTask>],
) -> Vec<SchedulingUnit> {
    let returns = |task: &&Arc<CachedTask>| {
        (task.restarts || task.mesos.is_some() || task.controller().is_some()) && !task.is_replica()
    };

    let mut seen = BTreeSet::new();
    let mut units = Vec::new();
    let others = work_on_ending_hosts(cache).filter(returns);
    for task in others.chain(replicas.iter().copied()) {
        if seen.contains(&task.key) {
            continue;
        }
        let tasks = evicted_together(cache, task);
        seen.extend(tasks.iter().map(|task| &task.key));
        units.push(SchedulingUnit {
            class: TaskClass::Shape((0, 0)),
            tasks: tasks.into_iter().cloned().collect(),
            colocated: cache
                .group_of(task)
                .is_some_and(|group| group.placement == GroupPlacement::SameAgent),
            pinned_agent: None,
        });
    }
    units
}

/// Returns the classes that wait, the largest tasks first. `sizes` are those of the templates. A
/// class for which tasks are being preempted is left out, since more may be.
pub(super) fn waiting_classes<'a>(
    cache: &'a ObjectCache,
    allocator: &'a Allocator,
    (queue, preemptor): (&'a SchedulingQueue, &'a Preemptor),
    sizes: &'a [Resources],
) -> Vec<WaitingClass<'a>> {
    let classes = queue
        .classes()
        .filter(|(framework, ..)| framework.placeholder_owner().is_none());
    let classes = classes.filter_map(|(framework, class, ..)| {
        let first = queue.peek_unit(cache, framework, class)?;
        let is_preempting = preemptor
            .nominations_of(framework, class)
            .any(|(_, mut victims)| victims.next().is_some());
        let is_daemon = first.tasks.iter().any(|task| task.is_daemon());
        let largest = first
            .tasks
            .iter()
            .map(|task| &task.shape.resources)
            .map(|all| (all.get(CPUS), all.get(MEM)))
            .max();
        (!is_preempting && !is_daemon).then_some((Reverse(largest), framework, class))
    });
    let mut classes: Vec<_> = classes.take(CLASSES_MAX).collect();
    classes.sort();
    let queued = classes.into_iter().map(|(_, framework, class)| {
        let units = queue.peek_units(cache, framework, class);
        let units = units.filter(|unit| {
            !unit
                .tasks
                .iter()
                .any(|task| preemptor.is_nominated(&task.key))
        });
        WaitingClass {
            key: (framework.clone(), Some(class.clone())),
            sharing: Sharing::Any,
            units: Box::new(
                units
                    .map(|unit| alternatives(cache, allocator, unit, sizes))
                    .filter(|all| !all.is_empty()),
            ),
        }
    });
    let reservations = cache
        .reservations
        .iter()
        .filter(|reservation| lacks_agents(reservation));
    let reservations =
        reservations.map(|reservation| reservation_class(cache, allocator, reservation));
    reservations.chain(queued).collect()
}

/// Returns the sizes for which an agent may be started. A framework has none that it has declined,
/// or a group would start and stop an agent for it forever. Any template may suit a guess.
fn alternatives(
    cache: &ObjectCache,
    allocator: &Allocator,
    unit: SchedulingUnit,
    sizes: &[Resources],
) -> Vec<SchedulingUnit> {
    let is_wanted = |unit: &SchedulingUnit| {
        !allocator
            .demands()
            .has_declined(cache, allocator.ledger(), unit)
    };
    let Some(task) = unit.tasks.first().filter(|task| task.is_placeholder()) else {
        return Vec::from_iter(Some(unit).filter(is_wanted));
    };
    let sizes = if task.is_guess { sizes } else { &[] };
    let whole = sizes.iter().map(|size| task.with_request(size.clone()));
    let all = std::iter::once(Arc::clone(task)).chain(whole);
    all.map(|task| SchedulingUnit::single(&unit.class, &task))
        .filter(is_wanted)
        .collect()
}

/// Returns a unit for each agent that the reservation lacks. Its placeholder stands only for the next.
fn reservation_class<'a>(
    cache: &ObjectCache,
    allocator: &Allocator,
    reservation: &CachedReservation,
) -> WaitingClass<'a> {
    let owner: ObjectKey = reservation_owner(&reservation.key);
    let hold = reservation_hold(&owner);
    let held = allocator.ledger().iter().filter(|(agent, account)| {
        account.holds().contains_key(&hold) && !reservation.is_on(agent)
    });
    let booked = reservation.booked_agents();
    let booked = booked.filter_map(|name| cache.agents.get(name));
    let booked =
        booked.filter(|agent| agent.is_schedulable() || agent.phase == AgentPhase::Registering);
    let chosen = reservation.status.agents.len() + booked.count() + held.count();
    let missing = reservation.count.saturating_sub(chosen);
    let unit = SchedulingUnit::single(
        &TaskClass::Shape((0, 0)),
        &Arc::new(next_agent(reservation)),
    );
    WaitingClass {
        key: (owner, None),
        sharing: if reservation.exclusive {
            Sharing::Exclusive
        } else {
            Sharing::OnePerAgent
        },
        units: Box::new(std::iter::repeat_n(vec![unit], missing)),
    }
}
