//! `Nomination`: capacity held for a pending scheduling unit while the victims of its preemption
//! terminate.

use std::collections::BTreeMap;

use manifests::resources::Resources;

use super::ReadyNomination;
use super::victim_search::PreemptionPlan;
use crate::ledger::Ledger;
use crate::model::{ObjectKey, ObjectName, ReservationHold, saturating_add};
use crate::object_cache::ObjectCache;
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};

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
    framework: ObjectKey,
    class: TaskClass,
    /// The scheduling unit that gets the capacity, even if other units of its class are ahead of it
    /// in the queue by then.
    unit: SchedulingUnit,
    /// The pool that will be charged.
    pub(super) pool: ObjectName,
    /// The resources held on each agent.
    needed: BTreeMap<ObjectName, Resources>,
    /// The run of each victim: its uid and attempt.
    victims: BTreeMap<ObjectKey, (String, u32)>,
    until_ms: u64,
    /// Whether all victims have terminated.
    victims_gone: bool,
    /// Whether a victim's eviction was rejected.
    eviction_rejected: bool,
}

impl Nomination {
    pub(super) fn new(
        (framework, class): &(ObjectKey, TaskClass),
        pool: &ObjectName,
        unit: &SchedulingUnit,
        plan: PreemptionPlan,
        now_ms: u64,
    ) -> Self {
        let victims = plan.victims.iter();
        let victims = victims.map(|(task, _)| {
            let run = (task.meta.uid.clone(), task.attempt);
            (task.key.clone(), run)
        });
        Self {
            framework: framework.clone(),
            class: class.clone(),
            unit: unit.clone(),
            pool: pool.clone(),
            victims: victims.collect(),
            needed: plan.needed,
            until_ms: now_ms + VICTIM_TIMEOUT_MS,
            victims_gone: false,
            eviction_rejected: false,
        }
    }

    pub(super) fn is_for(&self, (framework, class): &(ObjectKey, TaskClass)) -> bool {
        self.is_for_class(framework, class)
    }

    pub(super) fn is_for_class(&self, framework: &ObjectKey, class: &TaskClass) -> bool {
        self.framework == *framework && self.class == *class
    }

    pub(super) fn victims(&self) -> impl Iterator<Item = &ObjectKey> {
        self.victims.keys()
    }

    /// Returns the total held resources.
    pub(super) fn amount(&self) -> Resources {
        let needed = self.needed.values();
        needed.fold(Resources::default(), |sum, amount| {
            saturating_add(&sum, &amount.without_ports())
        })
    }

    pub(super) fn next_ms(&self) -> u64 {
        self.until_ms
    }

    /// Whether the class still has a pending task.
    pub(super) fn has_pending_task(&self, cache: &ObjectCache, queue: &SchedulingQueue) -> bool {
        queue
            .peek_unit(cache, &self.framework, &self.class)
            .is_some()
    }

    /// Adds the nomination's holds to the ledger. The holds have an empty pool name, so that no
    /// pool can use them as its own reservation.
    pub(super) fn add_holds(&self, hold: &ObjectKey, ledger: &mut Ledger) {
        for (agent, resources) in &self.needed {
            let held = ReservationHold {
                pool: "".into(),
                resources: resources.clone(),
                exclusive: false,
            };
            ledger.set_hold(agent, hold, Some(held));
        }
    }

    /// Removes the holds from the ledger.
    pub(super) fn release(&self, hold: &ObjectKey, ledger: &mut Ledger) {
        for agent in self.needed.keys() {
            ledger.set_hold(agent, hold, None);
        }
    }

    /// Records that the eviction of this task was rejected.
    pub(super) fn record_rejection(&mut self, victim: &ObjectKey) {
        self.eviction_rejected |= self.victims.contains_key(victim);
        if self.eviction_rejected {
            self.until_ms = 0;
        }
    }

    pub(super) fn update_state(
        &mut self,
        hold: &ObjectKey,
        cache: &ObjectCache,
        ledger: &Ledger,
        now_ms: u64,
    ) -> NominationState {
        let runs = |(key, (uid, attempt)): (&ObjectKey, &(String, u32))| {
            let task = cache.tasks.get(key);
            task.is_some_and(|task| {
                task.is_active() && task.meta.uid == *uid && task.attempt == *attempt
            })
        };
        if !self.eviction_rejected && !self.victims_gone && !self.victims.iter().any(runs) {
            self.victims_gone = true;
            self.until_ms = now_ms + CAPACITY_TIMEOUT_MS;
        }
        let free = |(agent, capacity): (&ObjectName, &Resources)| {
            let account = ledger
                .get(agent)
                .map(|account| account.with_hold(hold, None));
            account.is_some_and(|account| account.free(&None).contains(capacity))
        };
        if self.victims_gone && self.needed.iter().all(free) {
            NominationState::Ready
        } else if now_ms >= self.until_ms {
            NominationState::Failed
        } else {
            NominationState::Waiting
        }
    }

    pub(super) fn to_ready(&self) -> ReadyNomination {
        ReadyNomination {
            framework: self.framework.clone(),
            unit: self.unit.clone(),
            agents: self.needed.keys().cloned().collect(),
        }
    }
}
