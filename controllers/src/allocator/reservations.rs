//! Keeps the ledger's holds and bookings in step with the reservations, and shows bookings in offers.

use std::collections::BTreeSet;
use std::sync::Arc;

use manifests::kinds::Maintenance;

use super::Allocator;
use crate::effect::QueuedWrite;
use crate::ledger::{Booking, is_within};
use crate::model::{CachedAgent, CachedReservation, ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::txn;

impl Allocator {
    /// Handles a change of a reservation.
    pub(crate) fn observe_reservation(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedReservation>,
    ) -> Vec<QueuedWrite> {
        let key = delta.latest().key.clone();
        let agents = |r: &Option<Arc<CachedReservation>>| -> BTreeSet<ObjectName> {
            r.iter()
                .flat_map(|r| &r.status.agents)
                .map(|a| a.as_str().into())
                .collect()
        };
        let before = agents(&delta.old);
        let after = agents(&delta.new);
        for agent in before.difference(&after) {
            self.ledger.set_hold(agent, &key, None);
        }
        if let Some(reservation) = &delta.new {
            for agent in &after {
                let held = cache.hold_on(reservation, agent);
                self.ledger.set_hold(agent, &key, Some(held));
            }
        }
        // A parent reservation does not hold the part that a nested one takes.
        let from = delta.versions().filter_map(|part| part.parent.as_ref());
        for outer in from.filter_map(|from| cache.reservations.get(from)) {
            for agent in before.union(&after).filter(|agent| outer.is_on(agent)) {
                let held = cache.hold_on(outer, agent);
                self.ledger.set_hold(agent, &outer.key, Some(held));
            }
        }
        self.freed = true;
        let versions = delta.new.as_ref().zip(delta.old.as_ref());
        let shrank = versions.is_some_and(|(new, old)| !new.resources.contains(&old.resources));
        let exclusive = delta.new.as_ref().filter(|r| r.exclusive);
        let is_mesos = !delta.latest().mesos.is_empty();
        let is_changed =
            before != after || versions.is_none_or(|(new, old)| new.generation != old.generation);
        let mut outdated = self.update_bookings(delta);
        for agent in before.union(&after).filter(|_| is_changed) {
            self.update_static_reservations(cache, agent);
            outdated.extend(self.on_conversion(agent, is_mesos));
        }
        let touched = before.union(&after);
        let unwanted = touched
            .flat_map(|agent| self.offers.on_agent(agent))
            .filter(|entry| {
                let here = after.contains(&entry.target.agent);
                if entry.target.source.as_ref() == Some(&key) || entry.reserved.contains_key(&key) {
                    return shrank || !here;
                }
                here && exclusive.is_some_and(|r| !is_within(&entry.pool, &r.pool))
            });
        outdated.extend(unwanted.map(|entry| entry.key.clone()));
        for agent in after.difference(&before) {
            self.clear_mesos_filters(cache, delta.latest(), agent);
        }
        if !after.is_subset(&before) {
            outdated.extend(self.offers_beyond_limits());
        }
        self.rescind_all(outdated)
    }

    /// A Mesos framework gets a new reservation in an offer that is as large as one that it may have declined.
    fn clear_mesos_filters(
        &mut self,
        cache: &ObjectCache,
        reservation: &CachedReservation,
        agent: &str,
    ) {
        let held = cache.hold_on(reservation, agent);
        self.filters.clear_agent(agent, |(key, pool, _)| {
            held.serves(pool, Some(key)) && cache.frameworks.get(key).is_some_and(|it| it.is_mesos)
        });
    }

    /// Returns the offers of unreserved resources to pools that are above a limit, with what is
    /// reserved for them. They were made before the ledger knew of the reservation.
    fn offers_beyond_limits(&self) -> impl Iterator<Item = ObjectKey> {
        let beyond = self.offers.iter().filter(|offer| {
            let account = self.ledger.account(&offer.target.agent);
            let within = || {
                self.shares.within_limits_with_reserved(
                    &self.ledger,
                    &offer.pool,
                    None,
                    &offer.charged,
                )
            };
            account.reserved_for(&offer.target.source).is_none()
                && within().is_err_and(|excess| excess.used > excess.limit)
        });
        beyond.map(|offer| offer.key.clone())
    }

    /// Sets the reservation's bookings. Returns the offers whose window is outdated by that.
    fn update_bookings(&mut self, delta: &ObjectDelta<CachedReservation>) -> Vec<ObjectKey> {
        let [before, after] = [&delta.old, &delta.new].map(|version| {
            let agents = version.iter().flat_map(|it| it.booked_agents());
            agents.map(ObjectName::from).collect::<BTreeSet<_>>()
        });
        let key = &delta.latest().key;
        for agent in before.union(&after) {
            let booked = delta.new.as_deref().filter(|_| after.contains(agent));
            self.ledger.set_booking(agent, key, booked.map(Booking::of));
        }
        let changed = before.symmetric_difference(&after);
        let offers = changed.flat_map(|agent| self.offers.on_agent(agent));
        offers.map(|offer| offer.key.clone()).collect()
    }

    /// Returns the agent's next maintenance window or booking, whichever starts first.
    pub(super) fn next_unavailability(
        &self,
        agent: &CachedAgent,
        now_ms: u64,
    ) -> Option<Maintenance> {
        let first = self.ledger.account(&agent.name).bookings().first();
        let booked = first.map(|Booking { period, .. }| Maintenance {
            from: Some(txn::condition_time(period.start_ms)),
            until: (period.end_ms < u64::MAX).then(|| txn::condition_time(period.end_ms)),
        });
        let windows = Maintenance::next_window(&agent.maintenance, now_ms).cloned();
        let all = windows.into_iter().chain(booked);
        all.min_by_key(|window| window.from.as_ref().map(|from| from.0))
    }
}
