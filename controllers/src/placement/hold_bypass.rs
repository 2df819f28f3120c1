//! `HoldBypass`: which of the capacity that is kept free a request may take.

use manifests::resources::Resources;

use crate::ledger::{AgentAccount, SoftHold, SoftHoldOwner, is_within};
use crate::model::ObjectKey;

/// The soft holds that do not apply to a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldBypass {
    /// Whether it may take what is kept free for other pools' guarantees.
    pub guarantees: bool,
    /// Whether it may take what a new agent keeps free for its daemons.
    pub daemons: bool,
    /// The frameworks whose starved tasks it goes before.
    pub starved: Vec<ObjectKey>,
    /// When it would end if it started now, if that is known.
    pub ends_ms: Option<u64>,
    /// When it would be gone for a reservation that starts, if that is known.
    pub leaves_ms: Option<u64>,
    /// When it would be gone if it were evicted at once.
    pub stops_ms: Option<u64>,
}

impl HoldBypass {
    /// Respects every hold.
    pub(crate) const NONE: &Self = &Self {
        guarantees: false,
        daemons: false,
        starved: Vec::new(),
        ends_ms: None,
        leaves_ms: None,
        stops_ms: None,
    };

    /// Whether the hold applies to a request of this pool.
    #[must_use]
    pub(crate) fn respects(&self, hold: &SoftHold, pool: &str) -> bool {
        match &hold.owner {
            SoftHoldOwner::Guarantee(owner) => !self.guarantees && !is_within(pool, owner),
            SoftHoldOwner::Daemons => !self.daemons,
            SoftHoldOwner::Starved(framework) => self.waits_for(framework, hold.backfill_until_ms),
        }
    }

    /// Whether the request must leave capacity for the framework's starved task, which is expected
    /// to start at `start_ms`.
    #[must_use]
    pub(crate) fn waits_for(&self, framework: &ObjectKey, start_ms: Option<u64>) -> bool {
        let backfills = self
            .ends_ms
            .zip(start_ms)
            .is_some_and(|(ends, start)| ends <= start);
        !backfills && !self.starved.contains(framework)
    }

    /// Returns the part of `free` that the account's soft holds and bookings leave for a request of
    /// this pool.
    #[must_use]
    pub(crate) fn leave(&self, account: &AgentAccount, pool: &str, free: &Resources) -> Resources {
        let left = self.leave_soft_holds(account, pool, free);
        match account.bookings() {
            [] => left,
            [..] => left.saturating_sub(&account.booked(self.leaves_ms)),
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
