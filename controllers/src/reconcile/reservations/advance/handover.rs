//! Which reservation provides the resources of each task at a later time.
//!
//! A reservation with a start takes over the tasks that may use it and whose own reservation has ended.
//! It also takes over the batch tasks of its namespace that entered its capacity early.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use stoa_manifests::resources::{ResourceList, Resources};

use super::fit::{BookingFit, holds_and_bookings};
use crate::evict::reservable_at_start;
use crate::ledger::Booking;
use crate::model::{
    CachedAgent, CachedReservation, CachedTask, Period, ReservedParts, sum_scalars,
};
use crate::object_cache::object_ref;
use crate::reconcile::ReconcileWrite;
use crate::txn;

/// A task on an agent, as it would be charged at the start of a period.
pub(super) struct StayingTask<'a> {
    pub(super) task: &'a Arc<CachedTask>,
    /// What it takes from each reservation, and what it takes besides.
    reserved: ReservedParts,
    pub(super) unreserved: Resources,
    /// The reservation that takes it over.
    successor: Option<&'a CachedReservation>,
}

impl StayingTask<'_> {
    /// Takes up to `most` of what is `left` of a reservation. Returns whether there was anything.
    fn draw(&mut self, left: &mut Booking, most: &Resources) -> bool {
        let part = Resources::min(&Resources::min(most, &self.unreserved), &left.resources);
        if part.is_zero() {
            return false;
        }
        left.resources = left.resources.saturating_sub(&part);
        self.unreserved = self.unreserved.saturating_sub(&part);
        self.reserved.insert(left.reservation.clone(), part);
        true
    }

    /// Returns the write that charges the run to its new reservations.
    fn write(&self) -> ReconcileWrite {
        let listed = |parts: &ReservedParts| -> BTreeMap<String, ResourceList> {
            let parts = parts.iter();
            parts
                .map(|(key, part)| (key.to_string(), part.to_list()))
                .collect()
        };
        let reserved = txn::merge_patch(&listed(&self.task.reserved), &listed(&self.reserved));
        let body = json!({
            "metadata": txn::task_preconditions(self.task),
            "status": { "process": { "reserved": reserved, "backfillUntil": null } },
        });
        ReconcileWrite {
            object: object_ref(&**self.task),
            operations: vec![txn::patch_status("tasks", &self.task.key, body)],
        }
    }
}

impl<'a> BookingFit<'a> {
    /// Returns what is reserved on the agent at the start of the period, with this reservation.
    pub(super) fn reserved_at_start(&self, agent: &CachedAgent) -> Vec<Booking> {
        let cache = self.cluster.cache;
        let account = self.cluster.ledger.account(&agent.name);
        let mut all = holds_and_bookings(cache, account);
        all.retain(|booking| booking.period.overlaps(Period::instant(self.period.start)));
        // Those without a start lose the agent if they are in the way, the last changed first.
        let booking = account
            .bookings()
            .iter()
            .find(|booking| all.contains(booking));
        let holders = account
            .holds()
            .keys()
            .filter_map(|key| cache.reservations.get(key));
        let mut yielding = Vec::from_iter(holders.filter(|holder| holder.starts_at.is_none()));
        yielding.sort_by_key(|holder| holder.meta.version);
        for reservation in yielding.into_iter().rev() {
            let named = all
                .iter()
                .filter(|booking| !booking.reservation.namespace.is_empty());
            let taken = sum_scalars(named.map(|booking| account.taken_by(booking)));
            let capacity =
                booking.map(|booking| reservable_at_start(cache, (&agent.name, account), booking));
            if capacity.is_some_and(|capacity| !capacity.contains(&taken)) {
                all.retain(|booking| booking.reservation != reservation.key);
            }
        }
        if all
            .iter()
            .all(|booking| booking.reservation != self.reservation.key)
        {
            all.push(Booking::of(self.reservation));
        }
        all
    }

    /// Returns the tasks that run on the agent or are being bound to it.
    pub(super) fn staying(&self, agent: &CachedAgent) -> Vec<StayingTask<'a>> {
        let cache = self.cluster.cache;
        let binding = self.cluster.pending_bindings.tasks_on(&agent.name);
        let binding = binding.filter_map(|key| cache.tasks.get(key));
        let mut reservations = self.reserved_at_start(agent);
        let mut all = Vec::new();
        for task in cache.tasks_on(&agent.name).chain(binding) {
            let mut staying = StayingTask {
                task,
                reserved: ReservedParts::new(),
                unreserved: task.charged_resources().clone(),
                successor: None,
            };
            for left in &mut reservations {
                if let Some(part) = task.reserved.get(&left.reservation) {
                    staying.draw(left, part);
                } else if task.reservation.as_ref() == Some(&left.reservation) {
                    staying.draw(left, task.charged_resources());
                }
            }
            all.push(staying);
        }
        // The oldest have the most to lose.
        all.sort_by_key(|staying| staying.task.started_at);
        for left in &mut reservations {
            let Some(successor) = cache.reservations.get(&left.reservation) else {
                continue;
            };
            for staying in &mut all {
                let whole = staying.task.charged_resources();
                if self.takes_over(successor, staying) && staying.draw(left, whole) {
                    staying.successor = Some(successor);
                }
            }
        }
        all
    }

    fn takes_over(&self, successor: &CachedReservation, staying: &StayingTask<'_>) -> bool {
        let task = staying.task;
        let mut sources = task.reservation.iter().chain(task.reserved.keys());
        let has_lost_one = sources.any(|key| !staying.reserved.contains_key(key));
        // Services and revocable tasks lose little, so they leave it to the work that it was made for.
        let came_early = task.is_backfill()
            && !successor.status.planned.is_empty()
            && task.key.namespace == successor.key.namespace
            && !task.is_revocable()
            && !task.is_movable_service();
        let pool = self.cluster.cache.charged_pool(task);
        (has_lost_one || came_early)
            && successor.starts_at.is_some()
            && !successor.meta.deleting
            && !staying.reserved.contains_key(&successor.key)
            && task.is_active()
            && task.has_process_status
            && !self.ends_in_time(task)
            && pool.is_some_and(|pool| successor.serves(pool, Some(&task.framework)))
            && (task.shape)
                .may_use_reservation(&successor.key, self.cluster.cache.kept_for(successor))
    }

    /// Returns the writes that move tasks into the reservation, which has started.
    pub(super) fn handovers(&self) -> Vec<ReconcileWrite> {
        let names = self.reservation.all_agents();
        let agents = names.filter_map(|name| self.cluster.cache.agents.get(name));
        let tasks = agents.flat_map(|agent| self.staying(agent));
        let own = tasks.filter(|staying| {
            staying
                .successor
                .is_some_and(|to| to.key == self.reservation.key)
        });
        own.map(|staying| staying.write()).collect()
    }

    /// Returns the agents of the pool's reservations that end when this one starts, or start when it ends.
    pub(super) fn adjacent_agents(&self) -> BTreeSet<&'a str> {
        let all = self.cluster.cache.reservations.iter();
        let adjacent = all.filter(|other| {
            other.pool == self.reservation.pool
                && (other.expires_at == Some(self.period.start)
                    || other.starts_at == Some(self.period.end))
        });
        adjacent.flat_map(|other| other.all_agents()).collect()
    }
}
