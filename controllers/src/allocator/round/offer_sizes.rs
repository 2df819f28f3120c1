//! Makes an offer smaller than the free capacity where a whole one would do harm. A framework that declines
//! it gets a larger one at once, because a decline filter covers only what was declined.
//!
//! - Under a `maxRunning`, a Mesos framework is offered CPUs for only as many tasks as can start. It cannot
//!   see the cap, and each further task would be dropped.
//! - On an agent on which built-in tasks keep displacing offers, half of the idle capacity stays free for
//!   them. A slow scheduler then has the time to use the other half.

use manifests::resources::{CPUS, MEM, Milli, Resources};

use super::AllocationRound;
use crate::allocator::externals::OfferRecipient;
use crate::allocator::offers::{cpus_of, task_cpus};
use crate::ledger::ChargeTarget;
use crate::model::is_offerable;
use crate::tracked_offers::TrackedOffer;

impl AllocationRound<'_> {
    /// Returns the smallest part of `amount` to offer that the framework has not declined. `base` is offered
    /// with it in any case. `may_halve` is false if `amount` is a slice, is revocable, or comes with a `base`.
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

        // A contended agent that already has an offer gets no further half. Halving again and
        // again would leave nothing for the built-in tasks.
        let is_contended =
            target.source.is_none() && self.allocator.contention.is_contended(&target.agent);
        let mut offers = self.allocator.offers.on_agent(&target.agent);
        if is_contended
            && offers
                .any(|offer| offer.may_be_accepted() && (may_halve || is_for_tasks(offer, target)))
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
            .find(|size| is_offerable(&size.saturating_add(base), minimums) && is_wanted(size));
        let is_partial = found.is_some();
        let size = found.or_else(|| is_wanted(&amount).then_some(amount));
        self.is_last_grant_partial = is_partial;
        size
    }

    /// Returns the sizes to try under a `maxRunning`: CPUs for as many tasks as can start, then twice that,
    /// and so on. The size of a task is only estimated, so the framework may decline the first ones.
    fn sizes_under_cap(&self, to: &OfferRecipient, amount: &Resources) -> Vec<Resources> {
        let slots = self.free_task_slots(&to.framework, &to.pool);
        let slots = slots.and_then(|slots| i64::try_from(slots.max(1)).ok());
        let first = slots.and_then(|slots| {
            slots.checked_mul(task_cpus(&self.allocator.demands, &to.framework.key))
        });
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

/// Whether the offer was made for the framework's pending tasks. On a contended agent, built-in
/// tasks cannot displace it while it is protected. So it must not grow, or they would have no room.
fn is_for_tasks(offer: &TrackedOffer, target: &ChargeTarget) -> bool {
    offer.target == *target && !offer.fitting.is_empty()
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
