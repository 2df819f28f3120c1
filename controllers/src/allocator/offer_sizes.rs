//! Makes an offer smaller than the free capacity where a whole one would do harm. A framework that declines
//! it gets a larger one at once, because a decline filter covers only what was declined.
//!
//! - Under a `maxRunning`, a Mesos framework is offered CPUs for only as many tasks as can start. It cannot
//!   see the cap, and each further task would be dropped.
//! - On an agent on which built-in tasks keep displacing offers, half of the idle capacity stays free for
//!   them. A slow scheduler then has the time to use the other half.

use manifests::resources::{CPUS, MEM, Milli, REVOCABLE_CPUS, Resources};

use super::round::{AllocationRound, OfferRecipient};
use super::{Allocator, OfferState, TrackedOffer};
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeTarget, is_within, self_and_ancestors};
use crate::model::{CachedFramework, ObjectKey, is_offerable};
use crate::object_cache::ObjectCache;

/// The size of a task of a framework that has launched none, in thousandths of a CPU.
const FIRST_TASK_CPUS: i64 = 10;

impl Allocator {
    /// For a Mesos framework under a cap: returns for how many more tasks it may get offers.
    pub(super) fn free_task_slots(&self, framework: &CachedFramework, pool: &str) -> Option<usize> {
        let below_cap = || {
            self.shares
                .tasks_below_cap(pool, |level| self.offered_slots(level))
        };
        framework.is_mesos.then(below_cap)?
    }

    fn offered_slots(&self, level: &str) -> usize {
        self.external_state
            .task_slots
            .get(level)
            .copied()
            .unwrap_or(0)
    }

    fn task_cpus(&self, framework: &ObjectKey) -> i64 {
        let known = self.demands.launched_cpus(framework);
        known.map_or(0, Milli::get).max(FIRST_TASK_CPUS)
    }

    /// Counts the tasks that fit in `more`, which has been added to the offer.
    pub(super) fn add_task_slots(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        more: &Resources,
    ) {
        let Some(offer) = self.offers.get(key) else {
            return;
        };
        let framework = cache.frameworks.get(&offer.target.framework);
        if let Some(free) = framework.and_then(|it| self.free_task_slots(it, &offer.pool)) {
            let tasks = more.get(cpus_of(more)).get() / self.task_cpus(&offer.target.framework);
            let tasks = usize::try_from(tasks).unwrap_or(usize::MAX);
            self.set_task_slots(key, offer.task_slots + tasks.min(free));
        }
    }

    pub(super) fn set_task_slots(&mut self, key: &ObjectKey, slots: usize) {
        let Some(offer) = self.offers.get_mut(key).filter(|it| it.task_slots != slots) else {
            return;
        };
        let before = std::mem::replace(&mut offer.task_slots, slots);
        let by_level = &mut self.external_state.task_slots;
        for level in self_and_ancestors(&offer.pool) {
            let sum = by_level.remove(level).unwrap_or(0) + slots - before;
            by_level.extend((sum > 0).then(|| (level.into(), sum)));
        }
    }

    /// Rescinds the offers that are for more tasks than the cap of the pool now allows.
    pub(crate) fn rescind_beyond_cap(&mut self, pool: &str) -> Vec<QueuedWrite> {
        let full = self.shares.exceeded_cap(pool, 1);
        let short = || {
            self.shares
                .exceeded_cap_after(pool, |level| self.offered_slots(level))
        };
        let Some((level, _)) = full.or_else(short) else {
            return Vec::new();
        };
        let beyond = self.offers.iter().filter(|it| {
            matches!(it.phase, OfferState::Proposed | OfferState::Open)
                && !it.is_reviewed
                && (full.is_some() || it.task_slots > 0)
                && is_within(&it.pool, level)
        });
        self.rescind_all(beyond.map(|offer| offer.key.clone()).collect())
    }
}

impl AllocationRound<'_> {
    /// Returns the smallest part of `amount` to offer that the framework has not declined. `base` is offered
    /// with it in any case.
    pub(super) fn undeclined_size(
        &mut self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        amount: Resources,
        base: &Resources,
        may_halve: bool,
    ) -> Option<Resources> {
        let minimums = to.framework.demand.requirements.minimums(&to.pool);
        let mut smaller = self.sizes_under_cap(to, &amount);
        let is_contended =
            target.source.is_none() && self.allocator.external_state.is_contended(&target.agent);
        let mut offers = self.allocator.offers.on_agent(&target.agent);
        if is_contended
            && offers.any(|it| it.may_be_accepted() && (may_halve || is_for_tasks(it, target)))
        {
            return None;
        }
        drop(offers);
        if is_contended && may_halve {
            let task = self
                .allocator
                .demands
                .likely_size(self.cache, &to.framework.key);
            smaller.push(half(&amount, &task.unwrap_or_default()));
        }
        let is_wanted =
            |size: &Resources| !self.is_declined(to, target, &size.saturating_add(base));
        let found = smaller
            .into_iter()
            .find(|it| is_offerable(&it.saturating_add(base), minimums) && is_wanted(it));
        let whole = Some(amount).filter(|it| found.is_none() && is_wanted(it));
        self.is_last_grant_partial = found.is_some();
        found.or(whole)
    }

    /// Returns `amount` with ever twice the CPUs. The first that fits a task does not fit too many.
    fn sizes_under_cap(&self, to: &OfferRecipient, amount: &Resources) -> Vec<Resources> {
        let slots = self.allocator.free_task_slots(&to.framework, &to.pool);
        let slots = slots.and_then(|it| i64::try_from(it.max(1)).ok());
        let first =
            slots.and_then(|it| it.checked_mul(self.allocator.task_cpus(&to.framework.key)));
        let name = cpus_of(amount);
        let all = std::iter::successors(first, |cpus| cpus.checked_mul(2)).map_while(Milli::new);
        let sizes = all.take_while(|cpus| *cpus < amount.get(name)).map(|cpus| {
            let mut size = amount.clone();
            size.set(name, cpus);
            size
        });
        sizes.collect()
    }
}

/// Whether the offer is for the framework's pending tasks. It then gives way to nothing, so it must not grow.
fn is_for_tasks(offer: &TrackedOffer, target: &ChargeTarget) -> bool {
    offer.target == *target && !offer.fitting.is_empty()
}

fn cpus_of(amount: &Resources) -> &'static str {
    if amount.has_revocable() {
        REVOCABLE_CPUS
    } else {
        CPUS
    }
}

/// Returns half of the CPUs, of the memory in whole MiB, and of the ports, with all other resources. If the
/// task needs more than half, it gets that.
fn half(amount: &Resources, task: &Resources) -> Resources {
    let mut half = amount.clone();
    for (name, unit) in [(CPUS, 1), (MEM, 1_000 << 20)] {
        let all = amount.get(name);
        let part = Milli::new(all.get() / 2 / unit * unit).unwrap_or_default();
        half.set(name, task.get(name).clamp(part, all));
    }
    half.set_ports(amount.ports().lowest(amount.ports().count().div_ceil(2)));
    half
}
