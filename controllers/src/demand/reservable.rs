//! How much a pool may reserve. A reservation is never preempted, so it must not borrow what other
//! pools are guaranteed, even if they lend it.

use manifests::resources::Resources;

use crate::ledger::{Ledger, is_within, self_and_ancestors};
use crate::model::{CachedReservation, sum_scalars};
use crate::object_cache::ObjectCache;

/// Returns what the reservation takes of an agent.
#[must_use]
pub(crate) fn reserved_on(
    ledger: &Ledger,
    reservation: &CachedReservation,
    agent: &str,
) -> Resources {
    let whole = ledger.get(agent).filter(|_| reservation.exclusive);
    whole
        .map_or(&reservation.resources, |account| account.total())
        .without_ports()
}

/// Whether the unreserved rest of the cluster still covers the guarantees of other pools if `pool`
/// reserves `more`.
#[must_use]
pub(crate) fn leaves_guarantees(
    cache: &ObjectCache,
    ledger: &Ledger,
    pool: &str,
    more: &Resources,
) -> bool {
    let reserved = |level: Option<&str>| {
        let inside = cache.reservations.iter().filter(|own| {
            own.parent.is_none() && level.is_none_or(|level| is_within(&own.pool, level))
        });
        let parts = inside.flat_map(|own| {
            own.status
                .agents
                .iter()
                .map(|agent| reserved_on(ledger, own, agent))
        });
        parts.fold(Resources::default(), |sum, part| sum.saturating_add(&part))
    };
    let is_guaranteed_to_others = |level: &str| {
        !is_within(pool, level)
            && cache
                .pools
                .get(level)
                .is_some_and(|own| !own.guarantees.is_zero())
    };
    // The guarantee of a pool includes those of its descendants.
    let others = cache.pools.iter().filter(|other| {
        self_and_ancestors(&other.name)
            .filter(|level| is_guaranteed_to_others(level))
            .eq([&*other.name])
    });
    let owed: Vec<Resources> = others
        .map(|other| {
            other
                .guarantees
                .saturating_sub(&reserved(Some(&other.name)))
        })
        .collect();
    let owed = sum_scalars(&owed);
    let is_owed = |name| !owed.get(name).is_zero();
    let spare = ledger
        .total()
        .saturating_sub(&sum_scalars([&owed, &reserved(None)]));
    more.scalars()
        .all(|(name, amount)| !is_owed(name) || amount <= spare.get(name))
}
