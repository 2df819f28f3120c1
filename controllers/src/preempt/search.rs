//! Runs the victim search for one unit: in each pool that may be charged, and for a guess in several sizes.

use std::collections::BTreeMap;

use super::idle_offers::idle_guesses;
use super::offer_victims::{SearchResult, UnitSearch};
use super::victim_search::Leaving;
use super::{NoVictims, PreemptionContext, PreemptionPass, Preemptor};
use crate::count_limits::blocking_quota;
use crate::ledger::is_within;
use crate::model::{CachedFramework, ObjectKey};
use crate::queue::{SchedulingQueue, SchedulingUnit};

/// Maximum number of sizes that are tried for a placeholder whose size is a guess.
const GUESSES_MAX: usize = 6;

impl Preemptor {
    /// Searches for the unit, and for a guess also for smaller ones. Returns the result, and its unit.
    pub(super) fn search_sizes<'a>(
        &mut self,
        context: &mut PreemptionContext<'a>,
        pass: &mut PreemptionPass,
        framework: &'a CachedFramework,
        whole: SchedulingUnit,
    ) -> (SearchResult, SchedulingUnit) {
        let idle = idle_guesses(context, framework, &whole);
        let mut last = (SearchResult::Failed(NoVictims::NotEnough), whole.clone());
        // If too little may be evicted for a guess, a smaller offer may still be of use.
        for unit in
            std::iter::successors(Some(whole), SchedulingUnit::smaller_guess).take(GUESSES_MAX)
        {
            last = (
                self.search_or_overtake(context, pass, framework, &unit),
                unit,
            );
            if !matches!(last.0, SearchResult::Failed(NoVictims::NotEnough)) {
                break;
            }
        }
        if matches!(last.0, SearchResult::Plan(_)) {
            return last;
        }

        for unit in idle.into_iter().take(GUESSES_MAX) {
            let found = self.search(context, pass, framework, &unit, |search| {
                let plan = search.rescind();
                plan.map_or(
                    SearchResult::Failed(NoVictims::NotEnabled),
                    SearchResult::Plan,
                )
            });
            if matches!(found, SearchResult::Plan(_)) {
                return (found, unit);
            }
        }
        last
    }

    /// Searches for victims in each pool that may be charged for the unit, until it finds some.
    pub(super) fn search<'a>(
        &self,
        context: &mut PreemptionContext<'a>,
        pass: &mut PreemptionPass,
        framework: &'a CachedFramework,
        unit: &SchedulingUnit,
        run: impl Fn(&mut UnitSearch<'_, 'a>) -> SearchResult,
    ) -> SearchResult {
        let cache = context.cache;
        if blocking_quota(cache, &unit.tasks).is_some() {
            return SearchResult::Failed(NoVictims::NotEnabled);
        }
        let total = context.ledger.total();
        let pools = SchedulingQueue::candidate_pools(cache, context.shares, total, framework, unit);
        let mut leaving = Leaving {
            victims: self.victims().collect(),
            holds: BTreeMap::new(),
        };
        for (key, hold) in &self.successors {
            leaving.holds.entry(&hold.agent).or_default().push(key);
        }
        let mut failure = NoVictims::NotEnabled;
        for pool in pools.iter().filter_map(|pool| cache.pools.get(pool)) {
            let count = unit.running_count();
            let more = |level: &str| count + self.starting_in(context, &framework.key, level);
            if count > 0
                && context
                    .shares
                    .exceeded_cap_after(&pool.name, more)
                    .is_some()
            {
                continue;
            }
            let mut search = UnitSearch {
                context,
                budgets: &mut pass.budgets,
                leaving: &leaving,
                framework,
                pool,
                unit,
                has_searched: false,
            };
            let found = run(&mut search);
            pass.searches += usize::from(search.has_searched);
            match found {
                SearchResult::Failed(NoVictims::NotEnabled) => {}
                SearchResult::Failed(reason) => failure = reason,
                SearchResult::Plan(_) | SearchResult::FitsSoon => return found,
            }
        }
        SearchResult::Failed(failure)
    }

    /// Returns how many tasks are about to start in the pool, because others were evicted for them. They count
    /// against its cap. For an external framework, an offer stands for them once the victims are gone.
    fn starting_in(
        &self,
        context: &PreemptionContext<'_>,
        framework: &ObjectKey,
        pool: &str,
    ) -> usize {
        let targets = self
            .nominations
            .values()
            .map(|nomination| &nomination.target);
        let nominated = targets
            .filter(|target| !target.only_offers && is_within(&target.pool, pool))
            .map(|target| target.unit.running_count());
        let offered = context
            .offers
            .for_framework(framework)
            .filter(|offer| offer.was_freed && offer.may_be_accepted())
            .filter(|offer| is_within(&offer.pool, pool))
            .map(|offer| offer.fitting.len());
        nominated.chain(offered).sum()
    }
}
