//! Unused reserved resources per pool. They count against the pool's limits, like its tasks.
//!
//! An agent's static reservations are the administrator's choice and do not count.

use std::collections::BTreeMap;

use stoa_manifests::resources::Resources;

use super::sum::ClusterTotal;
use super::{AgentAccount, Ledger, ResourceSource, is_within, self_and_ancestors};
use crate::model::{ObjectKey, ObjectName};

/// The unused reserved resources of each pool, including its descendants.
#[derive(Clone, Debug, Default)]
pub(super) struct UnusedReservations(BTreeMap<ObjectName, ClusterTotal>);

impl UnusedReservations {
    pub(super) fn add(&mut self, account: &AgentAccount) {
        for (pool, amount) in account.unused_by_pool() {
            self.replace(pool, &Resources::default(), &amount);
        }
    }

    pub(super) fn remove(&mut self, account: &AgentAccount) {
        for (pool, amount) in account.unused_by_pool() {
            self.replace(pool, &amount, &Resources::default());
        }
    }

    fn replace(&mut self, pool: &str, old: &Resources, new: &Resources) {
        for name in self_and_ancestors(pool) {
            let sum = self.0.entry(name.into()).or_default();
            sum.replace(old, new);
            if sum.saturated().is_zero() {
                self.0.remove(name);
            }
        }
    }
}

impl Ledger {
    /// Returns [`Self::unused_reserved`] of each pool that has any, by name.
    pub(crate) fn all_unused_reserved(&self) -> impl Iterator<Item = (&ObjectName, &Resources)> {
        self.reserved
            .0
            .iter()
            .map(|(pool, sum)| (pool, sum.saturated()))
    }

    /// Returns the unused scalars that Reservations hold for the pool and its descendants, or
    /// `None` if there are none.
    #[must_use]
    pub(crate) fn unused_reserved(&self, pool: &str) -> Option<&Resources> {
        self.reserved.0.get(pool).map(ClusterTotal::saturated)
    }
}

impl AgentAccount {
    /// Returns the unused scalars that Reservations hold on this agent for the pool and its
    /// descendants.
    #[must_use]
    pub(crate) fn unused_reserved(&self, pool: &str) -> Resources {
        let own = self.unused_by_pool().filter(|(of, _)| is_within(of, pool));
        own.fold(Resources::default(), |sum, (_, part)| {
            sum.saturating_add(&part)
        })
    }

    /// Returns the pool for which the resources of `source` are reserved. If the agent has an
    /// exclusive Reservation, its unreserved resources also count as reserved for that
    /// Reservation's pool.
    #[must_use]
    pub(crate) fn reserved_for(&self, source: &ResourceSource) -> Option<&ObjectName> {
        let Some(key) = source else {
            let exclusive = self.holds().values().filter(|held| held.exclusive);
            return exclusive
                .map(|held| &held.pool)
                .max_by_key(|pool| pool.len());
        };
        if key.namespace.is_empty() {
            return None;
        }
        self.holds().get(key).map(|held| &held.pool)
    }

    /// Returns the only task that may use the resources of `source`, if there is one.
    pub(crate) fn kept_for(&self, source: &ResourceSource) -> Option<&ObjectKey> {
        self.holds().get(source.as_ref()?)?.task.as_ref()
    }

    /// Returns the scalars of `amount` of which the reservation holds none. A task that uses the
    /// reservation takes those from the unreserved resources.
    #[must_use]
    pub(crate) fn beyond_reservation(
        &self,
        reservation: &ObjectKey,
        amount: &Resources,
    ) -> Resources {
        let held = self.holds().get(reservation);
        let is_held = |name: &str| held.is_some_and(|hold| !hold.resources.get(name).is_zero());
        Resources::new(amount.scalars().filter(|(name, _)| !is_held(name)))
    }

    fn unused_by_pool(&self) -> impl Iterator<Item = (&ObjectName, Resources)> {
        let holds = self.holds().iter();
        let holds = holds.filter(|(key, _)| !key.namespace.is_empty());
        let unused = holds.map(|(key, held)| {
            let used = self.charged(&Some(key.clone()));
            (
                &held.pool,
                held.resources.saturating_sub(&used).without_ports(),
            )
        });
        let rest = self.reserved_for(&None);
        unused.chain(rest.map(|pool| (pool, self.free_unreserved().without_ports())))
    }
}
