//! Keeps the capacity of a deleted Pod for the Pod that its workload creates in its place. Otherwise
//! a waiting task would take it in between, and a restarted database would not start again.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::{PreemptionContext, Preemptor, ReadyNomination};
use crate::model::{CachedTask, ObjectKey, ObjectName, ReservationHold, sum_scalars};
use crate::object_cache::ObjectDelta;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit, TaskClass};
use crate::time::UnixMillis;

/// How long the capacity is kept. It is idle for that long after a workload is scaled down.
const SUCCESSOR_WAIT: Span = Span::from_secs(10);

/// The capacity of a deleted Pod.
#[derive(Debug)]
pub(super) struct SuccessorHold {
    workload: ObjectKey,
    pool: ObjectName,
    pub(super) agent: ObjectName,
    resources: Resources,
    pub(super) until: UnixMillis,
}

impl Preemptor {
    /// Holds the capacity of the task if it is a deleted Pod that has just released it.
    pub(crate) fn hold_for_successor(
        &mut self,
        context: &mut PreemptionContext<'_>,
        delta: &ObjectDelta<CachedTask>,
    ) {
        let is_deleted = delta
            .new
            .as_ref()
            .is_none_or(|new| new.meta.deleting && !new.is_active());
        let old = delta
            .old
            .as_ref()
            .filter(|old| is_deleted && old.is_active());
        let Some((old, workload)) = old.and_then(|old| Some((old, old.workload()?))) else {
            return;
        };
        let Some((agent, pool)) = old.agent.as_ref().zip(context.cache.charged_pool(old)) else {
            return;
        };
        let is_taken =
            old.is_evicting() || self.nominations.values().any(|other| other.is_on(agent));
        if is_taken || old.is_reserved() || !context.ledger.account(agent).is_open() {
            return;
        }
        self.sequence += 1;
        let key = ObjectKey::new("", &format!("promise-successor-{}", self.sequence));
        let resources = old.charged_resources().without_ports();
        let held = ReservationHold::for_no_pool(resources.clone());
        context.ledger.set_hold(agent, &key, Some(held));
        context.shares.nominate(pool, &resources, true);
        let until = context.now + SUCCESSOR_WAIT;
        self.successors.insert(
            key,
            SuccessorHold {
                workload,
                pool: pool.clone(),
                agent: agent.clone(),
                resources,
                until,
            },
        );
    }

    /// Releases the holds that have expired or whose successor is pending. Returns the successors,
    /// which the caller must place before allocating anything else.
    pub(crate) fn take_successors(
        &mut self,
        context: &mut PreemptionContext<'_>,
    ) -> Vec<ReadyNomination> {
        let cache = context.cache;
        let queue = context.queue;
        let mut ready: Vec<ReadyNomination> = Vec::new();
        let ended = self.successors.extract_if(.., |_, hold| {
            let is_taken = |task: &Arc<CachedTask>| {
                ready
                    .iter()
                    .any(|nominated| nominated.unit.tasks[0].key == task.key)
            };
            let mut pending = cache
                .pending_in(&hold.workload)
                .filter(|task| !is_taken(task));
            let Some(unit) = pending.find_map(|task| queued_unit(queue, task)) else {
                return hold.until <= context.now;
            };
            // A much larger Pod waits for its turn like any other.
            let is_similar =
                sum_scalars([&hold.resources, &hold.resources]).contains(&Resources::new(
                    unit.total()
                        .scalars()
                        .filter(|(name, _)| !hold.resources.get(name).is_zero()),
                ));
            let framework = cache.frameworks.get(&unit.tasks[0].framework);
            let framework = framework.filter(|framework| {
                is_similar && framework.all_pools().any(|pool| *pool == hold.pool)
            });
            ready.extend(framework.map(|framework| ReadyNomination {
                framework: framework.key.clone(),
                pool: hold.pool.clone(),
                unit,
                agents: BTreeMap::new(),
                has_victims: false,
                only_offers: false,
                later_holds: Vec::new(),
            }));
            true
        });
        for (key, hold) in ended {
            context.ledger.set_hold(&hold.agent, &key, None);
            context.shares.nominate(&hold.pool, &hold.resources, false);
        }
        ready
    }
}

fn queued_unit(queue: &SchedulingQueue, task: &Arc<CachedTask>) -> Option<SchedulingUnit> {
    let Some(QueuePosition::Queued {
        class: class @ TaskClass::Shape(_),
        ..
    }) = queue.position(&task.key)
    else {
        return None;
    };
    Some(SchedulingUnit::single(class, task))
}
