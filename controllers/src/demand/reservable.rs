//! How much a pool may reserve. A reservation is never preempted, so it must not borrow what other
//! pools are guaranteed, even if they lend it.

use std::collections::BTreeMap;

use stoa_manifests::resources::Resources;

use crate::ledger::{Ledger, is_within, self_and_ancestors};
use crate::model::{CachedReservation, Period};
use crate::object_cache::ObjectCache;

/// Returns what the reservation takes of an agent.
#[must_use]
pub(crate) fn reserved_on(
    ledger: &Ledger,
    reservation: &CachedReservation,
    agent: &str,
) -> Resources {
    if reservation.exclusive
        && let Some(account) = ledger.get(agent)
    {
        return account.total().without_ports();
    }
    reservation.resources.without_ports()
}

/// Returns the most that the selected reservations hold together at any time of the period.
#[must_use]
pub(crate) fn reserved_during(
    cache: &ObjectCache,
    ledger: &Ledger,
    period: Period,
    selects: impl Fn(&CachedReservation) -> bool,
) -> Resources {
    let all = cache.reservations.iter();
    let counted = all.filter(|reservation| {
        reservation.parent.is_none()
            && reservation.period().overlaps(period)
            && selects(reservation)
    });
    let totals = counted.map(|reservation| {
        let parts = reservation
            .all_agents()
            .map(|agent| reserved_on(ledger, reservation, agent));
        let total = parts.fold(Resources::default(), |sum, part| sum.saturating_add(&part));
        (reservation.period(), total)
    });
    let totals: Vec<(Period, Resources)> = totals.collect();
    period.peak(totals.iter().map(|(period, total)| (*period, total)))
}

/// What some reservations keep from other work: on each agent, the most that they hold at any time.
/// Those on different agents add up even if they do not overlap, because a long task must avoid them all.
#[derive(Debug, Default)]
pub(crate) struct ReservedPeaks<'a> {
    by_agent: BTreeMap<&'a str, Vec<(&'a CachedReservation, Resources)>>,
}

impl<'a> ReservedPeaks<'a> {
    pub(crate) fn new(
        cache: &'a ObjectCache,
        ledger: &Ledger,
        selects: impl Fn(&CachedReservation) -> bool,
    ) -> Self {
        let mut peaks = Self::default();
        let all = cache.reservations.iter().map(|reservation| &**reservation);
        for reservation in
            all.filter(|reservation| reservation.parent.is_none() && selects(reservation))
        {
            for agent in reservation.all_agents() {
                let parts = peaks.by_agent.entry(agent).or_default();
                parts.push((reservation, reserved_on(ledger, reservation, agent)));
            }
        }
        peaks
    }

    pub(crate) fn total(&self) -> Resources {
        let peaks = self.by_agent.keys().map(|agent| self.peak_on(agent));
        peaks.fold(Resources::default(), |sum, peak| sum.saturating_add(&peak))
    }

    /// Returns by how much the total grows if the reservation has the agent for this period.
    pub(crate) fn growth(
        &self,
        ledger: &Ledger,
        (reservation, period): (&CachedReservation, Period),
        agent: &str,
    ) -> Resources {
        let all = self.by_agent.get(agent).into_iter().flatten();
        let others = all.filter(|(other, _)| other.key != reservation.key);
        let beside = period.peak(others.map(|(other, amount)| (other.period(), amount)));
        let peak = beside.saturating_add(&reserved_on(ledger, reservation, agent));
        peak.saturating_sub(&self.peak_on(agent))
    }

    fn peak_on(&self, agent: &str) -> Resources {
        let all = self.by_agent.get(agent).into_iter().flatten();
        Period::ALWAYS.peak(all.map(|(reservation, amount)| (reservation.period(), amount)))
    }
}

/// Admits agents for one reservation, one at a time, while the unreserved rest of the cluster covers the
/// guarantees of other pools.
pub(crate) struct GuaranteeHeadroom<'a> {
    ledger: &'a Ledger,
    claim: (&'a CachedReservation, Period),
    /// The sum of those guarantees.
    owed: Resources,
    /// The reservations outside those pools.
    peaks: ReservedPeaks<'a>,
    spare: Resources,
}

impl<'a> GuaranteeHeadroom<'a> {
    /// Starts with the agents that the reservation has.
    pub(crate) fn new(
        cache: &'a ObjectCache,
        ledger: &'a Ledger,
        reservation: &'a CachedReservation,
        period: Period,
    ) -> Self {
        Self::counting(cache, ledger, reservation, period, |_| true)
    }

    /// Starts with the agents of the selected reservations.
    pub(crate) fn counting(
        cache: &'a ObjectCache,
        ledger: &'a Ledger,
        reservation: &'a CachedReservation,
        period: Period,
        selects: impl Fn(&CachedReservation) -> bool,
    ) -> Self {
        let is_guaranteed = |level: &str| {
            let pool = cache.pools.get(level);
            !is_within(&reservation.pool, level)
                && pool.is_some_and(|pool| !pool.guarantees.is_zero())
        };
        // The guarantee of a pool includes those of its descendants.
        let others = cache.pools.iter().filter(|other| {
            self_and_ancestors(&other.name)
                .filter(|level| is_guaranteed(level))
                .eq([&*other.name])
        });
        let mut owed = Resources::default();
        let mut spare = ledger.total().without_ports();
        for other in others {
            let is_inside =
                |reservation: &CachedReservation| is_within(&reservation.pool, &other.name);
            let reserved = reserved_during(cache, ledger, period, is_inside);
            owed = owed.saturating_add(&other.guarantees);
            spare = spare.saturating_sub(&Resources::max(&other.guarantees, &reserved));
        }
        let is_outside = |reservation: &CachedReservation| {
            selects(reservation) && !self_and_ancestors(&reservation.pool).any(is_guaranteed)
        };
        let peaks = if owed.is_zero() {
            ReservedPeaks::default()
        } else {
            ReservedPeaks::new(cache, ledger, is_outside)
        };
        Self {
            ledger,
            claim: (reservation, period),
            owed,
            spare: spare.saturating_sub(&peaks.total()),
            peaks,
        }
    }

    /// Counts the agent, unless a guarantee needs it. Returns whether it was counted.
    pub(crate) fn admit(&mut self, agent: &str) -> bool {
        let more = self.peaks.growth(self.ledger, self.claim, agent);
        let fits = more
            .scalars()
            .all(|(name, amount)| self.owed.get(name).is_zero() || amount <= self.spare.get(name));
        if fits {
            self.spare = self.spare.saturating_sub(&more);
        }
        fits
    }
}
