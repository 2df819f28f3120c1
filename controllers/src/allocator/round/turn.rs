//! Chooses the framework that a round serves next.
//!
//! That is normally the first in DRF order. A framework with less past usage may *overtake* another, by up
//! to the size of the other's next unit. If that unit fits nowhere, it may be larger than the cluster, and
//! its framework would be overtaken without bound. So such a unit is found and blocked first.

use super::AllocationRound;
use super::binding::{BindContext, BindFailure};
use crate::model::{ObjectKey, ObjectName};

impl AllocationRound<'_> {
    /// Returns a framework and its pool. An overtaken framework whose unit does not fit goes first,
    /// so that the unit is blocked, and the framework competes with its next one.
    pub(super) fn next_framework(
        &mut self,
        is_placing: impl Fn(&ObjectKey, &ObjectName) -> bool,
    ) -> Option<(ObjectKey, ObjectName)> {
        let next = self.allocator.accounts.shares.next()?;
        let mut overtaken = self
            .allocator
            .accounts
            .shares
            .overtaken_by(&next)
            .into_iter();
        let unfit = overtaken.find(|(key, pool)| is_placing(key, pool) && self.is_unfit(key, pool));
        Some(unfit.unwrap_or(next))
    }

    /// Whether the framework's next unit fits nowhere. A class is checked once in a round.
    fn is_unfit(&mut self, key: &ObjectKey, pool: &ObjectName) -> bool {
        let Some((framework, unit)) = self.cache.queued_framework(key).zip(self.next_unit_of(key))
        else {
            return false;
        };
        if !self.overtaken.insert((key.clone(), unit.class.clone())) {
            return false;
        }

        // Place the unit and undo that. Soft holds are ignored: the question is whether the
        // capacity exists, not whose turn it is.
        let mut fits = false;
        let dry_run = |round: &mut Self, context: &mut BindContext<'_>| {
            let starvation = round.allocator.holds.starvation();
            context.bypass = starvation.full_bypass(&unit, context.run_time, round.now);
            context.bypass.guarantees = true;
            round.place_gang(context)?;
            round.roll_back(context);
            fits = true;
            // Report a failure, so that `place_in_pool` binds nothing.
            Err(BindFailure::Capacity)
        };
        let among = self.agents_to_retry(key, &unit);
        _ = self.place_in_pool(framework, pool, &unit, among.as_ref(), dry_run);
        !fits
    }
}
