//! Checks whether an agent will have a reservation's resources free for a period.

use stoa_manifests::kinds::{AgentPhase, PlannedAgent};
use stoa_manifests::resources::Resources;

use super::handover::StayingTask;
use crate::evict::reservable_at_start;
use crate::ledger::{AgentAccount, Booking};
use crate::model::{CachedAgent, CachedReservation, CachedTask, ObjectKey, Period};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileContext;
use crate::reconcile::reservations::agent_fit::{
    ReservationShortfall, check_attributes, check_usable, fits, is_foreign,
};
use crate::reconcile::reservations::obstacle::ReservationObstacle;
use crate::time::UnixMillis;

/// A reservation, and the period for which it is tried.
#[derive(Clone, Copy)]
pub(super) struct BookingFit<'a> {
    pub(super) cluster: &'a ReconcileContext<'a>,
    pub(super) reservation: &'a CachedReservation,
    pub(super) period: Period,
    /// Whether its start is so near that any host of an agent group may be kept for it.
    pub(super) may_grow: bool,
    pub(super) now: UnixMillis,
}

impl<'a> BookingFit<'a> {
    /// Returns the fit for the instant at which the reservation starts, or for the present if it has.
    pub(super) fn at_start(
        cluster: &'a ReconcileContext<'a>,
        reservation: &'a CachedReservation,
        now: UnixMillis,
    ) -> Self {
        Self {
            cluster,
            reservation,
            period: Period::instant(reservation.period().start.max(now)),
            may_grow: false,
            now,
        }
    }

    /// Checks an agent that is not planned yet.
    pub(super) fn check_new(&self, agent: &CachedAgent) -> Result<(), ReservationObstacle> {
        self.check_suitable(agent)?;
        self.check_tasks(agent, &self.check_schedule(agent)?)
    }

    /// Checks the maintenance windows and other reservations of the period. Returns the most that those take.
    pub(super) fn check_schedule(
        &self,
        agent: &CachedAgent,
    ) -> Result<Resources, ReservationObstacle> {
        self.check_maintenance(agent)?;
        let account = self.cluster.ledger.account(&agent.name);
        let mut others = holds_and_bookings(self.cluster.cache, account);
        others.retain(|other| {
            other.reservation != self.reservation.key && other.period.overlaps(self.period)
        });
        let taken = self
            .period
            .peak(others.iter().map(|other| (other.period, &other.resources)));
        let is_short = !self
            .capacity(agent)
            .saturating_sub(&taken)
            .contains(&self.reservation.resources);
        let excludes = |other: &&Booking| is_short || other.exclusive || self.reservation.exclusive;
        if let Some(other) = others.iter().find(excludes) {
            return Err(ReservationObstacle::Booked(
                other.reservation.clone(),
                other.period,
            ));
        }
        Ok(taken)
    }

    /// Checks an agent that is planned. Later reservations and tasks give way to it.
    pub(super) fn check_planned(
        &self,
        agent: &CachedAgent,
        planned: &PlannedAgent,
    ) -> Result<(), ReservationShortfall> {
        use ReservationShortfall::{Permanent, Temporary, Unreachable};
        check_attributes(self.reservation, agent).map_err(Permanent)?;
        self.check_maintenance(agent).map_err(Permanent)?;
        match agent.phase {
            AgentPhase::Ready => check_usable(agent).map_err(Temporary)?,
            AgentPhase::Registering => return Err(Temporary(ReservationObstacle::Starting)),
            AgentPhase::Unreachable => return Err(Unreachable),
        }
        self.check_size(agent).map_err(Permanent)?;
        let staying = self
            .staying(agent)
            .into_iter()
            .filter(|staying| !self.may_evict(staying.task, planned));
        self.check_beside(agent, &Resources::default(), staying)
            .map_err(Permanent)
    }

    /// Checks what does not depend on the period.
    pub(super) fn check_suitable(&self, agent: &CachedAgent) -> Result<(), ReservationObstacle> {
        let is_starting = agent.member.is_some() && agent.phase == AgentPhase::Registering;
        if !is_starting || agent.meta.deleting {
            check_usable(agent)?;
        }
        check_attributes(self.reservation, agent)?;
        self.check_size(agent)?;
        let Some(host) = &agent.member else {
            return Ok(());
        };
        // Its group is about to remove it.
        if !is_starting && !self.cluster.ledger.account(&agent.name).is_open() {
            return Err(ReservationObstacle::NotReady);
        }
        let group = (self.cluster.cache.agent_groups).get(&ObjectKey::new("", &host.group));
        let is_kept =
            group.is_some_and(|group| group.object.spec.min as usize >= self.reservation.count);
        if self.may_grow || is_kept {
            Ok(())
        } else {
            Err(ReservationObstacle::Elastic)
        }
    }

    fn check_size(&self, agent: &CachedAgent) -> Result<(), ReservationObstacle> {
        let wanted = &self.reservation.resources;
        fits(wanted, &self.capacity(agent), ReservationObstacle::TooSmall)
    }

    /// A reservation without an end would meet every window, so only its start counts.
    fn check_maintenance(&self, agent: &CachedAgent) -> Result<(), ReservationObstacle> {
        let period = match self.period.end {
            UnixMillis::NEVER => Period::instant(self.period.start),
            _ => self.period,
        };
        match maintenance_periods(agent).find(|window| window.overlaps(period)) {
            Some(window) => Err(ReservationObstacle::Maintenance(window)),
            None => Ok(()),
        }
    }

    /// Checks that the resources fit beside what is `taken`, and the tasks that may still run.
    pub(super) fn check_tasks(
        &self,
        agent: &CachedAgent,
        taken: &Resources,
    ) -> Result<(), ReservationObstacle> {
        let is_gone = |task: &CachedTask| {
            let gone_at = self.gone_at(task);
            gone_at.is_some_and(|at| at <= self.period.start)
        };
        let staying = self
            .staying(agent)
            .into_iter()
            .filter(|staying| !is_gone(staying.task));
        self.check_beside(agent, taken, staying)
    }

    fn check_beside(
        &self,
        agent: &CachedAgent,
        taken: &Resources,
        staying: impl Iterator<Item = StayingTask<'a>>,
    ) -> Result<(), ReservationObstacle> {
        let cache = self.cluster.cache;
        let reservation = self.reservation;
        let mut left = self.capacity(agent).saturating_sub(taken);
        for StayingTask {
            task, unreserved, ..
        } in staying
        {
            left = left.saturating_sub(&unreserved);
            if !left.contains(&reservation.resources)
                || reservation.exclusive && is_foreign(cache, reservation, task)
            {
                return Err(ReservationObstacle::Running(
                    task.key.clone(),
                    self.gone_at(task),
                ));
            }
        }
        Ok(())
    }

    /// Returns what the agent has, or will have once it has started, besides its volumes.
    pub(super) fn capacity(&self, agent: &CachedAgent) -> Resources {
        if agent.phase == AgentPhase::Registering
            && let Some(host) = &agent.member
        {
            return host.resources.clone();
        }

        let account = self.cluster.ledger.account(&agent.name);
        if account.volumes().next().is_none() {
            account.total().clone()
        } else {
            account.with_only([]).uncharged()
        }
    }

    /// Returns by when the task is gone for certain. An estimate is no certainty, and neither is
    /// `spec.killed`, which its owner can unset.
    pub(super) fn gone_at(&self, task: &CachedTask) -> Option<UnixMillis> {
        let stops_at = if task.meta.deleting
            || task.is_evicting()
            || self.reservation.may_always_evict(task)
        {
            self.now
        } else if task.is_active() && !task.is_service {
            self.cluster.ledger.deadline(task)?
        } else {
            return None;
        };
        Some(stops_at.saturating_add(task.stop_duration()))
    }

    /// Whether the run reaches its time limit by the start.
    pub(super) fn reaches_limit(&self, task: &CachedTask) -> bool {
        task.deadline().is_some_and(|end| end <= self.period.start)
    }

    /// Whether its time limit is still ahead, and ends the task with its grace period by the start.
    pub(super) fn ends_in_time(&self, task: &CachedTask) -> bool {
        let deadline = self.cluster.ledger.deadline(task);
        let deadline = deadline.filter(|deadline| self.now < *deadline && !task.is_service);
        deadline.is_some_and(|deadline| {
            deadline.saturating_add(task.stop_duration()) <= self.period.start
        })
    }

    /// Whether the task is evicted if it is in the way at the start.
    pub(super) fn may_evict(&self, task: &CachedTask, planned: &PlannedAgent) -> bool {
        self.reservation.may_evict(task, planned, self.period.start)
    }
}

/// Returns the start of the first booking that does not fit because the running task is still there.
pub(in crate::reconcile) fn displaced_start(
    cluster: &ReconcileContext<'_>,
    agent: &CachedAgent,
    task: &CachedTask,
    now: UnixMillis,
) -> Option<UnixMillis> {
    let bookings = cluster.ledger.account(&agent.name).bookings().iter();
    let mut booked =
        bookings.filter_map(|booking| cluster.cache.reservations.get(&booking.reservation));
    let displaced = booked.find(|reservation| {
        let fit = BookingFit::at_start(cluster, reservation, now);
        let competes = |staying: &StayingTask<'_>| {
            staying.task.key == task.key && (reservation.exclusive || !staying.unreserved.is_zero())
        };
        let check = || fit.check_tasks(agent, &fit.check_schedule(agent)?);
        !fit.ends_in_time(task) && fit.staying(agent).iter().any(competes) && check().is_err()
    });
    displaced?.starts_at
}

/// Returns the agent's maintenance windows.
pub(super) fn maintenance_periods(agent: &CachedAgent) -> impl Iterator<Item = Period> {
    agent.maintenance.iter().map(|window| Period {
        start: window
            .from
            .as_ref()
            .map_or(UnixMillis::EPOCH, UnixMillis::from),
        end: window
            .until
            .as_ref()
            .map_or(UnixMillis::NEVER, UnixMillis::from),
    })
}

/// Returns what is reserved on an agent now or later. The holds of nominations and static reservations
/// have no end.
pub(super) fn holds_and_bookings(cache: &ObjectCache, account: &AgentAccount) -> Vec<Booking> {
    let holds = account.holds().iter().map(|(key, held)| {
        let reservation = cache.reservations.get(key);
        Booking {
            reservation: key.clone(),
            period: reservation.map_or(Period::ALWAYS, |reservation| reservation.period()),
            resources: held.resources.clone(),
            exclusive: held.exclusive,
        }
    });
    holds.chain(account.bookings().iter().cloned()).collect()
}

/// Returns the booking that has started on the agent and does not fit beside the reservation. That one
/// has been extended or enlarged since the booking was confirmed, or was made from an offer.
pub(in crate::reconcile::reservations) fn displacing_booking<'a>(
    cache: &ObjectCache,
    (agent, account): (&str, &'a AgentAccount),
    reservation: &CachedReservation,
    now: UnixMillis,
) -> Option<&'a Booking> {
    let now = Period::instant(now);
    let mut started = account
        .bookings()
        .iter()
        .filter(|booking| booking.period.overlaps(now));
    let booking = started.find(|_| reservation.starts_at.is_none())?;
    let all = holds_and_bookings(cache, account);
    let all = all
        .iter()
        .filter(|booking| !booking.reservation.namespace.is_empty());
    let taken = now.peak(all.map(|booking| (booking.period, &booking.resources)));
    let capacity = reservable_at_start(cache, (agent, account), booking);
    let is_excess = booking.exclusive || reservation.exclusive || !capacity.contains(&taken);
    (is_excess && reservation.period().overlaps(now)).then_some(booking)
}
