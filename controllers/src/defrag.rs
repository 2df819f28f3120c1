//! Defragmentation: when a large task is pending because free capacity is fragmented, finds smaller
//! tasks to move so that it fits.
//!
//! A task is moved only if it restarts elsewhere and its disruption budgets allow the eviction.
//! Every moved task has a destination before any is evicted. Together, the moved tasks are never
//! larger than the pending task. This module only plans: `reconcile/defrag.rs` executes a plan, and
//! `stoa defrag` prints it. `consolidation.rs` uses the same moves to empty the hosts of groups.

mod consolidation;

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::kinds::{Scheduler, Strategy};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{Ratio, Resources};

use crate::budgets::DisruptionBudgets;
use crate::fairness::Shares;
use crate::ledger::{AgentAccount, Ledger, PlannedCounts, self_and_ancestors};
use crate::model::{CachedTask, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::{HoldBypass, PlacementRequest, check_fit, choose};
use crate::time::UnixMillis;

/// Maximum number of pending tasks to plan for. Only the oldest task of each (framework, shape)
/// pair is considered.
const PENDING_MAX: usize = 16;

/// Number of least-loaded agents to consider, both as agents to clear and as destinations.
const AGENTS_MAX: usize = 64;

/// Maximum number of tasks to consider per agent, smallest first.
const TASKS_MAX: usize = 32;

/// A task that the plan moves to another agent.
#[derive(Clone, Debug)]
pub struct DefragMove {
    /// The task, still bound to its current agent.
    pub task: Arc<CachedTask>,
    /// An agent with enough free capacity for the task. The scheduler may choose a different agent.
    pub destination: ObjectName,
    /// Whether the task's pool or an ancestor allows moves (`defragment`).
    pub is_allowed: bool,
}

/// The moves that let one pending task fit.
#[derive(Clone, Debug)]
pub struct DefragPlan {
    /// The pending task.
    pub pending: Arc<CachedTask>,
    /// The agent on which the pending task fits after the moves.
    pub agent: ObjectName,
    /// The moves; never empty.
    pub moves: Vec<DefragMove>,
}

/// A search for defragmentation plans.
#[derive(Debug)]
pub struct DefragSearch<'a> {
    cache: &'a ObjectCache,
    ledger: &'a Ledger,
    shares: &'a Shares,
    budgets: DisruptionBudgets,
    /// Also consider tasks of pools that have not enabled `defragment`.
    ignore_opt_in: bool,
    now: UnixMillis,
}

impl<'a> DefragSearch<'a> {
    /// Creates a search over the current cluster state. Set `ignore_opt_in` to show what could be
    /// gained if every pool allowed moves.
    #[must_use]
    pub fn new(
        cache: &'a ObjectCache,
        ledger: &'a Ledger,
        shares: &'a Shares,
        ignore_opt_in: bool,
        now: UnixMillis,
    ) -> Self {
        Self {
            cache,
            ledger,
            shares,
            budgets: DisruptionBudgets::from_cache(cache),
            ignore_opt_in,
            now,
        }
    }

    /// Returns a plan for each class of pending task that would fit after moving other tasks,
    /// longest-waiting first. The plans are independent of each other.
    pub fn plans(&self) -> impl Iterator<Item = DefragPlan> {
        let waiting = self.pending_tasks().into_iter();
        waiting.filter_map(move |task| self.plan_for(task))
    }

    fn pending_tasks(&self) -> Vec<&'a Arc<CachedTask>> {
        let alone = |task: &&Arc<CachedTask>| {
            task.is_pending() && task.group.is_none() && task.not_before <= self.now
        };
        let tasks = self.cache.tasks.iter().filter(alone);
        let mut first: BTreeMap<_, &'a Arc<CachedTask>> = BTreeMap::new();
        for task in tasks {
            let kind = (&task.framework, task.shape.id);
            let known = first.entry(kind).or_insert(task);
            if task.meta.created_at < known.meta.created_at {
                *known = task;
            }
        }
        let mut oldest: Vec<&'a Arc<CachedTask>> = first.into_values().collect();
        oldest.sort_by_key(|task| task.meta.created_at);
        oldest.truncate(PENDING_MAX);
        oldest
    }

    /// Returns the plan with the fewest moves, if free capacity is all that the task lacks.
    fn plan_for(&self, waiting: &'a Arc<CachedTask>) -> Option<DefragPlan> {
        let framework = self.cache.frameworks.get(&waiting.framework)?;
        let request = self.placement_request(waiting)?;
        let is_ours = framework.scheduler == Scheduler::Builtin;
        let is_within = self
            .shares
            .within_limits_with_reserved(self.ledger, request.pool, None, request.resources)
            .is_ok();
        if !is_ours || !is_within {
            return None;
        }
        if choose(self.cache, self.ledger, &request, None, self.now).is_some() {
            return None;
        }
        let plans = self.least_loaded_agents().filter_map(|agent| {
            let moves = self.moves_to_fit(agent, waiting, &request)?;
            Some(DefragPlan {
                pending: Arc::clone(waiting),
                agent: agent.clone(),
                moves,
            })
        });
        plans.min_by_key(|plan| plan.moves.len())
    }

    fn least_loaded_agents(&self) -> impl Iterator<Item = &'a ObjectName> {
        let agents = self.ledger.by_load().map(|(_, agent)| agent);
        agents.take(AGENTS_MAX)
    }

    /// Returns the tasks that must leave the agent, each with a destination.
    fn moves_to_fit(
        &self,
        agent: &ObjectName,
        waiting: &CachedTask,
        request: &PlacementRequest<'_>,
    ) -> Option<Vec<DefragMove>> {
        let account = self.ledger.get(agent)?;
        let agent_object = self.cache.agents.get(agent)?;
        let max = self.share(&waiting.shape.resources);
        let here = self.cache.tasks_on(agent);
        let here =
            here.filter(|task| self.may_move(task) && self.share(task.charged_resources()) < max);
        let mut here: Vec<&Arc<CachedTask>> = here.collect();
        here.sort_by_key(|task| self.share(task.charged_resources()));
        here.truncate(TASKS_MAX);
        let fits = |gone: &[&Arc<CachedTask>]| {
            let trial_account = account.without_tasks(gone.iter().map(|task| &***task));
            check_fit(self.cache, agent_object, &trial_account, request, self.now).is_ok()
        };
        if !fits(&here) {
            return None;
        }
        let mut leaving: Vec<&Arc<CachedTask>> = Vec::new();
        while !fits(&leaving) {
            // Take the smallest task whose removal lets the pending task fit. If there is none,
            // take the largest task.
            let enough = here.iter().position(|task| {
                let with: Vec<&Arc<CachedTask>> = leaving.iter().copied().chain([*task]).collect();
                fits(&with)
            });
            let at = enough.or_else(|| here.len().checked_sub(1))?;
            leaving.push(here.remove(at));
        }
        let all = leaving.iter().fold(Resources::default(), |sum, task| {
            sum.saturating_add(&task.charged_resources().without_ports())
        });
        let stopped: Vec<&CachedTask> = leaving.iter().map(|task| &***task).collect();
        if self.share(&all) > max || self.budgets.may_stop_all(&stopped).is_err() {
            return None;
        }
        let others: Vec<_> = self
            .least_loaded_agents()
            .filter(|other| *other != agent)
            .collect();
        self.find_destinations(&others, &leaving)
    }

    /// Finds a destination for each task of one agent, such that all of them fit together and keep their rules.
    fn find_destinations(
        &self,
        others: &[&ObjectName],
        tasks: &[&Arc<CachedTask>],
    ) -> Option<Vec<DefragMove>> {
        let mut accounts: BTreeMap<&ObjectName, AgentAccount> = BTreeMap::new();
        let mut moves = Vec::new();
        let names = others.iter().copied().chain(&tasks.first()?.agent);
        let agents: Vec<_> = names
            .map(|name| self.cache.agents.get(name))
            .collect::<Option<_>>()?;
        let mut counts = PlannedCounts::default();
        for task in tasks {
            counts.record(task, others.len(), -1);
        }
        for task in tasks {
            let request = self.placement_request(task)?;
            counts.prepare(
                (self.cache, self.ledger),
                &task.shape,
                |at| &**agents[at],
                std::iter::empty(),
            );
            let (at, account) = others.iter().enumerate().find_map(|(at, &agent)| {
                let account = accounts.get(agent).or_else(|| self.ledger.get(agent))?;
                counts.admits(&task.shape, agents[at]).ok()?;
                let source = check_fit(self.cache, agents[at], account, &request, self.now).ok()?;
                Some((at, account.with_task(task, &source)))
            })?;
            let to = others[at];
            counts.record(task, at, 1);
            accounts.insert(to, account);
            moves.push(DefragMove {
                task: Arc::clone(task),
                destination: to.clone(),
                is_allowed: self.is_allowed(task),
            });
        }
        Some(moves)
    }

    fn placement_request<'t>(&self, task: &'t CachedTask) -> Option<PlacementRequest<'t>>
    where
        'a: 't,
    {
        let pool = self.pool(task)?;
        let cached = self.cache.pools.get(pool);
        Some(PlacementRequest {
            shapes: vec![&*task.shape],
            resources: &task.shape.resources,
            ports: &task.shape.ports,
            pool,
            pinned_agent: None,
            chosen_agent: None,
            accepted_parts: None,
            domain: None,
            failures: None,
            is_in_gang: task.group.is_some(),
            pool_tolerations: cached.map_or(&[], |pool| &pool.tolerations),
            framework: self
                .cache
                .frameworks
                .get(&task.framework)
                .map(|framework| &**framework),
            strategy: cached.map_or(Strategy::Spread, |pool| pool.placement),
            expected_duration: task.expected_duration,
            bypass: HoldBypass::NONE,
            is_placeholder: false,
            offered: None,
        })
    }

    /// Returns the pool that is charged for the task.
    fn pool<'t>(&self, task: &'t CachedTask) -> Option<&'t ObjectName>
    where
        'a: 't,
    {
        let cache: &'a ObjectCache = self.cache;
        let first = || {
            Some(
                &cache
                    .scheduling_pool(cache.frameworks.get(&task.framework)?)?
                    .name,
            )
        };
        task.pool.as_ref().or_else(first)
    }

    fn share(&self, amount: &Resources) -> Ratio {
        let share = amount.dominant_share(self.ledger.total());
        share.map_or(Ratio::ZERO, |(_, share)| share)
    }

    /// Whether the task would restart after an eviction and nothing forbids moving it.
    fn may_move(&self, task: &CachedTask) -> bool {
        task.restarts
            && !task.is_pilot
            && self.can_move(task)
            && (self.ignore_opt_in || self.is_allowed(task))
    }

    /// Whether the task runs, and is tied to no other task and no reservation.
    fn can_move(&self, task: &CachedTask) -> bool {
        task.state == TaskState::Running
            && task.mesos.is_none()
            && task.group.is_none()
            && !task.is_reserved()
            && !task.is_stopping()
            && self.can_be_rescheduled(task)
    }

    /// False if the task's framework is gone or has no usable pool left: the task would stay
    /// pending forever.
    fn can_be_rescheduled(&self, task: &CachedTask) -> bool {
        let framework = self.cache.frameworks.get(&task.framework);
        framework
            .is_some_and(|framework_object| self.cache.scheduling_pool(framework_object).is_some())
    }

    fn is_allowed(&self, task: &CachedTask) -> bool {
        let mut levels = self
            .pool(task)
            .into_iter()
            .flat_map(|pool| self_and_ancestors(pool));
        levels.any(|level| {
            let pool = self.cache.pools.get(level);
            pool.is_some_and(|pool| pool.defragments)
        })
    }
}
