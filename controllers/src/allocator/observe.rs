//! Passes each watch event and write result to the parts of the allocator that it concerns. The returned
//! writes rescind or delete offers.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use stoa_manifests::resources::REVOCABLE_CPUS;

use super::{Allocator, outdated, reservations, volumes};
use crate::effect::{QueuedWrite, WriteOutcome};
use crate::model::{
    CachedAgent, CachedFramework, CachedOffer, CachedPool, CachedReservation, CachedTask,
    CachedVolume, ObjectKey, ObjectName, RawObject,
};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::placement::PlacementObstacle;

impl Allocator {
    /// Handles a change of a task.
    pub(crate) fn observe_task(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedTask>,
    ) -> Vec<QueuedWrite> {
        let was_placed = self.pending_bindings.get(&delta.latest().key).is_some();
        // Release what was assumed for the task before charging the task itself.
        self.pending_bindings.resolve(
            &mut self.accounts,
            &delta.latest().key,
            delta.new.as_deref(),
        );
        self.offers.resolve_launch(&mut self.accounts, delta);
        // Waiting launches hold back their framework's offers, and wait for each other.
        let [was_waiting, is_waiting] = [&delta.old, &delta.new].map(|task| {
            task.as_ref()
                .is_some_and(|task| task.waiting_launch.is_some() && task.is_pending())
        });
        if was_waiting != is_waiting {
            self.accounts.mark_freed();
        }

        // Where and how much the task is charged, if it had no charge before. The offer that
        // launched it gives up that amount, so that it does not count twice.
        let mut first_charge = self.accounts.observe_task(delta);
        // No offer has launched a task that the allocator has bound.
        first_charge.take_if(|_| was_placed);

        let (offers, mut context) = self.offers_with_context(cache);
        let mut writes = Vec::from_iter(offers.observe_task(&mut context, delta, first_charge));

        let outdated = reservations::observe_owner(&mut self.accounts, &self.offers, cache, delta);
        writes.extend(self.rescind_all(outdated));
        writes
    }

    /// Handles a change of an offer.
    pub(crate) fn observe_offer(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedOffer>,
    ) -> Vec<QueuedWrite> {
        let Some(offer) = &delta.new else {
            let key = &delta.latest().key;
            if let Some(agent) = self.offers.on_offer_deleted(&mut self.accounts, cache, key) {
                self.update_agent_open(cache, &agent);
            }
            return Vec::new();
        };
        // The watch can lag behind our own writes. Ignore an event for an offer that we have
        // already finished, or we would track it again.
        if self.offers.is_stale(offer) {
            return Vec::new();
        }

        let (offers, mut context) = self.offers_with_context(cache);
        let writes = offers.on_offer_update(&mut context, offer);
        self.update_agent_open(cache, &offer.agent);
        writes
    }

    /// Handles the end of a list of Offers.
    pub(crate) fn on_offers_listed(&mut self, cache: &ObjectCache) {
        self.offers.on_offers_listed(cache);
    }

    /// Handles a change of an agent.
    pub(crate) fn observe_agent(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedAgent>,
    ) -> Vec<QueuedWrite> {
        let name = &delta.latest().name;
        let agent = delta.new.as_deref();
        let mut total = agent
            .map(|agent| agent.allocatable.clone())
            .unwrap_or_default();
        total.set(
            REVOCABLE_CPUS,
            agent.map(|agent| agent.revocable_cpus).unwrap_or_default(),
        );
        let has_shrunk = delta
            .old
            .as_ref()
            .is_some_and(|old| !total.contains(&old.allocatable));

        self.accounts.ledger.set_capacity(name, total);
        if delta
            .old
            .as_deref()
            .zip(agent)
            .is_some_and(|(old, new)| old.gpu_cards != new.gpu_cards)
        {
            self.accounts.ledger.mark_changed(name);
        }
        self.holds.observe_agent(delta, self.now);
        reservations::update_static_reservations(&mut self.accounts, cache, name);
        self.update_agent_open(cache, name);

        let account = self.ledger().account(name);
        let outdated =
            outdated::by_agent(cache, self.offers(), account, delta, has_shrunk, self.now);
        self.rescind_all(outdated)
    }

    /// Handles a change of a framework.
    pub(crate) fn observe_framework(
        &mut self,
        delta: &ObjectDelta<CachedFramework>,
    ) -> Vec<QueuedWrite> {
        let key = &delta.latest().key;
        let old = delta.old.as_deref();
        let new = delta.new.as_deref();
        self.accounts
            .shares
            .set_default_pool(key, new.map(|framework| &framework.pool));
        self.externals.observe(key, new);

        // `mark_freed` makes the next round retry all blocked work. A framework's status changes
        // often without unblocking any, so retry only after a change that affects scheduling.
        if old
            .zip(new)
            .is_none_or(|(old, new)| !new.is_served_like(old))
        {
            self.accounts.mark_freed();
        }
        let mut unwanted = outdated::by_framework(self.offers(), delta);
        // To revive, as in Mesos, is to forget what the framework has declined.
        if outdated::should_revive(old, new) {
            self.offers.revive(key);
            self.externals.revive(key);
        }
        let has_returned = old.is_some_and(CachedFramework::has_no_scheduler);
        if let Some(new) = new
            && (has_returned || outdated::should_revive(old, Some(new)))
        {
            unwanted.extend(outdated::unattended(self.offers(), new));
        }
        self.rescind_all(unwanted)
    }

    /// Handles a change of a pool.
    pub(crate) fn observe_pool(&mut self, delta: &ObjectDelta<CachedPool>) -> Vec<QueuedWrite> {
        self.accounts
            .shares
            .set_pool(&delta.latest().name, delta.new.as_ref());
        self.externals.revive_all();
        self.accounts.mark_freed();
        self.rescind_all(outdated::by_pool(self.offers(), delta))
    }

    /// Handles a change of which namespaces may use which pools.
    pub(crate) fn observe_pool_access(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        self.externals.revive_all();
        self.accounts.mark_freed();
        self.rescind_all(outdated::by_pool_access(cache, self.offers()))
    }

    /// Handles a change of a reservation.
    pub(crate) fn observe_reservation(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedReservation>,
    ) -> Vec<QueuedWrite> {
        let outdated =
            reservations::observe_reservation(&mut self.accounts, &mut self.offers, cache, delta);
        self.rescind_all(outdated)
    }

    /// Whether the change of a quota can matter: apart from `pods`, only the tasks of external frameworks
    /// wait for one.
    pub(crate) fn depends_on_quota(&self, quota: &ObjectKey) -> bool {
        let mut later = self.externals().range(quota.sibling("")..);
        later
            .next()
            .is_some_and(|framework| framework.namespace == quota.namespace)
    }

    /// Handles a change of a volume.
    pub(crate) fn observe_volume(&mut self, delta: &ObjectDelta<CachedVolume>) -> Vec<QueuedWrite> {
        let outdated = volumes::observe_volume(&mut self.accounts, &mut self.offers, delta);
        self.rescind_all(outdated)
    }

    /// Handles a change of a Service.
    pub(crate) fn observe_service(&mut self, delta: &ObjectDelta<RawObject<Service>>) {
        self.agents.observe_service(delta);
    }

    /// Handles a task of an accept that the launch check has refused.
    pub(crate) fn record_refusal(&mut self, task: &Arc<CachedTask>, obstacle: &PlacementObstacle) {
        self.externals.record_refusal(task, obstacle, self.now);
    }

    /// Handles the result of binding tasks.
    pub(crate) fn on_bind_result(
        &mut self,
        cache: &ObjectCache,
        keys: &[ObjectKey],
        result: &WriteOutcome,
    ) {
        self.pending_bindings
            .on_bind_result(&mut self.accounts, cache, keys, result, self.now);
        self.dirty |= result.is_err();
    }

    /// Handles the result of creating an offer.
    pub(crate) fn on_create_result(
        &mut self,
        key: &ObjectKey,
        result: &WriteOutcome,
    ) -> Vec<QueuedWrite> {
        self.dirty = true;
        self.offers.on_create_result(
            &mut self.accounts,
            &mut self.externals,
            key,
            result,
            self.now,
        )
    }

    /// Handles the result of rescinding an offer.
    pub(crate) fn on_rescind_result(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        result: &WriteOutcome,
    ) {
        self.dirty = true;
        if let Some(agent) =
            self.offers
                .on_rescind_result(&mut self.accounts, cache, key, result, self.now)
        {
            self.update_agent_open(cache, &agent);
        }
    }

    /// Handles the result of deleting a finished offer.
    pub(crate) fn on_delete_result(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        result: &WriteOutcome,
    ) {
        self.offers
            .on_delete_result(&mut self.accounts, cache, key, result, self.now);
    }

    /// Decides again whether the agent is *open*, that is, takes new offers and bindings. Offers
    /// matter too: it is closed while an offer of an earlier leader can still be accepted.
    fn update_agent_open(&mut self, cache: &ObjectCache, agent: &ObjectName) {
        self.agents
            .update_open(cache, &mut self.accounts.ledger, self.offers.index(), agent);
    }
}
