//! `VictimSearch`: finds the tasks to evict so that a unit fits, on the agents and within its
//! pool's quota. For a gang, every task must fit or nothing is evicted.

mod agents;
mod anti_affinity;
mod stated_costs;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::Resources;

use self::stated_costs::VictimExchange;
use super::candidate::{EvictionCost, VictimGroup, VictimSelector};
use super::victim_policy::{LostByPool, VictimPolicy, add_lost};
use super::{ExternalDemands, PreemptionContext};
use crate::budgets::DisruptionBudgets;
use crate::evict::{EvictionCause, evicted_together, is_surplus};
use crate::fairness::Shares;
use crate::ledger::{AgentAccount, Ledger, is_within};
use crate::model::{CachedTask, ObjectKey, ObjectName, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::placement::{ColocatedRequest, HoldBypass};
use crate::queue::SchedulingUnit;
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// Tasks to evict together, and why.
type Victim<'a> = (VictimGroup<'a>, EvictionCause);

/// The victims to evict, and the capacity to nominate.
#[derive(Debug)]
pub(super) struct PreemptionPlan {
    /// The pool that will be charged.
    pub(super) pool: ObjectName,
    /// The agent of each task of the unit.
    pub(super) agents: BTreeMap<ObjectKey, ObjectName>,
    /// The unreserved resources that the unit needs on each agent.
    pub(super) needed: BTreeMap<ObjectName, Resources>,
    /// Tasks that are evicted together, and why.
    pub(super) victims: Vec<(Vec<Arc<CachedTask>>, EvictionCause)>,
    /// Tasks that are terminating already, and that the plan counts on.
    pub(super) awaited: Vec<Arc<CachedTask>>,
    /// The victims and awaited tasks on the agents that an anti-affinity keeps the unit off.
    pub(super) conflicts: Vec<Arc<CachedTask>>,
    /// The offers to rescind.
    pub(super) offers: Vec<ObjectKey>,
    /// Whether the unit fits within a guarantee, or is critical.
    pub(super) is_owed: bool,
    /// See [`HoldBypass::leaves_at`].
    pub(super) leaves_at: Option<UnixMillis>,
}

/// What is about to be released, besides the tasks that the cache shows as terminating.
#[derive(Debug)]
pub(super) struct Leaving<'a> {
    /// The victims of other nominations.
    pub(super) victims: BTreeSet<&'a ObjectKey>,
    /// The holds for the successors of deleted Pods, by agent.
    pub(super) holds: BTreeMap<&'a ObjectName, Vec<&'a ObjectKey>>,
}

/// Why no task is preempted for a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoVictims {
    /// The unit may not evict any running task.
    NotEnabled,
    /// No running task that is in its way is one that it may evict.
    NoneEligible,
    /// The tasks that it may evict do not free enough.
    NotEnough,
    /// It did not fit after the last preemption for it.
    DidNotFit,
    /// A task that it could evict has not had its pool's minimum run time until then.
    MinimumRunTime(UnixMillis),
    /// This disruption budget forbids an eviction.
    Budget(ObjectKey),
}

/// A search for victims for one unit.
#[derive(Debug)]
pub(super) struct VictimSearch<'a> {
    cache: &'a ObjectCache,
    ledger: &'a Ledger,
    shares: &'a Shares,
    demands: &'a dyn ExternalDemands,
    now: UnixMillis,
    /// `None` if the search neither evicts tasks nor waits for terminating ones.
    budgets: Option<&'a DisruptionBudgets>,
    ignores_budgets: bool,
    policy: &'a VictimPolicy<'a>,
    unit: &'a SchedulingUnit,
    bypass: HoldBypass,
    leaving: &'a Leaving<'a>,
    /// The offers that count as rescinded, ordered by agent. `shares` is without them.
    offers: Vec<&'a TrackedOffer>,
    /// Set while the search is repeated with the preemption costs of one framework.
    exchange: Option<VictimExchange<'a>>,
    /// The reason to give if the search fails: the most specific obstacle so far.
    obstacle: RefCell<NoVictims>,
}

/// The choices of one attempt at a plan.
#[derive(Clone, Debug, Default)]
struct PlanDraft<'a> {
    victims: Vec<Victim<'a>>,
    /// The tasks that are terminating or are victims, by the pool that loses them.
    lost: LostByPool<'a>,
    /// What-if accounts with the tasks of the unit that have an agent so far.
    accounts: BTreeMap<ObjectName, AgentAccount>,
    agents: BTreeMap<ObjectKey, ObjectName>,
    needed: BTreeMap<ObjectName, Resources>,
    conflicts: Vec<Arc<CachedTask>>,
}

impl<'a> PlanDraft<'a> {
    fn tasks(&self) -> impl Iterator<Item = &'a Arc<CachedTask>> {
        self.victims
            .iter()
            .flat_map(|(group, _)| group.tasks.iter().copied())
    }

    fn cost(&self) -> EvictionCost {
        EvictionCost::from_groups(self.victims.iter().map(|(group, _)| group))
    }

    fn evict(&mut self, victims: Vec<Victim<'a>>) {
        for (group, _) in &victims {
            add_lost(&mut self.lost, group.pool, &group.total);
        }
        self.victims.extend(victims);
    }
}

impl<'a> VictimSearch<'a> {
    pub(super) fn new(
        context: &'a PreemptionContext<'_>,
        budgets: Option<&'a DisruptionBudgets>,
        policy: &'a VictimPolicy<'a>,
        unit: &'a SchedulingUnit,
        leaving: &'a Leaving<'a>,
        mut offers: Vec<&'a TrackedOffer>,
    ) -> Self {
        offers.sort_by_key(|offer| &offer.target.agent);
        Self {
            cache: context.cache,
            ledger: context.ledger,
            shares: context.shares,
            demands: context.demands,
            now: context.now,
            budgets,
            policy,
            unit,
            // A nominated task is not recorded as backfill, so nothing would evict it for the holder.
            bypass: HoldBypass {
                delays_by: None,
                ..context.starvation.bypass(
                    (context.cache, context.shares, context.queue),
                    policy.pool,
                    unit,
                    context.now,
                )
            },
            ignores_budgets: false,
            leaving,
            offers,
            exchange: None,
            obstacle: RefCell::new(NoVictims::NoneEligible),
        }
    }

    /// Searches for victims for the whole unit.
    pub(super) fn run(mut self) -> Result<PreemptionPlan, NoVictims> {
        let members = self
            .unit
            .members(self.ledger.total())
            .ok_or(NoVictims::NotEnough)?;
        let terminating = self.terminating_tasks();
        let mut start = PlanDraft::default();
        for (task, pool) in terminating
            .iter()
            .filter_map(|task| Some((task, self.cache.charged_pool(task)?)))
        {
            add_lost(&mut start.lost, pool, task.charged_resources());
        }
        let mut found = self.cheapest_draft(&start, &members);
        // A guarantee that is needed goes before one that is kept free.
        if found.is_none() && self.policy.is_owed() && !self.bypass.guarantees {
            self.bypass.guarantees = true;
            found = self.cheapest_draft(&start, &members);
        }
        // As in Kubernetes, budgets hold for a critical Pod only if there is another way. The same goes
        // for a guarantee, or a borrower could keep it for ever.
        let is_blocked = matches!(*self.obstacle.borrow(), NoVictims::Budget(_));
        if found.is_none() && (self.policy.is_critical || is_blocked && self.policy.is_owed()) {
            self.ignores_budgets = true;
            found = self.cheapest_draft(&start, &members);
        }
        let draft = found.ok_or_else(|| match self.policy.min_run_end.get() {
            Some(end) => NoVictims::MinimumRunTime(end),
            None => self.obstacle.borrow().clone(),
        })?;
        let draft = self.apply_stated_costs(&start, &members, draft);
        let is_limited = !self
            .shares
            .limit_excess(&self.policy.pool.name, &self.policy.total)
            .is_empty();
        let on_needed = |task: &CachedTask| {
            task.agent
                .as_ref()
                .is_some_and(|agent| draft.needed.contains_key(agent))
        };
        let awaited = terminating
            .into_iter()
            .filter(|task| is_limited || on_needed(task));
        let awaited: Vec<Arc<CachedTask>> = awaited.cloned().collect();
        let victims = draft.victims.into_iter();
        Ok(PreemptionPlan {
            offers: self.offers.iter().map(|offer| offer.key.clone()).collect(),
            is_owed: self.policy.is_owed(),
            leaves_at: self.bypass.leaves_at,
            pool: self.policy.pool.name.clone(),
            agents: draft.agents,
            needed: draft.needed,
            conflicts: draft.conflicts,
            victims: victims
                .map(|(group, cause)| (group.tasks.into_iter().cloned().collect(), cause))
                .collect(),
            awaited,
        })
    }

    /// Returns the tasks that are terminating on an agent that can report it.
    fn terminating_tasks(&self) -> Vec<&'a Arc<CachedTask>> {
        if self.budgets.is_none() {
            return Vec::new();
        }
        let victims = self
            .leaving
            .victims
            .iter()
            .filter_map(|key| self.cache.tasks.get(*key));
        let victims = victims.filter(|task| task.is_active() && !task.is_stopping_promptly());
        let all = self.cache.stopping_tasks().chain(victims);
        all.filter(|task| task.state != TaskState::Unreachable)
            .collect()
    }

    /// Frees capacity on the agents and within the quota. Victims of one step may make those of the
    /// other unnecessary, so both orders are tried.
    fn cheapest_draft(
        &self,
        start: &PlanDraft<'a>,
        members: &[ColocatedRequest<'_>],
    ) -> Option<PlanDraft<'a>> {
        let agents_first = self
            .free_agents(start, members)
            .and_then(|draft| self.free_quota(draft));
        let quota_first = self
            .free_limits(start.clone())
            .filter(|draft| !draft.victims.is_empty());
        let quota_first =
            quota_first.and_then(|draft| self.free_quota(self.free_agents(&draft, members)?));
        let both = agents_first.into_iter().chain(quota_first);
        both.min_by_key(PlanDraft::cost)
    }

    /// Adds the victims that bring the unit within the limits of its pool and its ancestors.
    fn free_limits(&self, mut draft: PlanDraft<'a>) -> Option<PlanDraft<'a>> {
        for (level, excess) in self
            .shares
            .limit_excess(&self.policy.pool.name, &self.policy.total)
        {
            let inside = draft
                .lost
                .iter()
                .filter(|(pool, _)| is_within(pool, &level));
            let shortage = excess.saturating_sub(&sum_scalars(inside.map(|(_, lost)| lost)));
            draft.evict(self.select_anywhere(&draft, &shortage, |pool| is_within(pool, &level))?);
        }
        Some(draft)
    }

    /// Adds the victims that limits require, and those that keep other pools' guarantees free.
    fn free_quota(&self, draft: PlanDraft<'a>) -> Option<PlanDraft<'a>> {
        let pool = &self.policy.pool.name;
        let mut draft = self.free_limits(draft)?;
        let needed = draft.needed.iter();
        let common =
            needed.filter(|(agent, _)| self.ledger.account(agent).reserved_for(&None).is_none());
        let common = sum_scalars(common.map(|(_, amount)| amount));
        if common.is_zero() {
            return Some(draft);
        }
        let own = draft
            .lost
            .iter()
            .filter(|(loser, _)| is_within(loser, pool));
        let more = common.saturating_sub(&sum_scalars(own.map(|(_, lost)| lost)));
        let is_limited = self.shares.within_limits(pool, &more).is_err();
        if !is_limited
            && self
                .shares
                .within_limits_with_reserved(self.ledger, pool, None, &more)
                .is_err()
        {
            return None;
        }
        if self.policy.is_critical {
            return Some(draft);
        }
        let offered = self
            .offers
            .iter()
            .filter(|offer| offer.target.source.is_none())
            .map(|offer| &offer.charged);
        let free = sum_scalars(
            draft
                .lost
                .values()
                .chain(offered)
                .chain([self.ledger.free()]),
        );
        let shortage = self.shares.withheld_excess(pool, &free, &self.policy.total);
        draft.evict(self.select_anywhere(&draft, &shortage, |_| true)?);
        Some(draft)
    }

    /// Chooses victims on any agents, among the tasks of the pools for which `counts` is true.
    fn select_anywhere(
        &self,
        draft: &PlanDraft<'a>,
        shortage: &Resources,
        counts: impl Fn(&str) -> bool,
    ) -> Option<Vec<Victim<'a>>> {
        if shortage.is_zero() {
            return Some(Vec::new());
        }
        let tasks = self
            .agents_with_victims()
            .flat_map(|agent| self.cache.tasks_on(agent));
        let tasks = tasks.filter(|task| {
            self.cache
                .charged_pool(task)
                .is_some_and(|pool| counts(pool))
        });
        let groups = self.victim_groups(draft, tasks, shortage, |_| true);
        self.select(draft, &groups, shortage, &|_| true)
    }

    /// Returns the agents that may have victims, those with the least important task first.
    fn agents_with_victims(&self) -> impl Iterator<Item = &'a ObjectName> {
        let policy = self.policy;
        // An exchange lists its own agents.
        let may_evict = self.budgets.is_some() && self.exchange.is_none();
        let listed = self.exchange.iter().flat_map(VictimExchange::agents);
        let mut seen = BTreeSet::new();
        let ranked = self
            .cache
            .by_rank()
            .take_while(move |(rank, _)| may_evict && policy.is_eligible_rank(*rank));
        let overrun = self.cache.overrun_tasks(self.now);
        let overrun = overrun.take_while(move |_| may_evict && policy.is_holder);
        overrun
            .filter_map(|(_, task)| task.agent.as_ref())
            .chain(ranked.map(|(_, agent)| agent))
            .chain(listed)
            .filter(move |agent| seen.insert(*agent))
    }

    /// Returns the groups of these tasks that could each be evicted for the shortage. `counts`
    /// selects the members whose resources count towards it.
    fn victim_groups(
        &self,
        draft: &PlanDraft<'a>,
        tasks: impl Iterator<Item = &'a Arc<CachedTask>>,
        shortage: &Resources,
        counts: impl Fn(&CachedTask) -> bool,
    ) -> Vec<VictimGroup<'a>> {
        let mut seen = BTreeSet::new();
        let tasks = tasks.filter(|task| self.budgets.is_some() && !self.is_leaving(draft, task));
        let groups = tasks.filter_map(|task| {
            let is_essential = !is_surplus(self.cache, task);
            if is_essential
                && self
                    .cache
                    .gang_of(task)
                    .is_some_and(|group| !seen.insert(group))
            {
                return None;
            }
            let tasks = evicted_together(self.cache, task);
            // In any other state, a task is already terminating or its agent may be unreachable.
            let runs = |task: &&Arc<CachedTask>| {
                matches!(
                    task.state,
                    TaskState::Staging | TaskState::Starting | TaskState::Running
                ) || task.state == TaskState::Killing && task.has_excess_grace()
            };
            let counted = tasks.iter().filter(|task| counts(task));
            let mut group = VictimGroup {
                pool: self.cache.charged_pool(task)?,
                total: sum_scalars(tasks.iter().map(|task| task.charged_resources())),
                frees: sum_scalars(counted.map(|task| task.charged_resources())),
                cost: EvictionCost::from_tasks(tasks.iter().copied()),
                tasks,
            };
            group.cost.is_essential = is_essential;
            if let Some(exchange) = &self.exchange {
                if !exchange.allows(&group) {
                    return None;
                }
                group.cost.stated = exchange.stated_cost(&group);
            }
            (group.tasks.iter().all(runs)
                && self.policy.cause(&group, shortage, &draft.lost).is_some())
            .then_some(group)
        });
        groups.collect()
    }

    /// Chooses the cheapest of the groups that cover the shortage and satisfy `suffices`.
    fn select(
        &self,
        draft: &PlanDraft<'a>,
        groups: &[VictimGroup<'a>],
        shortage: &Resources,
        suffices: &dyn Fn(&[&VictimGroup<'a>]) -> bool,
    ) -> Option<Vec<Victim<'a>>> {
        if !groups.is_empty() && *self.obstacle.borrow() == NoVictims::NoneEligible {
            self.obstacle.replace(NoVictims::NotEnough);
        }
        let is_allowed = |set: &[&VictimGroup<'a>]| {
            let earlier = draft.victims.iter().map(|(group, _)| group);
            let groups = earlier.chain(set.iter().copied());
            let protected = groups.filter(|group| !self.policy.has_overrun(group));
            let protected = protected.filter(|group| {
                !(self.ignores_budgets && self.policy.overrides_budgets(self.unit, group))
            });
            let tasks = protected.flat_map(|group| &group.tasks);
            let tasks: Vec<&CachedTask> = tasks.map(|task| &***task).collect();
            let refuse = |budget| *self.obstacle.borrow_mut() = NoVictims::Budget(budget);
            self.policy.causes(set, shortage, &draft.lost).is_some()
                && self
                    .budgets
                    .is_none_or(|budgets| budgets.may_stop_all(&tasks).map_err(refuse).is_ok())
        };
        let selector = VictimSelector {
            shortage,
            suffices,
            is_allowed: &is_allowed,
        };
        let chosen = selector.select(groups)?;
        let causes = self.policy.causes(&chosen, shortage, &draft.lost)?;
        Some(chosen.into_iter().cloned().zip(causes).collect())
    }

    /// Whether the task is terminating already, or is a victim of this or another search.
    fn is_leaving(&self, draft: &PlanDraft<'a>, task: &CachedTask) -> bool {
        task.is_stopping_promptly()
            || self.leaving.victims.contains(&task.key)
            || draft.tasks().any(|victim| victim.key == task.key)
    }
}
