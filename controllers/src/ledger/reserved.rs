//! What Reservations hold and nobody uses, by pool. It counts against the pool's limits, as its tasks do.
//!
//! What an agent holds by its own flag is the administrator's choice, and does not count.

use std::collections::BTreeMap;

use manifests::resources::Resources;

use super::sum::Sum;
use super::{Account, Ledger, Source, is_within, lineage};
use crate::model::{Name, plus};

/// The unused reserved resources of each pool with all below it.
#[derive(Debug, Default)]
pub(super) struct Reserved(BTreeMap<Name, Sum>);

impl Reserved {
    pub(super) fn add(&mut self, account: &Account) {
        for (pool, amount) in account.unused_by_pool() {
            self.exchange(pool, &Resources::default(), &amount);
        }
    }

    pub(super) fn remove(&mut self, account: &Account) {
        for (pool, amount) in account.unused_by_pool() {
            self.exchange(pool, &amount, &Resources::default());
        }
    }

    fn exchange(&mut self, pool: &str, old: &Resources, new: &Resources) {
        for name in lineage(pool) {
            let sum = self.0.entry(name.into()).or_default();
            sum.exchange(old, new);
            if sum.shown().is_zero() {
                self.0.remove(name);
            }
        }
    }
}

impl Ledger {
    /// The scalars that Reservations hold for the pool and those below it, and that nobody uses; `None` for nothing.
    #[must_use]
    pub fn unused_reserved(&self, pool: &str) -> Option<&Resources> {
        self.reserved.0.get(pool).map(Sum::shown)
    }
}

impl Account {
    /// The same on this agent.
    #[must_use]
    pub fn unused_reserved(&self, pool: &str) -> Resources {
        let own = self.unused_by_pool().filter(|(of, _)| is_within(of, pool));
        own.fold(Resources::default(), |sum, (_, part)| plus(&sum, &part))
    }

    /// The pool for which the source counts as reserved. An exclusive Reservation also has what is common here.
    #[must_use]
    pub fn reserved_for(&self, source: &Source) -> Option<&Name> {
        let Some(key) = source else {
            let exclusive = self.holds().values().filter(|held| held.exclusive);
            return exclusive
                .map(|held| &held.pool)
                .max_by_key(|pool| pool.len());
        };
        let held = self.holds().get(key).filter(|_| !key.namespace.is_empty());
        held.map(|held| &held.pool)
    }

    fn unused_by_pool(&self) -> impl Iterator<Item = (&Name, Resources)> {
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
        unused.chain(rest.map(|pool| (pool, self.common_left().without_ports())))
    }
}
