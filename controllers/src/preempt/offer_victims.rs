//! Unused offers as victims. Rescinding an offer costs no task its run, so it is tried first.
//!
//! | an offer is rescinded for a unit | if |
//! |---|---|
//! | of a framework that is served later | the unit is within a guarantee; or it is not an external framework's, and no earlier one waits for a decliner's offer |
//! | of any other framework | the unit would otherwise evict a task; or the offer is unused, and the unit's size is known or capacity is held for it |
//! | of a framework that is not deciding (`demand/for_preemption.rs`) | the unit's framework has had no offer since it asked |
//! | of the unit's own framework | no pending task counts on it; for a placeholder, if it is too small, and is unused or capacity is held for the unit. It is merged into a larger one |
//!
//! An offer to a framework that waited may be protected: it counts as a task that is about to
//! start, and the unit waits for the response. Only a guarantee or a critical Pod overrides that.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use stoa_manifests::kinds::Scheduler;
use stoa_manifests::resources::Resources;

use super::PreemptionContext;
use super::idle_offers::idle_offers;
use super::victim_policy::{VictimPolicy, is_within_guarantee};
use super::victim_search::{Leaving, NoVictims, PreemptionPlan, VictimSearch};
use crate::budgets::DisruptionBudgets;
use crate::fairness::{Contender, Precedence, Shares};
use crate::ledger::is_within;
use crate::model::{CachedFramework, CachedPool, ObjectKey, ObjectName};
use crate::object_cache::VictimRank;
use crate::placement::{ColocatedRequest, HoldBypass, check_suitability};
use crate::queue::SchedulingUnit;
use crate::tracked_offers::{OfferState, TrackedOffer};

/// Maximum number of offers that one search considers for each task of the unit, and in total.
const OFFERS_PER_TASK: usize = 16;
pub(super) const OFFERS_MAX: usize = 256;

/// Number of other frameworks' offers that are examined for an external framework.
pub(super) const OLDEST_MAX: usize = 32;

/// Maximum number of offers of which a plan is checked to need each.
const SPARED_MAX: usize = 16;

/// The result of a search for one unit.
#[derive(Debug)]
pub(super) enum SearchResult {
    /// The unit fits after this plan.
    Plan(PreemptionPlan),
    /// The unit fits already, or may once terminating tasks are gone and offers have ended.
    FitsSoon,
    /// No eligible set of victims makes the unit fit.
    Failed(NoVictims),
}

/// Whether an offer may be rescinded for a unit. The cheapest come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OfferCost {
    Free,
    /// Only in place of an eviction.
    BelowEviction,
    Protected,
}

type OfferVictim<'a> = (OfferCost, &'a TrackedOffer);

/// A search for offers and tasks that make one unit fit in one pool.
#[derive(Debug)]
pub(super) struct UnitSearch<'s, 'a> {
    pub(super) context: &'s mut PreemptionContext<'a>,
    /// Computed by the first search that may evict.
    pub(super) budgets: &'s mut Option<DisruptionBudgets>,
    /// The victims of other nominations, and the holds that end soon.
    pub(super) leaving: &'s Leaving<'s>,
    pub(super) framework: &'a CachedFramework,
    pub(super) pool: &'a CachedPool,
    pub(super) unit: &'s SchedulingUnit,
    /// Whether a search was run, and not just ruled out.
    pub(super) has_searched: bool,
}

impl<'a> UnitSearch<'_, 'a> {
    /// Looks for offers alone that make the unit fit.
    pub(super) fn rescind(&mut self) -> Option<PreemptionPlan> {
        let offers = self.free_offers();
        if offers.is_empty() {
            return None;
        }
        let plan = self.attempt(&offers, false).ok()?;
        Some(self.spare_offers(offers, plan, false).0).filter(|plan| !plan.offers.is_empty())
    }

    /// Looks for offers, and else for offers and tasks, that make the unit fit.
    pub(super) fn run(&mut self) -> SearchResult {
        if let Some(plan) = self.rescind() {
            return SearchResult::Plan(plan);
        }
        let cache = self.context.cache;
        let may_evict = self.unit.tasks.iter().all(|task| !task.never_preempts)
            && (super::may_preempt(cache, &self.pool.name)
                || cache.has_revocable()
                || self.unit.is_critical());
        if !may_evict && !self.context.may_evict_overruns(self.unit) {
            return SearchResult::Failed(NoVictims::NotEnabled);
        }
        // Other frameworks' offers are examined only if there are tasks to evict. Its own may keep the
        // unit from fitting within a guarantee.
        let mut all = self
            .costed(
                self.context
                    .offers
                    .for_framework(&self.framework.key)
                    .take(OFFERS_PER_TASK),
                |_| true,
            )
            .collect::<Vec<_>>();
        let mut found = self.attempt(&all, true);
        let has_victims = found.as_ref().map_or_else(
            |reason| !matches!(reason, NoVictims::NotEnabled | NoVictims::NoneEligible),
            |plan| !plan.victims.is_empty(),
        );
        if has_victims && !self.context.offers.is_empty() {
            all = self.all_offers();
            found = self.attempt(&all, true);
        }
        let (plan, cost) = match found {
            Ok(plan) => self.spare_offers(all.clone(), plan, true),
            Err(reason) => return SearchResult::Failed(reason),
        };
        if plan.victims.is_empty() && cost > OfferCost::Free {
            // Those offers may be taken only by a unit that could evict a task instead.
            let free: Vec<OfferVictim<'a>> = all
                .into_iter()
                .filter(|(cost, _)| *cost == OfferCost::Free)
                .collect();
            if let Err(reason) = self.attempt(&free, true) {
                return SearchResult::Failed(reason);
            }
        }
        // Capacity that frees up anyway goes by the DRF order, unless it is owed to the unit.
        // Victims that no nomination has are those of an earlier leader, and were evicted for a unit like this.
        let has_earlier_victims = plan
            .awaited
            .iter()
            .any(|task| task.is_being_preempted() && !self.leaving.victims.contains(&task.key));
        let is_needless = plan.victims.is_empty()
            && plan.offers.is_empty()
            && !plan.is_owed
            && !has_earlier_victims;
        let awaits_successor = plan
            .agents
            .values()
            .any(|agent| self.leaving.holds.contains_key(agent));
        if is_needless || awaits_successor || cost == OfferCost::Protected {
            return SearchResult::FitsSoon;
        }
        SearchResult::Plan(plan)
    }

    /// Searches as if these offers did not exist.
    fn attempt(
        &mut self,
        offers: &[OfferVictim<'a>],
        may_evict: bool,
    ) -> Result<PreemptionPlan, NoVictims> {
        if offers.is_empty() && !may_evict {
            return Err(NoVictims::NotEnabled);
        }
        let is_holder = self.context.may_evict_overruns(self.unit);
        let context = &mut *self.context;
        offers
            .iter()
            .for_each(|(_, offer)| context.shares.sub(&offer.target, &offer.charged));
        let policy = VictimPolicy::new(
            context.cache,
            context.shares,
            self.pool,
            (self.unit, is_holder),
            context.now,
        );
        let found = if may_evict && !policy.has_victims() {
            Err(NoVictims::NotEnabled)
        } else {
            self.has_searched = true;
            let budgets = may_evict.then(|| {
                &*self
                    .budgets
                    .get_or_insert_with(|| DisruptionBudgets::from_cache(context.cache))
            });
            let offers = offers.iter().map(|(_, offer)| *offer).collect();
            VictimSearch::new(context, budgets, &policy, self.unit, self.leaving, offers).run()
        };
        offers
            .iter()
            .for_each(|(_, offer)| context.shares.add(&offer.target, &offer.charged));
        found
    }

    /// Returns a plan with the same victims and as few of the offers as possible, and the cost of
    /// the most expensive.
    fn spare_offers(
        &mut self,
        mut offers: Vec<OfferVictim<'a>>,
        mut plan: PreemptionPlan,
        may_evict: bool,
    ) -> (PreemptionPlan, OfferCost) {
        let agents: BTreeSet<ObjectName> = plan.agents.values().cloned().collect();
        offers.sort_by_key(|(cost, offer)| (!agents.contains(&offer.target.agent), *cost));
        let mut suffices = |offers: &[OfferVictim<'a>]| {
            let smaller = self.attempt(offers, may_evict).ok();
            smaller
                .filter(|smaller| smaller.victim_keys().eq(plan.victim_keys()))
                .map(|smaller| plan = smaller)
                .is_some()
        };
        // Offers on other agents matter only for limits and guarantees.
        let here = offers.partition_point(|(_, offer)| agents.contains(&offer.target.agent));
        let mut more = 0;
        while here + more < offers.len() && !suffices(&offers[..here + more]) {
            more = more * 2 + 1;
        }
        offers.truncate(here + more);
        for at in (0..offers.len()).rev().take(SPARED_MAX) {
            let offer = offers.remove(at);
            if !suffices(&offers) {
                offers.insert(at, offer);
            }
        }
        let cost = offers.iter().map(|(cost, _)| *cost).max();
        (plan, cost.unwrap_or(OfferCost::Free))
    }

    /// Returns the open offers that cost nothing, and that may be all that is in the unit's way.
    fn free_offers(&self) -> Vec<OfferVictim<'a>> {
        let offers = self.context.offers;
        let is_in_way = self.is_in_way(true);
        let is_open = |offer: &TrackedOffer| offer.phase == OfferState::Open && is_in_way(offer);
        let is_free = |(cost, _): &OfferVictim<'a>| *cost == OfferCost::Free;
        let count = OFFERS_MAX.min(OFFERS_PER_TASK * self.unit.tasks.len());
        // A task may need all the small offers of an agent.
        let with_neighbours = |first: Vec<OfferVictim<'a>>| {
            let agents = BTreeSet::from_iter(first.iter().map(|(_, offer)| &offer.target.agent));
            let all = agents.into_iter().flat_map(|agent| offers.on_agent(agent));
            self.costed(all, is_open).filter(is_free).collect()
        };
        if !self.is_external() {
            let free = self.costed(offers.iter(), is_open).filter(is_free);
            return with_neighbours(free.take(count).collect());
        }
        // Thousands of frameworks may wait, so each examines only its own offers and the oldest.
        let own = offers.for_framework(&self.framework.key);
        let own = own.take(if self.is_guess() {
            OFFERS_PER_TASK
        } else {
            usize::MAX
        });
        let others = offers
            .by_expiry()
            .filter(|offer| offer.target.framework != self.framework.key);
        let is_guaranteed = self.is_guaranteed();
        let takes_others = is_guaranteed || self.is_starved() || !self.is_guess();
        let some = own
            .chain(others.take(if takes_others { OLDEST_MAX } else { 0 }))
            .filter(|offer| {
                is_guaranteed
                    || self.is_unused(offer)
                    || offer.target.framework == self.framework.key
            });
        let some = some.chain(idle_offers(self.context, self.framework));
        let free = self.costed(some, is_open).filter(is_free);
        with_neighbours(free.take(count).collect())
    }

    /// Returns the offers that may be in the unit's way. If there are too many, those that suffice
    /// without an eviction come first.
    fn all_offers(&self) -> Vec<OfferVictim<'a>> {
        let mut seen = BTreeSet::new();
        let [enough, others] = [true, false]
            .map(|alone| self.costed(self.context.offers.iter(), self.is_in_way(alone)));
        enough
            .chain(others)
            .filter(|(_, offer)| seen.insert(&offer.key))
            .take(OFFERS_MAX)
            .collect()
    }

    /// Returns the selected offers that are to be had, with their costs.
    fn costed(
        &self,
        offers: impl Iterator<Item = &'a TrackedOffer>,
        selects: impl Fn(&TrackedOffer) -> bool,
    ) -> impl Iterator<Item = OfferVictim<'a>> {
        let PreemptionContext { shares, queue, .. } = &*self.context;
        let unit = LazyCell::new(|| {
            let own = queue.contender(shares, &self.framework.key, &self.pool.name, self.unit);
            (own, self.unit.total(), self.is_guaranteed())
        });
        let charged = offers.filter(move |offer| {
            offer.is_current_term && !offer.charged.is_zero() && selects(offer)
        });
        charged.filter_map(move |offer| Some((self.cost(offer, &unit.0, &unit.1, unit.2)?, offer)))
    }

    /// Returns whether an offer counts against a limit or guarantee that blocks the unit, or is of
    /// a suitable agent. With `alone`, that agent must have enough that is free or offered.
    fn is_in_way(&self, alone: bool) -> impl Fn(&TrackedOffer) -> bool {
        let PreemptionContext {
            cache,
            shares,
            ledger,
            offers,
            ..
        } = &*self.context;
        let unit = LazyCell::new(|| {
            let mut members = self.unit.members(ledger.total()).unwrap_or_default();
            members.dedup_by(|a, b| a.is_like(b));
            (
                members,
                shares.limit_excess(&self.pool.name, &self.unit.total()),
            )
        });
        move |offer| {
            let (members, limits) = &*unit;
            let name = &offer.target.agent;
            let account = ledger.account(name);
            let has_enough = |member: &ColocatedRequest<'_>| {
                member.resources.scalars().all(|(resource, wanted)| {
                    let offered: u128 = offers
                        .on_agent(name)
                        .map(|other| other.charged.get(resource).as_u128())
                        .sum();
                    wanted.as_u128() <= offered + account.free_upper_bound().get(resource).as_u128()
                })
            };
            let suits = |member: &ColocatedRequest<'_>| {
                let request = member.placement(cache, self.pool, HoldBypass::NONE);
                cache
                    .agents
                    .get(name)
                    .is_some_and(|agent| check_suitability(agent, account, &request).is_ok())
            };
            limits
                .iter()
                .any(|(level, _)| is_within(&offer.pool, level))
                || !alone && shares.has_unmet_guarantees()
                || members
                    .iter()
                    .any(|member| (!alone || has_enough(member)) && suits(member))
        }
    }

    /// A revocable task does not count, since it could be evicted for the same offer again.
    fn is_guaranteed(&self) -> bool {
        self.unit
            .tasks
            .iter()
            .all(|task| VictimRank::from_task(task).non_revocable)
            && !self
                .context
                .shares
                .covering_pools(&self.pool.name, &self.unit.total())
                .is_empty()
    }

    /// Whether the unit's capacity becomes an offer.
    fn is_external(&self) -> bool {
        self.framework.scheduler == Scheduler::External && !self.unit.is_chosen()
    }

    fn is_starved(&self) -> bool {
        self.context
            .starvation
            .unit_of(&self.framework.key)
            .is_some()
    }

    fn is_guess(&self) -> bool {
        self.unit.tasks.iter().any(|task| task.is_guess)
    }

    fn is_unused(&self, offer: &TrackedOffer) -> bool {
        offer.unused_at() <= self.context.now
    }

    /// Whether the offer is idle, and the unit's framework has had none.
    fn takes_as_first(&self, offer: &TrackedOffer) -> bool {
        let PreemptionContext {
            cache,
            offers,
            demands,
            now,
            ..
        } = *self.context;
        self.is_external()
            && self.framework.wants_grants()
            && demands.awaits_first_offer(offers, &self.framework.key)
            && demands.idle_at(cache, offer) <= now
    }

    fn is_awaited(&self, offer: &TrackedOffer, own: &Contender) -> bool {
        let PreemptionContext {
            cache,
            shares,
            queue,
            demands,
            ..
        } = &*self.context;
        demands.only_declines(&offer.target.framework)
            && queue.is_awaited_by_earlier(cache, shares, own, &offer.resources)
    }

    /// Returns what rescinding the offer costs, or `None` if it is not to be had.
    fn cost(
        &self,
        offer: &TrackedOffer,
        own: &Contender,
        total: &Resources,
        is_guaranteed: bool,
    ) -> Option<OfferCost> {
        let PreemptionContext {
            cache,
            shares,
            ledger,
            now,
            ..
        } = &*self.context;
        let is_own = offer.target.framework == own.framework;
        let is_known = !self.unit.is_placeholder();
        if is_own && (!offer.fitting.is_empty() || !is_known && offer.charged.contains(total)) {
            // It is for another task of the framework.
            return None;
        }
        if !offer.may_be_accepted() || offer.is_reviewed {
            return Some(OfferCost::Protected);
        }
        if offer.must_rescind
            || offer.is_unattended
            || self.unit.is_critical()
            || self.takes_as_first(offer)
        {
            return Some(OfferCost::Free);
        }
        if offer.is_protected_at(*now) && !is_own {
            let is_owed =
                is_within_guarantee(cache, shares, &offer.pool, &own.pool, &offer.charged);
            return (!is_owed).then_some(if is_guaranteed {
                OfferCost::Free
            } else {
                OfferCost::Protected
            });
        }
        let theirs = Contender {
            framework: offer.target.framework.clone(),
            pool: offer.pool.clone(),
            next: Shares::offer_request(ledger.free()),
        };
        let is_starved = self.is_starved();
        let precedence = if is_own {
            None
        } else {
            shares.precedence(own, &theirs)
        };
        let is_free = match precedence {
            Some(Precedence::Guarantee) => true,
            Some(_) if !self.is_external() && !self.is_awaited(offer, own) => true,
            None if is_own => is_known || is_starved || self.is_unused(offer),
            // The other framework may just be slow, and guessed demand may not exist. So a guess
            // takes an unused offer only once it is starved.
            Some(_) | None => self.is_unused(offer) && (is_starved || !self.is_guess()),
        };
        Some(if is_free {
            OfferCost::Free
        } else {
            OfferCost::BelowEviction
        })
    }
}

impl PreemptionPlan {
    fn victim_keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.victims
            .iter()
            .flat_map(|(tasks, _)| tasks)
            .map(|task| &task.key)
    }
}
