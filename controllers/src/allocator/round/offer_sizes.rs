//! Makes an offer smaller than the free capacity where a whole one would do harm.
//!
//! - A Mesos framework is offered no more of an agent than its ResourceQuotas leave. It cannot see them, and
//!   may launch one task that fills the offer, which could never start.
//! - On an agent on which built-in tasks keep displacing offers, half of the idle capacity stays free for
//!   them. A slow scheduler then has the time to use the other half. If it declines that, it gets all at
//!   once, because a decline filter covers only what was declined.

use stoa_manifests::resources::{CPUS, MEM, Milli, REVOCABLE_CPUS, Resources};

use super::AllocationRound;
use crate::allocator::externals::OfferRecipient;
use crate::ledger::ChargeTarget;
use crate::model::{is_offerable, sum_scalars};
use crate::tracked_offers::TrackedOffer;

impl AllocationRound<'_> {
    /// Returns the smallest part of `amount` to offer that the framework has not declined. `base` is offered
    /// with it in any case. `may_halve` is false if `amount` is a slice, is revocable, or comes with a `base`.
    pub(super) fn undeclined_size(
        &mut self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        amount: &Resources,
        base: &Resources,
        may_halve: bool,
    ) -> Option<Resources> {
        let minimums = to.framework.demand.requirements.minimums(&to.pool);
        let usable = self.usable_part(to, target, amount.clone());
        if usable != *amount && !self.is_worth_offering(to, target, amount, &usable) {
            return None;
        }
        let amount = usable;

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
        let smaller = (is_contended && may_halve).then(|| {
            let task = self
                .allocator
                .demands
                .likely_size(self.cache, &to.framework.key);
            half(&amount, &task.unwrap_or_default())
        });

        let is_wanted =
            |size: &Resources| !self.is_declined(to, target, &size.saturating_add(base));
        let found = smaller
            .filter(|size| is_offerable(&size.saturating_add(base), minimums) && is_wanted(size));
        let is_partial = found.is_some();
        let size = found.or_else(|| is_wanted(&amount).then_some(amount));
        self.is_last_grant_partial = is_partial;
        size
    }

    /// Returns `amount` within the quotas of a Mesos framework, and without the ports of waiting launches.
    pub(super) fn usable_part(
        &mut self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        mut amount: Resources,
    ) -> Resources {
        let awaited = self.cache.awaited_ports(&target.agent);
        if !awaited.is_empty() {
            amount.set_ports(amount.ports().difference(&awaited));
        }
        let framework = &to.framework.key;
        if !to.framework.is_mesos || !self.cache.has_quota(&framework.namespace) {
            return amount;
        }

        let offers = self.allocator.offers.on_agent(&target.agent);
        let own = offers.filter(|offer| offer.target.framework == *framework);
        let offered = sum_scalars(own.map(|offer| &offer.charged)).into_regular();
        let mut usable =
            (self.cache).clamp_to_quota(framework, amount.clone().into_regular(), &offered);
        if amount.has_revocable() {
            usable = usable.into_revocable();
        }
        if usable != amount {
            self.allocator.externals.mark_withheld(to);
        }
        usable
    }

    /// Whether to offer the `usable` part of `amount`. Without CPUs or memory, it can only complete a draft.
    fn is_worth_offering(
        &self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        amount: &Resources,
        usable: &Resources,
    ) -> bool {
        let mut offers = self.allocator.offers.on_agent(&target.agent);
        if offers.any(|offer| offer.is_draft && offer.target == *target) {
            return is_offerable(usable, &[]);
        }
        let is_lost = |name: &str| usable.get(name).is_zero() && !amount.get(name).is_zero();
        let minimums = to.framework.demand.requirements.minimums(&to.pool);
        let is_too_small = is_offerable(amount, minimums) && !is_offerable(usable, minimums);
        !is_too_small && ![CPUS, REVOCABLE_CPUS, MEM].into_iter().any(is_lost)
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
