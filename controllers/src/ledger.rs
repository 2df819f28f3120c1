//! The resource ledger: each agent's capacity and charges, the cluster totals, and the agents
//! ordered by load. It tracks amounts only, not offers or fairness.
//!
//! All aggregates are updated incrementally, so reads never scan the agents.

mod account;
mod affinity_index;
mod affinity_violation;
mod booking;
mod device_users;
mod extension;
mod journal;
mod load_index;
mod loading;
mod reserved;
mod soft_hold;
mod sum;
mod topology_counts;
mod what_if;

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_manifests::resources::{Ranges, Ratio, Resources};

pub(crate) use account::{AgentAccount, ChargeOwner, VolumeCharge, split_by_source};
pub use affinity_violation::AffinityViolation;
pub(crate) use booking::Booking;
pub(crate) use load_index::{AgentTier, LoadBucket, has_gpus};
pub(crate) use soft_hold::SoftHold;
pub use soft_hold::{SoftHoldOwner, StarvedId};
pub(crate) use topology_counts::TopologyCounts;
pub(crate) use topology_counts::peers::PeerEffect;
pub(crate) use topology_counts::planned::PlannedCounts;

pub(crate) use crate::model::is_within;
pub use crate::model::self_and_ancestors;

use self::device_users::DeviceUsers;
use crate::model::InternedMap;
use crate::model::{CachedTask, ObjectKey, ObjectName, ReservationHold, TaskShape};
use crate::object_cache::ObjectCache;
use affinity_index::AffinityIndex;
use journal::CapacityJournal;
use load_index::LoadIndex;
use reserved::UnusedReservations;
use sum::ClusterTotal;

/// Where resources are drawn from: a reservation, or `None` for unreserved resources.
pub type ResourceSource = Option<ObjectKey>;

/// The framework, pool, agent and reservation that a charge applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChargeTarget {
    /// The framework that is charged.
    pub framework: ObjectKey,
    /// The pool that is charged. `None` means the framework's default pool.
    pub pool: Option<ObjectName>,
    /// The agent that has the resources.
    pub agent: ObjectName,
    /// The reservation that the resources are drawn from, if any.
    pub source: ResourceSource,
}

/// The accounts of all agents.
#[derive(Debug, Default)]
pub struct Ledger {
    accounts: InternedMap<ObjectName, AgentAccount>,
    /// The number of bookings on all agents.
    booking_count: usize,
    extensions: extension::AssumedExtensions,
    total: ClusterTotal,
    free: ClusterTotal,
    offered: ClusterTotal,
    /// The number of agents that have revocable CPUs.
    oversubscribed: usize,
    /// The agents that their groups would stop if they were empty. Some have no account yet.
    removable: BTreeSet<ObjectName>,
    reserved: UnusedReservations,
    load_index: LoadIndex,
    journal: CapacityJournal,
    affinity: Arc<AffinityIndex>,
    /// The node ports of all Services.
    node_ports: Arc<Ranges>,
    /// The shared empty account, returned for unknown agents so that removed agents need no entry.
    empty_account: AgentAccount,
    /// Whether free capacity may lag behind the charges. See `loading.rs`.
    is_loading: bool,
}

impl Ledger {
    /// Returns the account of an agent.
    #[must_use]
    pub fn get(&self, agent: &str) -> Option<&AgentAccount> {
        self.accounts.get(agent)
    }

    /// Returns the account of an agent. For an unknown agent, returns an empty, closed account,
    /// because a task or offer may be observed before its agent.
    #[must_use]
    pub fn account(&self, agent: &ObjectName) -> &AgentAccount {
        self.accounts.get(agent).unwrap_or(&self.empty_account)
    }

    /// All accounts, by agent.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectName, &AgentAccount)> {
        self.accounts.iter()
    }

    /// Returns the total scalar resources of all agents. Fair shares are fractions of this total.
    #[must_use]
    pub fn total(&self) -> &Resources {
        self.total.saturated()
    }

    /// Returns the total free unreserved scalars of all open agents.
    #[must_use]
    pub fn free(&self) -> &Resources {
        self.free.saturated()
    }

    /// Returns the total scalars of all offers.
    pub(crate) fn offered(&self) -> &Resources {
        self.offered.saturated()
    }

    /// Whether any agent has revocable CPUs. They are in neither [`Self::total`] nor [`Self::free`],
    /// so they count in no share and back no guarantee.
    #[must_use]
    pub(crate) fn has_revocable(&self) -> bool {
        self.oversubscribed > 0
    }

    /// Sets an agent's capacity. Also marks the agent as changed, so that pending tasks are checked
    /// against it again: the agent's attributes or taints may have changed too.
    pub fn set_capacity(&mut self, agent: &ObjectName, total: Resources) {
        let known = self.accounts.get(agent);
        let none = Resources::default();
        let before = known.map_or(&none, AgentAccount::total);
        self.oversubscribed = self.oversubscribed + usize::from(total.has_revocable())
            - usize::from(before.has_revocable());
        self.total.replace(before, &total);
        let node_ports = Arc::clone(&self.node_ports);
        self.update_account(agent, true, |account| {
            account.set_capacity(total, node_ports)
        });
    }

    /// Sets the node ports of all Services. They are free on no agent.
    pub(crate) fn set_node_ports(&mut self, ports: Ranges) {
        self.node_ports = Arc::new(ports);
        let accounts = self.accounts.iter();
        let totals: Vec<_> = accounts
            .map(|(agent, account)| (agent.clone(), account.total().clone()))
            .collect();
        for (agent, total) in totals {
            self.set_capacity(&agent, total);
        }
    }

    /// Charges the resources of a task or offer to the agent. If the charge includes ports, it must
    /// be the owner's only charge.
    pub(crate) fn charge(
        &mut self,
        agent: &ObjectName,
        owner: &ChargeOwner,
        source: &ResourceSource,
        amount: &Resources,
    ) {
        if let ChargeOwner::Offer(_) = owner {
            self.offered.replace(&Resources::default(), amount);
        }
        if let Some(account) = self.loading_account(agent) {
            return account.charge(owner, source, amount);
        }
        self.update_account(agent, false, |account| {
            account.charge(owner, source, amount);
        });
    }

    /// Releases a charge.
    pub fn release(
        &mut self,
        agent: &ObjectName,
        owner: &ChargeOwner,
        source: &ResourceSource,
        amount: &Resources,
    ) {
        if let ChargeOwner::Offer(_) = owner {
            self.offered.replace(amount, &Resources::default());
        }
        self.update_account(agent, true, |account| {
            account.release(owner, source, amount);
        });
    }

    /// Charges one Pod address to the agent.
    pub(crate) fn charge_address(&mut self, agent: &ObjectName) {
        self.update_account(agent, false, |account| account.addresses += 1);
    }

    /// Releases one Pod address.
    pub(crate) fn release_address(&mut self, agent: &ObjectName) {
        self.update_account(agent, true, |account| {
            account.addresses = account.addresses.saturating_sub(1)
        });
    }

    /// Sets or clears the charge of a Volume.
    pub(crate) fn set_volume(
        &mut self,
        agent: &ObjectName,
        key: &ObjectKey,
        charge: Option<VolumeCharge>,
    ) {
        self.update_account(agent, true, |account| account.set_volume(key, charge));
    }

    /// Sets or clears the resources that a reservation holds on the agent. The keys of an agent's
    /// static reservations have an empty namespace, so they cannot collide with Reservation
    /// objects.
    pub fn set_hold(
        &mut self,
        agent: &ObjectName,
        reservation: &ObjectKey,
        held: Option<ReservationHold>,
    ) {
        let known = self.accounts.get(agent);
        if known.and_then(|account| account.holds().get(reservation)) != held.as_ref() {
            self.update_account(agent, true, |account| account.set_hold(reservation, held));
        }
    }

    /// Opens or closes an agent for tasks and offers.
    pub fn set_open(&mut self, agent: &ObjectName, open: bool) {
        if self.account(agent).is_open() != open {
            self.update_account(agent, open, |account| account.set_open(open));
        }
    }

    /// Records whether a closed agent takes the tasks that tolerate its cordon.
    pub(crate) fn set_only_cordoned(&mut self, agent: &ObjectName, is_only_cordoned: bool) {
        if self.account(agent).is_only_cordoned != is_only_cordoned {
            self.update_account(agent, true, |account| {
                account.is_only_cordoned = is_only_cordoned
            });
        }
    }

    /// Returns the agents that their groups would stop if they were empty.
    pub(crate) const fn removable(&self) -> &BTreeSet<ObjectName> {
        &self.removable
    }

    pub(crate) fn set_removable(&mut self, agents: BTreeSet<ObjectName>) {
        let before = std::mem::replace(&mut self.removable, agents);
        for agent in &before ^ &self.removable {
            self.update_account(&agent, false, |_| ());
        }
    }

    /// Modifies an account and updates all aggregates. Set `may_free` if the change may free
    /// capacity.
    fn update_account(
        &mut self,
        agent: &ObjectName,
        may_free: bool,
        modify: impl FnOnce(&mut AgentAccount),
    ) {
        let affinity = &self.affinity;
        let account = self
            .accounts
            .get_or_insert_with(agent, || AgentAccount::new(Arc::clone(affinity)));
        let was_open = account.is_open();
        let mut stale_bucket = None;
        if was_open {
            stale_bucket = self
                .load_index
                .remove(agent, account.load, &account.reserved_pools());
        }
        self.reserved.remove(account);
        modify(account);
        account.is_removable = self.removable.contains(agent);
        let before = account.recompute_free();
        self.reserved.add(account);
        let none = Resources::default();
        let old = if was_open { &before } else { &none };
        let new = if account.is_open() {
            account.free_unreserved()
        } else {
            &none
        };
        self.free.replace(old, new);
        if account.is_open() {
            let free_bound = account.usable_upper_bound();
            let pools = account.reserved_pools();
            let tier = AgentTier::of(account);
            self.load_index
                .insert(agent, account.load, tier, &free_bound, &pools);
        }
        if may_free && (account.is_open() || account.is_only_cordoned) {
            account.journal_stamp = self.journal.record(agent, account.journal_stamp);
        }
        let is_blank = account.is_empty();
        if let Some(percent) = stale_bucket {
            self.load_index.recompute_ceiling(percent, &self.accounts);
        }
        if is_blank && let Some(gone) = self.accounts.remove(agent) {
            self.journal.remove(gone.journal_stamp);
        }
    }

    /// Returns a counter that increases with every change that may free capacity.
    #[must_use]
    pub(crate) fn stamp(&self) -> u64 {
        self.journal.stamp()
    }

    /// Returns the agents that may have gained free capacity after `stamp`, without duplicates.
    /// `None` means that the journal overflowed and the caller must check all agents.
    #[must_use]
    pub(crate) fn freed_since(&self, stamp: u64) -> Option<impl Iterator<Item = &ObjectName>> {
        self.journal.since(stamp)
    }

    /// Returns the open agents, least loaded first, then by name. Load is the largest fraction of
    /// any resource that is used or reserved.
    pub(crate) fn by_load(&self) -> impl DoubleEndedIterator<Item = (Ratio, &ObjectName)> {
        let ranks = self.load_index.buckets().flat_map(LoadBucket::all);
        ranks.map(|(load, agent)| (*load, agent))
    }

    /// Returns the open agents in buckets of one percent of load, least loaded first.
    pub(crate) fn load_buckets(&self) -> impl DoubleEndedIterator<Item = &LoadBucket> {
        self.load_index.buckets()
    }

    /// Returns the open agents with unused reservations for exactly this pool. The least loaded
    /// agent comes first if `min_first` is set, otherwise the most loaded.
    pub(crate) fn reserved_agents(
        &self,
        pool: &str,
        min_first: bool,
    ) -> impl Iterator<Item = &ObjectName> {
        let ranks = self.load_index.reserved_agents(pool, min_first);
        ranks.map(|(_, agent)| agent)
    }

    /// Records that a task is bound to this agent, or is about to be. Inter-task affinity,
    /// topology spread, and the counts of CSI volumes and GPUs use this record. Idempotent.
    pub(crate) fn add_task(&mut self, agent: &ObjectName, task: &CachedTask) {
        if DeviceUsers::counts(task) {
            // Another task with the same claim now fits, even at the maximum.
            self.update_account(agent, true, |account| account.device_users.add(task));
        }
        if self.affinity.add(agent, task) {
            self.mark_changed(agent);
        }
    }

    /// Undoes [`Self::add_task`] for the task with this uid.
    pub(crate) fn remove_task(&mut self, agent: &ObjectName, uid: &str) {
        let account = self.accounts.get(agent);
        if account.is_some_and(|account| account.device_users.contains(uid)) {
            self.update_account(agent, true, |account| account.device_users.remove(uid));
        }
        if self.affinity.remove(agent, uid) {
            self.mark_changed(agent);
        }
    }

    /// Starts or stops keeping tasks that have an anti-affinity with this pending task off the agent.
    pub(crate) fn set_nominated(
        &mut self,
        agent: &ObjectName,
        task: &CachedTask,
        is_nominated: bool,
    ) {
        if self.affinity.set_nominated(agent, task, is_nominated) {
            self.mark_changed(agent);
        }
    }

    /// Whether the task still counts for the affinity rules on the agent that it names.
    pub(crate) fn counts_for_affinity(&self, task: &CachedTask) -> bool {
        self.affinity.contains(task)
    }

    /// Calls `read` with the shape's topology counts. Returns `None` if no other task affects the
    /// shape.
    pub(crate) fn with_topology_counts<R>(
        &self,
        cache: &ObjectCache,
        shape: &TaskShape,
        read: impl FnOnce(&TopologyCounts) -> R,
    ) -> Option<R> {
        self.affinity.with_topology_counts(cache, shape, read)
    }

    /// Marks the agent as changed although it gained no capacity, so that tasks with affinity rules
    /// recheck all agents.
    pub(crate) fn mark_changed(&mut self, agent: &ObjectName) {
        let last = self.account(agent).journal_stamp;
        let noted = self.journal.record(agent, last);
        if let Some(account) = self.accounts.get_mut(agent) {
            account.journal_stamp = noted;
        }
    }
}

#[cfg(test)]
mod tests;
