//! `HoldBypass`: which of the capacity that is kept free a request may take.

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use crate::ledger::{AgentAccount, SoftHold, SoftHoldOwner, StarvedId, is_within};
use crate::time::UnixMillis;

/// The soft holds that do not apply to a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldBypass {
    /// Whether it may take what is kept free for other pools' guarantees.
    pub guarantees: bool,
    /// Whether it may take what a new agent keeps free for its daemons.
    pub daemons: bool,
    /// The starved units that it goes before.
    pub starved: Vec<StarvedId>,
    /// When it would end if it started now, if that is known.
    pub ends_at: Option<UnixMillis>,
    /// How long it could delay a starved unit whose start is unknown. Zero if it can be evicted for one.
    pub delays_by: Option<Span>,
    /// For a job that can be evicted: from when that has let it run for long enough.
    pub evictable_at: Option<UnixMillis>,
    /// When it would be gone for a reservation that starts, if that is known.
    pub leaves_at: Option<UnixMillis>,
    /// When it would be gone if it were evicted at once.
    pub stops_at: Option<UnixMillis>,
}

impl HoldBypass {
    /// Respects every hold.
    pub(crate) const NONE: &Self = &Self {
        guarantees: false,
        daemons: false,
        starved: Vec::new(),
        ends_at: None,
        delays_by: None,
        evictable_at: None,
        leaves_at: None,
        stops_at: None,
    };

    /// Whether the hold applies to a request of this pool.
    #[must_use]
    pub(crate) fn respects(&self, hold: &SoftHold, pool: &str) -> bool {
        match &hold.owner {
            SoftHoldOwner::Guarantee(owner) => !self.guarantees && !is_within(pool, owner),
            SoftHoldOwner::Daemons => !self.daemons,
            SoftHoldOwner::Starved(id) => {
                self.waits_for(id, hold.backfill_until, hold.backfill_duration)
            }
        }
    }

    /// Whether the request must leave capacity for a starved unit. The times are those of its [`SoftHold`].
    #[must_use]
    pub(crate) fn waits_for(
        &self,
        id: &StarvedId,
        start: Option<UnixMillis>,
        run_duration: Span,
    ) -> bool {
        let backfills = match start {
            Some(start) => {
                let evicted_at = self.delays_by.and(self.evictable_at);
                self.ends_at
                    .into_iter()
                    .chain(evicted_at)
                    .any(|end| end <= start)
            }
            // The capacity could stay idle for ever. What enters it has a known end, so the start
            // becomes known once the tasks without one are gone.
            None => self.delays_by.is_some_and(|delay| delay <= run_duration),
        };
        !backfills && !self.starved.contains(id)
    }

    /// Returns until when a request that backfills such a hold may stay.
    #[must_use]
    pub(crate) fn may_stay_until(
        &self,
        start: Option<UnixMillis>,
        run_duration: Span,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let unknown = self.delays_by.map(|delay| {
            if delay == Span::ZERO {
                now
            } else {
                now + run_duration
            }
        });
        start.or(unknown)
    }

    /// Returns the part of `free` that the account's soft holds and bookings leave for a request of
    /// this pool.
    #[must_use]
    pub(crate) fn leave(&self, account: &AgentAccount, pool: &str, free: &Resources) -> Resources {
        let left = self.leave_soft_holds(account, pool, free);
        match account.bookings() {
            [] => left,
            [..] => {
                left.saturating_sub(&account.booked(account.leaves_with_nominees(self.leaves_at)))
            }
        }
    }

    /// Like [`Self::leave`], without the bookings.
    #[must_use]
    pub(crate) fn leave_soft_holds(
        &self,
        account: &AgentAccount,
        pool: &str,
        free: &Resources,
    ) -> Resources {
        let holds = account
            .soft_holds()
            .iter()
            .filter(|hold| self.respects(hold, pool));
        holds.fold(free.clone(), |left, hold| {
            left.saturating_sub(&hold.resources)
        })
    }
}
