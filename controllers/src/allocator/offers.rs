//! `OfferTracker`: every offer from its draft to its deletion, and what it is charged meanwhile.
//!
//! A round builds an offer (`draft.rs`). The framework accepts or declines it (`lifecycle.rs`), unless
//! the allocator takes it back first (`rescind.rs`). An accepted offer has *settled* once the watch has
//! shown all its tasks. They then carry the charge, and the offer is deleted.

mod assumed_launches;
mod draft;
mod filters;
mod lifecycle;
mod rescind;
mod write_results;

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::accounts::{Accounts, charge_target};
use super::pending_bindings::PendingBindings;
use crate::demand::Demands;
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeTarget, Ledger};
use crate::model::{CachedReservation, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::UnixMillis;
use crate::tracked_offers::{FilterKey, OfferIndex, OfferState, TrackedOffer};

pub(super) use assumed_launches::AssumedLaunch;
pub(crate) use draft::describe_offer;
pub(crate) use filters::DeclineFilters;

/// The offers, and what their outcomes leave behind.
#[derive(Debug, Default)]
pub(super) struct OfferTracker {
    /// All offers, including those of earlier leaders.
    index: OfferIndex,
    filters: DeclineFilters,
    /// The tasks of allowed accepts that the watch has not shown yet, by uid.
    assumed: HashMap<String, AssumedLaunch>,
    /// Accepted offers whose tasks have changed since the last step.
    changed_offers: BTreeSet<ObjectKey>,
    /// Finished offers whose deletion was rejected, and when to retry it.
    removal_retries: BTreeMap<ObjectKey, UnixMillis>,
    /// Until then at most, rounds wait for the offers of an earlier leader to be rescinded.
    inherited_until: Option<UnixMillis>,
    /// An offer's name is this prefix and the next `sequence` number.
    name_prefix: String,
    sequence: u64,
    /// For frameworks that set no offer timeout.
    default_timeout: Span,
}

/// What a change of an offer affects outside the tracker.
pub(super) struct OfferContext<'a> {
    pub cache: &'a ObjectCache,
    pub accounts: &'a mut Accounts,
    /// Learns what a framework needs from how its offers end.
    pub demands: &'a mut Demands,
    /// Some may wait for the offer to be rescinded.
    pub bindings: &'a mut PendingBindings,
    pub now: UnixMillis,
}

impl OfferTracker {
    pub(super) fn new(name_prefix: String, default_timeout: Span) -> Self {
        Self {
            name_prefix,
            default_timeout,
            ..Self::default()
        }
    }

    pub(super) const fn index(&self) -> &OfferIndex {
        &self.index
    }

    pub(super) const fn filters(&self) -> &DeclineFilters {
        &self.filters
    }

    /// Lends the index to the demands, which record in each offer the pending tasks that count on it.
    pub(super) const fn parts(&mut self) -> (&mut OfferIndex, &DeclineFilters) {
        (&mut self.index, &self.filters)
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<&TrackedOffer> {
        self.index.get(key)
    }

    pub(super) fn on_agent(&self, agent: &str) -> impl Iterator<Item = &TrackedOffer> {
        self.index.on_agent(agent)
    }

    /// Returns when the next offer, filter or wait expires.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        let times = [
            self.index.next_wake(),
            self.filters.next_wake(),
            self.removal_retries.values().min().copied(),
            self.inherited_until,
        ];
        times.into_iter().flatten().min()
    }

    /// Takes a task's resources off the offer that launched it. `first_charge` is set if the task has just
    /// appeared on an agent.
    pub(super) fn observe_task(
        &mut self,
        context: &mut OfferContext<'_>,
        delta: &ObjectDelta<CachedTask>,
        first_charge: Option<(ChargeTarget, Resources)>,
    ) -> Option<QueuedWrite> {
        // Tasks and offers have separate watches, so a task may appear before the accept that launched it.
        // Presume that it came from a matching offer. Otherwise both would be charged for it.
        let mut presumed_offer = None;
        if let Some((target, amount)) = first_charge
            && let Some(task) = &delta.new
            && context.cache.is_complete()
            && self.index.launching_offer(&task.meta.uid).is_none()
        {
            presumed_offer = self
                .index
                .attribute_early_task(&target, &task.meta.uid, &amount);
        }

        // An offer must not wait for a task that has been deleted.
        if let Some(old) = &delta.old
            && delta
                .new
                .as_ref()
                .is_none_or(|new| new.meta.uid != old.meta.uid)
        {
            self.index
                .record_deleted_task(charge_target(old).as_ref(), &old.meta.uid);
        }

        for task in delta.versions() {
            self.changed_offers
                .extend(self.index.launching_offer(&task.meta.uid).cloned());
        }
        self.recharge(context, &presumed_offer?)
    }

    /// Recomputes the charges of accepted offers whose tasks changed since the last step. This is
    /// done once per step, because one offer may have launched thousands of tasks. Until it runs,
    /// both the offer and its tasks are charged.
    pub(super) fn recharge_changed(&mut self, context: &mut OfferContext<'_>) -> Vec<QueuedWrite> {
        let changed = std::mem::take(&mut self.changed_offers);
        let writes = changed.iter().filter_map(|key| self.recharge(context, key));
        writes.collect()
    }

    /// Recomputes an offer's charge. Returns the write that deletes it if it has settled.
    #[must_use = "the delete is issued only once"]
    fn recharge(&mut self, context: &mut OfferContext<'_>, key: &ObjectKey) -> Option<QueuedWrite> {
        let offer = self.index.get(key)?;
        let (due, settled) = offer.due_charge(context.cache);
        let is_used =
            matches!(&offer.phase, OfferState::Accepted(launched) if !launched.is_empty());

        // Only now is it known what the framework left unused. Its history records that once, to
        // infer the size of its tasks.
        if settled
            && is_used
            && !offer.removing
            && let Some(history) = context.demands.history(offer.framework())
        {
            history.record_remainder(offer, &offer.remainder(context.cache));
        }

        self.charge_offer(context.accounts, key, &due);
        if settled {
            self.abandon_launches(context.accounts, key);
            self.delete_settled(key)
        } else {
            None
        }
    }

    fn charge_offer(&mut self, accounts: &mut Accounts, key: &ObjectKey, due: &Resources) {
        if let Some(offer) = self.index.get_mut(key) {
            accounts.set_offer_charge(offer, due);
        }
    }

    /// Handles a change of a Reservation or Volume on the agent. An accept may have created it from
    /// offered resources (a *conversion*), and that offer settles only once the object is seen.
    /// `overrides_offers` says that the object may take resources that are on offer. If it has,
    /// returns the offers to rescind.
    pub(super) fn on_conversion(
        &mut self,
        ledger: &Ledger,
        agent: &ObjectName,
        overrides_offers: bool,
    ) -> Vec<ObjectKey> {
        let waiting = self
            .index
            .on_agent(agent)
            .filter(|offer| !offer.conversions.is_empty());
        let waiting: Vec<ObjectKey> = waiting.map(|offer| offer.key.clone()).collect();
        let is_charged_twice = !waiting.is_empty();
        self.changed_offers.extend(waiting);
        if !overrides_offers {
            return Vec::new();
        }

        // The agent's offers now differ in more than their amounts, so earlier declines say
        // nothing about them.
        self.filters.clear_agent(agent, |_| true);

        // Until an accepted offer is recharged, both it and what it created are charged. The agent
        // then only seems overcommitted, so its offers stay.
        if is_charged_twice || !ledger.account(agent).is_overcommitted() {
            return Vec::new();
        }
        self.index
            .on_agent(agent)
            .map(|offer| offer.key.clone())
            .collect()
    }

    /// Clears the decline filters on the agent for the Mesos frameworks that may use a new
    /// reservation. Their offers combine reserved and unreserved resources, so the total does not
    /// change. An earlier decline would otherwise hide the reservation from them.
    pub(super) fn clear_mesos_filters(
        &mut self,
        cache: &ObjectCache,
        reservation: &CachedReservation,
        agent: &str,
    ) {
        let held = cache.hold_on(reservation, agent);
        self.filters.clear_agent(agent, |(key, pool, _)| {
            held.serves(pool, Some(key))
                && cache
                    .frameworks
                    .get(key)
                    .is_some_and(|framework| framework.is_mesos)
        });
    }

    /// Clears the framework's decline filters.
    pub(super) fn revive(&mut self, framework: &ObjectKey) {
        self.filters.revive(framework);
    }

    /// Removes the expired decline filters, and returns their keys.
    pub(super) fn expire_filters(
        &mut self,
        ledger: &mut Ledger,
        now: UnixMillis,
    ) -> Vec<FilterKey> {
        let expired = self.filters.expire(now);
        // Mark only their agents as changed, so that other agents need not be rechecked.
        for (_, _, agent) in &expired {
            ledger.mark_changed(agent);
        }
        expired
    }
}
