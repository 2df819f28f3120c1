//! A unit within a guarantee takes the capacity that is being freed for a borrower, if it finds no other.
//! Otherwise it would wait for that borrower to start, and then for a second grace period.

use super::nomination::Nomination;
use super::{PreemptionContext, PreemptionPass, Preemptor, ReadyNomination, SearchResult};
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{CachedFramework, ObjectKey, sum_scalars};
use crate::queue::SchedulingUnit;

impl Preemptor {
    /// Searches for victims. Drops the nominations of borrowers that are in the way of a guarantee.
    pub(super) fn search_or_overtake<'a>(
        &mut self,
        context: &mut PreemptionContext<'a>,
        pass: &mut PreemptionPass,
        framework: &'a CachedFramework,
        unit: &SchedulingUnit,
    ) -> SearchResult {
        let first = self.search(context, pass, framework, unit, |search| search.run());
        let may_overtake = matches!(first, SearchResult::Failed(_))
            && !unit.is_placeholder()
            && is_guaranteed(context, &framework.pool, unit);
        if !may_overtake {
            return first;
        }
        let released = self.release_borrowers(context, &framework.pool);
        if released.is_empty() {
            return first;
        }
        let second = self.search(context, pass, framework, unit, |search| search.run());
        let plan = match second {
            SearchResult::Plan(plan) => Some(plan),
            SearchResult::FitsSoon | SearchResult::Failed(_) => None,
        };
        for hold in released {
            let nomination = &self.nominations[&hold];
            let mut agents = plan.iter().flat_map(|plan| plan.needed.keys());
            if agents.any(|agent| nomination.is_on(agent)) {
                self.nominations.remove(&hold);
            } else {
                nomination.add_holds(&hold, context.ledger, context.shares);
            }
        }
        plan.map_or(first, SearchResult::Plan)
    }

    /// Releases what is held for the units of other pools that fit within no guarantee. Returns those holds.
    fn release_borrowers(
        &self,
        context: &mut PreemptionContext<'_>,
        own_pool: &str,
    ) -> Vec<ObjectKey> {
        let mut released = Vec::new();
        for (hold, nomination) in &self.nominations {
            let ReadyNomination { pool, unit, .. } = &nomination.target;
            if **pool == *own_pool || unit.is_critical() || nomination.target.only_offers {
                continue;
            }
            // Its own nomination must not count against its guarantee.
            nomination.release(hold, context.ledger, context.shares);
            if is_guaranteed(context, pool, unit) || replaces_guaranteed(context, nomination) {
                nomination.add_holds(hold, context.ledger, context.shares)
            } else {
                released.push(hold.clone())
            }
        }
        released
    }
}

fn is_guaranteed(context: &PreemptionContext<'_>, pool: &str, unit: &SchedulingUnit) -> bool {
    !context
        .shares
        .covering_pools(pool, &unit.total())
        .is_empty()
}

/// Whether the unit fits within a guarantee once its victims there have stopped. That pool would reclaim
/// the capacity, and then preempt for the unit again, without end.
fn replaces_guaranteed(context: &PreemptionContext<'_>, nomination: &Nomination) -> bool {
    let cache = context.cache;
    let total = nomination.target.unit.total();
    self_and_ancestors(&nomination.target.pool).any(|level| {
        let victims = nomination.victims().filter_map(|key| cache.tasks.get(key));
        let own = victims.filter(|task| {
            let pool = cache.charged_pool(task);
            task.is_active() && pool.is_some_and(|pool| is_within(pool, level))
        });
        let freed = sum_scalars(own.map(|task| task.charged_resources()));
        context.shares.fits_guarantee_after(level, &total, &freed)
    })
}
