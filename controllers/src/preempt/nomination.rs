//! `Nomination`: capacity held for a pending scheduling unit while the victims of its preemption
//! terminate.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::resources::Resources;

use super::ReadyNomination;
use super::victim_search::PreemptionPlan;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{CachedTask, ObjectKey, ObjectName, ReservationHold};
use crate::object_cache::ObjectCache;
use crate::queue::SchedulingUnit;

/// Maximum time to wait for the victims to terminate. A victim may use its full grace period, but
/// after this long its agent is probably broken, and another agent should be tried.
const VICTIM_TIMEOUT_MS: u64 = 600_000;

/// Maximum time to wait for the ledger to show the freed capacity once the victims are gone. After
/// this long, other tasks are assumed to have taken the capacity.
const CAPACITY_TIMEOUT_MS: u64 = 5_000;

/// The state of a nomination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NominationState {
    /// The capacity is not free yet.
    Waiting,
    /// The capacity is free.
    Ready,
    /// The nomination failed or expired.
    Failed,
}

/// Capacity held for a unit, and the victims that must terminate first.
#[derive(Debug)]
pub(super) struct Nomination {
    /// The unit that gets the capacity, even if others of its class are ahead of it by then.
    pub(super) target: ReadyNomination,
    /// The resources held on each agent.
    needed: BTreeMap<ObjectName, Resources>,
    victims: Vec<Arc<CachedTask>>,
    /// Tasks that were terminating already, and whose capacity the unit may need too.
    awaited: Vec<Arc<CachedTask>>,
    until_ms: u64,
    /// Whether the victims and the awaited tasks have terminated.
    all_gone: bool,
    /// Whether a victim's eviction was rejected.
    eviction_rejected: bool,
}

impl Nomination {
    pub(super) fn new(
        framework: &ObjectKey,
        unit: SchedulingUnit,
        plan: PreemptionPlan,
        now_ms: u64,
    ) -> Self {
        let is_free = plan.victims.is_empty() && plan.awaited.is_empty();
        Self {
            target: ReadyNomination {
                framework: framework.clone(),
                pool: plan.pool,
                unit,
                agents: plan.agents,
            },
            needed: plan.needed,
            victims: plan
                .victims
                .into_iter()
                .flat_map(|(tasks, _)| tasks)
                .collect(),
            awaited: plan.awaited,
            until_ms: if is_free {
                now_ms
            } else {
                now_ms + VICTIM_TIMEOUT_MS
            },
            all_gone: false,
            eviction_rejected: false,
        }
    }

    pub(super) fn is_for(&self, unit: &SchedulingUnit) -> bool {
        let mut tasks = unit.tasks.iter();
        tasks.any(|task| self.target.agents.contains_key(&task.key))
    }

    pub(super) fn victims(&self) -> impl Iterator<Item = &ObjectKey> {
        self.victims.iter().map(|task| &task.key)
    }

    pub(super) fn next_ms(&self) -> u64 {
        self.until_ms
    }

    /// Whether all tasks of the unit are still pending, with the same request.
    pub(super) fn is_wanted(&self, cache: &ObjectCache) -> bool {
        self.target.unit.tasks.iter().all(|task| {
            let now = cache.tasks.get(&task.key);
            now.is_some_and(|now| now.is_pending() && now.shape.id == task.shape.id)
        })
    }

    /// Holds the capacity on the agents and under the pool's limits. The ledger holds have an empty
    /// pool name, so that no pool can use them as its own reservation.
    pub(super) fn add_holds(&self, hold: &ObjectKey, ledger: &mut Ledger, shares: &mut Shares) {
        for (agent, resources) in &self.needed {
            let held = ReservationHold {
                pool: "".into(),
                resources: resources.clone(),
                exclusive: false,
            };
            ledger.set_hold(agent, hold, Some(held));
        }
        shares.nominate(&self.target.pool, &self.target.unit.total(), true);
    }

    /// Removes the holds.
    pub(super) fn release(&self, hold: &ObjectKey, ledger: &mut Ledger, shares: &mut Shares) {
        for agent in self.needed.keys() {
            ledger.set_hold(agent, hold, None);
        }
        shares.nominate(&self.target.pool, &self.target.unit.total(), false);
    }

    /// Records that the eviction of this task was rejected.
    pub(super) fn record_rejection(&mut self, victim: &ObjectKey) {
        if self.victims().any(|own| own == victim) {
            (self.eviction_rejected, self.until_ms) = (true, 0);
        }
    }

    pub(super) fn update_state(
        &mut self,
        hold: &ObjectKey,
        cache: &ObjectCache,
        ledger: &Ledger,
        shares: &Shares,
        now_ms: u64,
    ) -> NominationState {
        if self.eviction_rejected {
            return NominationState::Failed;
        }
        let runs = |run: &Arc<CachedTask>| {
            let task = cache.tasks.get(&run.key);
            task.is_some_and(|task| {
                task.is_active() && task.meta.uid == run.meta.uid && task.attempt == run.attempt
            })
        };
        let victims_gone = !self.victims.iter().any(runs);
        if victims_gone && !self.all_gone && !self.awaited.iter().any(runs) {
            self.all_gone = true;
            self.until_ms = now_ms + CAPACITY_TIMEOUT_MS;
        }
        let free = |(agent, capacity): (&ObjectName, &Resources)| {
            let account = ledger
                .get(agent)
                .map(|account| account.with_hold(hold, None));
            account.is_some_and(|account| account.free(&None).contains(capacity))
        };
        let within_limits =
            || shares.is_nominated_within_limits(&self.target.pool, &self.target.unit.total());
        if victims_gone && self.needed.iter().all(free) && within_limits() {
            NominationState::Ready
        } else if now_ms >= self.until_ms {
            NominationState::Failed
        } else {
            NominationState::Waiting
        }
    }
}
