//! Counts how many Mesos tasks the outstanding offers could start under a pool's `maxRunning`.
//!
//! A Mesos framework cannot see that cap, and a task beyond it is dropped. So an offer takes one *task
//! slot* for each task that fits in its CPUs, and no offer is made once the slots are used up.

use manifests::resources::{CPUS, Milli, REVOCABLE_CPUS, Resources};

use super::{OfferContext, OfferTracker};
use crate::demand::Demands;
use crate::fairness::Shares;
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{CachedFramework, ObjectKey};
use crate::tracked_offers::OfferState;

/// The assumed size of a task until its framework has launched one, and the least that is ever
/// assumed. In thousandths of a CPU.
const FIRST_TASK_CPUS: i64 = 10;

impl OfferTracker {
    /// For a Mesos framework under a cap: returns for how many more tasks it may get offers.
    pub(crate) fn free_task_slots(
        &self,
        shares: &Shares,
        framework: &CachedFramework,
        pool: &str,
    ) -> Option<usize> {
        if !framework.is_mesos {
            return None;
        }
        shares.tasks_below_cap(pool, |level| self.offered_slots(level))
    }

    fn offered_slots(&self, level: &str) -> usize {
        self.task_slots.get(level).copied().unwrap_or(0)
    }

    /// Counts the tasks that fit in `more`, which has been added to the offer.
    pub(super) fn add_task_slots(
        &mut self,
        context: &mut OfferContext<'_>,
        key: &ObjectKey,
        more: &Resources,
    ) {
        let Some(offer) = self.index.get(key) else {
            return;
        };
        let framework = context.cache.frameworks.get(&offer.target.framework);
        if let Some(free) = framework.and_then(|framework| {
            self.free_task_slots(&context.accounts.shares, framework, &offer.pool)
        }) {
            let tasks =
                more.get(cpus_of(more)).get() / task_cpus(context.demands, &offer.target.framework);
            let tasks = usize::try_from(tasks).unwrap_or(usize::MAX);
            self.set_task_slots(key, offer.task_slots + tasks.min(free));
        }
    }

    /// Sets the slots of an offer, and updates the sums of its pool and the ancestors.
    pub(super) fn set_task_slots(&mut self, key: &ObjectKey, slots: usize) {
        let Some(offer) = self
            .index
            .get_mut(key)
            .filter(|offer| offer.task_slots != slots)
        else {
            return;
        };
        let before = std::mem::replace(&mut offer.task_slots, slots);
        let by_level = &mut self.task_slots;
        for level in self_and_ancestors(&offer.pool) {
            let sum = by_level.remove(level).unwrap_or(0) + slots - before;
            if sum > 0 {
                by_level.insert(level.into(), sum);
            }
        }
    }

    /// Returns the offers that are for more tasks than the cap of the pool now allows.
    pub(crate) fn beyond_cap(&self, shares: &Shares, pool: &str) -> Vec<ObjectKey> {
        let full = shares.exceeded_cap(pool, 1);
        let short = || shares.exceeded_cap_after(pool, |level| self.offered_slots(level));
        let Some((level, _)) = full.or_else(short) else {
            return Vec::new();
        };

        // At the cap, no offer in the pool can start a task, so all go. If the cap is only too low
        // for the offered slots, the offers with slots go. An offer with an allowed accept stays:
        // its tasks are already counted.
        let beyond = self.index.iter().filter(|offer| {
            matches!(offer.phase, OfferState::Proposed | OfferState::Open)
                && !offer.is_reviewed
                && (full.is_some() || offer.task_slots > 0)
                && is_within(&offer.pool, level)
        });
        beyond.map(|offer| offer.key.clone()).collect()
    }
}

/// Returns the expected size of a task of the framework, in thousandths of a CPU.
pub(crate) fn task_cpus(demands: &Demands, framework: &ObjectKey) -> i64 {
    let known = demands.launched_cpus(framework);
    known.map_or(0, Milli::get).max(FIRST_TASK_CPUS)
}

/// Returns the name of the kind of CPUs that `amount` has.
pub(crate) fn cpus_of(amount: &Resources) -> &'static str {
    if amount.has_revocable() {
        REVOCABLE_CPUS
    } else {
        CPUS
    }
}
