//! Which tasks are evicted for the start of a reservation, and what the others leave.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::PlannedAgent;
use stoa_manifests::resources::Resources;

use super::restarts_elsewhere;
use crate::ledger::{AgentAccount, Booking};
use crate::model::{CachedReservation, CachedTask, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::select::is_critical_daemon;
use crate::time::UnixMillis;

/// A task that started this shortly before its agent was planned counts as a later one. The clocks of
/// the servers and the agent differ, and an offer may have been accepted meanwhile.
const SKEW: Span = Span::from_secs(10);

impl CachedReservation {
    /// Whether it may evict the task even if that ran before the agent was planned.
    pub(crate) fn may_always_evict(&self, task: &CachedTask) -> bool {
        task.is_revocable() || self.drain && restarts_elsewhere(task)
    }

    /// Whether the task is evicted if it is in the way at `start`: it started after the agent was
    /// planned, or was counted on to be gone.
    pub(crate) fn may_evict(
        &self,
        task: &CachedTask,
        planned: &PlannedAgent,
        start: UnixMillis,
    ) -> bool {
        let planned_at = UnixMillis::from_timestamp(planned.since.0);
        let is_later = planned_at <= task.started_at.saturating_add(SKEW);
        !is_critical_daemon(&task.shape)
            && (is_later
                || !task.is_active()
                || task.is_stopping()
                || task.deadline().is_some_and(|deadline| deadline <= start)
                || self.may_always_evict(task))
    }
}

/// Returns what all reservations together can have on the agent at the booking's start. Beyond that,
/// those without a start lose the agent.
pub(crate) fn reservable_at_start(
    cache: &ObjectCache,
    (agent, account): (&str, &AgentAccount),
    booking: &Booking,
) -> Resources {
    let reservation = cache.reservations.get(&booking.reservation);
    let planned = reservation.and_then(|reservation| {
        reservation
            .status
            .planned
            .iter()
            .find(|planned| planned.name == agent)
    });
    let Some((reservation, planned)) = reservation.zip(planned) else {
        return account.total().clone();
    };
    let staying = cache.tasks_on(agent).filter(|task| {
        task.reservation.is_none()
            && task.reserved.is_empty()
            && !reservation.may_evict(task, planned, booking.period.start)
    });
    let used = sum_scalars(staying.map(|task| task.charged_resources()));
    account.total().saturating_sub(&used)
}
