//! What-if accounting. Each method works on a copy of the account, so that hypothetical capacity
//! never reaches the ledger.

use std::sync::Arc;

use stoa_manifests::resources::{Ranges, Resources};

use super::{AgentAccount, ChargeOwner, Ledger, ResourceSource, split_by_source};
use crate::model::{
    CachedAgent, CachedTask, ObjectKey, ObjectName, ReservationHold, ReservedParts, TaskShape,
};
use crate::object_cache::ObjectCache;

/// Tasks that count for inter-task affinity and topology spread until this is dropped.
pub(crate) struct AffinityTrial<'a> {
    ledger: &'a Ledger,
    added: Vec<(&'a ObjectName, &'a CachedTask)>,
}

impl<'a> AffinityTrial<'a> {
    /// Counts a pending task as if it ran on the agent.
    pub(crate) fn add(&mut self, agent: &'a ObjectName, task: &'a CachedTask) {
        self.ledger.affinity.add(agent, task);
        self.added.push((agent, task));
    }
}

impl Drop for AffinityTrial<'_> {
    fn drop(&mut self) {
        for (agent, task) in &self.added {
            self.ledger.affinity.remove(agent, &task.meta.uid);
        }
    }
}

impl Ledger {
    /// Returns a copy whose changes do not reach this ledger.
    pub(crate) fn copy(&self) -> Self {
        let affinity = Arc::new(self.affinity.copy());
        let mut accounts = self.accounts.clone();
        for account in accounts.values_mut() {
            account.affinity = Arc::clone(&affinity);
        }
        Self {
            accounts,
            booking_count: self.booking_count,
            total: self.total.clone(),
            free: self.free.clone(),
            offered: self.offered.clone(),
            oversubscribed: self.oversubscribed,
            removable: self.removable.clone(),
            reserved: self.reserved.clone(),
            load_index: self.load_index.clone(),
            journal: self.journal.clone(),
            affinity,
            node_ports: Arc::clone(&self.node_ports),
            ..Self::default()
        }
    }

    pub(crate) const fn affinity_trial(&self) -> AffinityTrial<'_> {
        AffinityTrial {
            ledger: self,
            added: Vec::new(),
        }
    }

    /// Whether affinity and spread would allow the shapes on the agent without these tasks of that agent.
    pub(crate) fn admits_without(
        &self,
        cache: &ObjectCache,
        shapes: &[&TaskShape],
        agent: &CachedAgent,
        tasks: &[&Arc<CachedTask>],
    ) -> bool {
        shapes
            .iter()
            .all(|shape| self.affinity.admits_without(cache, shape, agent, tasks))
    }

    /// Returns the account that a new agent with this capacity would have.
    #[must_use]
    pub(crate) fn new_account(&self, total: Resources) -> AgentAccount {
        let mut account = AgentAccount::new(self.affinity.clone());
        account.set_capacity(total, self.node_ports.clone());
        account.set_open(true);
        account.recompute_free();
        account
    }
}

impl AgentAccount {
    /// Returns a copy of the account without these tasks.
    #[must_use]
    pub fn without_tasks<'a>(&self, tasks: impl IntoIterator<Item = &'a CachedTask>) -> Self {
        let mut account = self.clone();
        for task in tasks {
            let owner = ChargeOwner::Task(task.meta.uid.clone());
            let sources = (&task.reserved, &task.reservation);
            split_by_source(task.charged_resources(), sources, |source, part| {
                account.release(&owner, source, part)
            });
            account.addresses = account.addresses.saturating_sub(task.has_address().into());
            account.device_users.remove(&task.meta.uid);
        }
        account.recompute_free();
        account
    }

    /// Returns a copy of the account that has only its Volumes and these tasks: no offers.
    #[must_use]
    pub(crate) fn with_only<'a>(&self, tasks: impl IntoIterator<Item = &'a CachedTask>) -> Self {
        let mut account = self.clone();
        account.release_all_but_volumes();
        for task in tasks {
            let owner = ChargeOwner::Task(task.meta.uid.clone());
            let sources = (&task.reserved, &task.reservation);
            split_by_source(task.charged_resources(), sources, |source, part| {
                account.charge(&owner, source, part)
            });
            account.addresses += u32::from(task.has_address());
            account.device_users.add(task);
        }
        account.recompute_free();
        account
    }

    /// Returns a copy of the account without this charge.
    #[must_use]
    pub(crate) fn without_charge(
        &self,
        owner: &ChargeOwner,
        sources: (&ReservedParts, &ResourceSource),
        amount: &Resources,
    ) -> Self {
        let mut account = self.clone();
        split_by_source(amount, sources, |source, part| {
            account.release(owner, source, part)
        });
        account.recompute_free();
        account
    }

    /// Returns a copy of the account with the task added.
    #[must_use]
    pub fn with_task(&self, task: &CachedTask, source: &ResourceSource) -> Self {
        let mut account = self.clone();
        let amount = account.resolve_request(source, &task.shape, &Ranges::default());
        account.charge(&ChargeOwner::Task(task.meta.uid.clone()), source, &amount);
        account.addresses += u32::from(task.has_address());
        account.device_users.add(task);
        account.recompute_free();
        account
    }

    /// Returns a copy of the account with the reservation's hold set to `held`, or cleared.
    #[must_use]
    pub(crate) fn with_hold(&self, reservation: &ObjectKey, held: Option<ReservationHold>) -> Self {
        let mut account = self.clone();
        account.set_hold(reservation, held);
        account.recompute_free();
        account
    }
}
