//! Which tasks would have to move so that a larger one fits, which waits because free room is scattered.
//!
//! Only tasks move that run again elsewhere and whose disruption budgets allow it, each has a place to go to before any
//! is stopped, and together they are never larger than the one that they make room for. It changes nothing:
//! `reconcile/defrag.rs` carries a plan out, and `stoa defrag` prints it.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::kinds::{Scheduler, Strategy};
use manifests::lifecycle::TaskState;
use manifests::resources::{Ratio, Resources};

use crate::budgets::Budgets;
use crate::evict::is_stopping;
use crate::fairness::Shares;
use crate::ledger::{Account, Ledger, lineage};
use crate::model::{Name, Task, plus};
use crate::placement::{Ask, choose, judge};
use crate::world::World;

/// Waiting tasks for which a search is made, the oldest of each kind.
const WAITING_MAX: usize = 16;

/// The least loaded agents: where room is nearly large enough, and where others can go.
const AGENTS_MAX: usize = 64;

/// Tasks of an agent that are looked at, the smallest first.
const TASKS_MAX: usize = 32;

/// A task that would go elsewhere.
#[derive(Clone, Debug)]
pub struct Move {
    /// The task, where it is now.
    pub task: Arc<Task>,
    /// An agent that has room for it. The scheduler may choose another.
    pub to: Name,
    /// A pool of it says that its tasks may be moved (`defragment`).
    pub is_allowed: bool,
}

/// What has to move, and for whom.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The task that waits.
    pub waiting: Arc<Task>,
    /// Where it fits afterwards.
    pub agent: Name,
    /// What moves, at least one.
    pub moves: Vec<Move>,
}

/// A search.
#[derive(Debug)]
pub struct Search<'a> {
    world: &'a World,
    ledger: &'a Ledger,
    shares: &'a Shares,
    budgets: Budgets,
    /// Tasks of pools that do not allow it count, too.
    whatever_pools_say: bool,
    now_ms: u64,
}

impl<'a> Search<'a> {
    /// A search over the cluster as it is. `whatever_pools_say`: for people who want to know what could be won.
    #[must_use]
    pub fn new(
        world: &'a World,
        ledger: &'a Ledger,
        shares: &'a Shares,
        whatever_pools_say: bool,
        now_ms: u64,
    ) -> Self {
        Self {
            world,
            ledger,
            shares,
            budgets: Budgets::of(world),
            whatever_pools_say,
            now_ms,
        }
    }

    /// A plan for each kind of task that waits and could be helped, the longest wait first. Each is made as if it were
    /// the only one.
    pub fn plans(&self) -> impl Iterator<Item = Plan> {
        let waiting = self.waiting().into_iter();
        waiting.filter_map(move |task| self.help(task))
    }

    fn waiting(&self) -> Vec<&'a Arc<Task>> {
        let alone = |task: &&Arc<Task>| {
            task.is_waiting() && task.group.is_none() && task.not_before_ms <= self.now_ms
        };
        let tasks = self.world.tasks.iter().filter(alone);
        let mut first: BTreeMap<_, &'a Arc<Task>> = BTreeMap::new();
        for task in tasks {
            let kind = (&task.framework, task.shape.id);
            let known = first.entry(kind).or_insert(task);
            if task.meta.created_ms < known.meta.created_ms {
                *known = task;
            }
        }
        let mut oldest: Vec<&'a Arc<Task>> = first.into_values().collect();
        oldest.sort_by_key(|task| task.meta.created_ms);
        oldest.truncate(WAITING_MAX);
        oldest
    }

    /// The plan with the fewest moves, if room is all that the task lacks.
    fn help(&self, waiting: &'a Arc<Task>) -> Option<Plan> {
        let framework = self.world.frameworks.get(&waiting.framework)?;
        let ask = self.ask(waiting)?;
        let is_ours = framework.scheduler == Scheduler::Builtin;
        let is_within = self
            .shares
            .within_limits_with_reserved(self.ledger, ask.pool, None, ask.resources)
            .is_ok();
        if !is_ours || !is_within {
            return None;
        }
        if choose(self.world, self.ledger, &ask, None, self.now_ms).is_some() {
            return None;
        }
        let plans = self.agents().filter_map(|agent| {
            let moves = self.clear(agent, waiting, &ask)?;
            Some(Plan {
                waiting: Arc::clone(waiting),
                agent: agent.clone(),
                moves,
            })
        });
        plans.min_by_key(|plan| plan.moves.len())
    }

    fn agents(&self) -> impl Iterator<Item = &'a Name> {
        let agents = self.ledger.by_load().map(|(_, agent)| agent);
        agents.take(AGENTS_MAX)
    }

    /// What has to leave the agent, each with a place elsewhere.
    fn clear(&self, agent: &Name, waiting: &Task, ask: &Ask<'_>) -> Option<Vec<Move>> {
        let account = self.ledger.get(agent)?;
        let machine = self.world.agents.get(agent)?;
        let most = self.share(&waiting.shape.resources);
        let here = self.world.tasks_on(agent);
        let here = here.filter(|task| self.may_move(task) && self.share(task.taken()) < most);
        let mut here: Vec<&Arc<Task>> = here.collect();
        here.sort_by_key(|task| self.share(task.taken()));
        here.truncate(TASKS_MAX);
        let fits = |gone: &[&Arc<Task>]| {
            let books = account.without(gone.iter().map(|task| &***task));
            judge(self.world, machine, &books, ask, self.now_ms).is_ok()
        };
        if !fits(&here) {
            return None;
        }
        let mut leaving: Vec<&Arc<Task>> = Vec::new();
        while !fits(&leaving) {
            // The smallest one that is enough, or else the largest of all.
            let enough = here.iter().position(|task| {
                let with: Vec<&Arc<Task>> = leaving.iter().copied().chain([*task]).collect();
                fits(&with)
            });
            let at = enough.or_else(|| here.len().checked_sub(1))?;
            leaving.push(here.remove(at));
        }
        let all = leaving.iter().fold(Resources::default(), |sum, task| {
            plus(&sum, &task.taken().without_ports())
        });
        let stopped: Vec<&Task> = leaving.iter().map(|task| &***task).collect();
        if self.share(&all) > most || self.budgets.may_stop_all(&stopped).is_err() {
            return None;
        }
        let moves = self.elsewhere(agent, &leaving)?;
        (!moves.is_empty()).then_some(moves)
    }

    /// A place for each of these tasks beside the others.
    fn elsewhere(&self, but: &Name, tasks: &[&Arc<Task>]) -> Option<Vec<Move>> {
        let mut books: BTreeMap<&Name, Account> = BTreeMap::new();
        let mut moves = Vec::new();
        for task in tasks {
            let ask = self.ask(task)?;
            let mut others = self.agents().filter(|agent| *agent != but);
            let (to, account) = others.find_map(|agent| {
                let account = books.get(agent).or_else(|| self.ledger.get(agent))?;
                let machine = self.world.agents.get(agent)?;
                let source = judge(self.world, machine, account, &ask, self.now_ms).ok()?;
                Some((agent, account.with(task, &source)))
            })?;
            books.insert(to, account);
            moves.push(Move {
                task: Arc::clone(task),
                to: to.clone(),
                is_allowed: self.is_allowed(task),
            });
        }
        Some(moves)
    }

    fn ask<'t>(&self, task: &'t Task) -> Option<Ask<'t>>
    where
        'a: 't,
    {
        let pool = self.pool(task)?;
        let strategy = self.world.pools.get(pool).map(|pool| pool.placement);
        Some(Ask {
            shapes: vec![&*task.shape],
            resources: &task.shape.resources,
            ports: &task.shape.ports,
            pool,
            pin: None,
            strategy: strategy.unwrap_or(Strategy::Spread),
            expected_ms: task.expected_ms,
        })
    }

    /// The pool that pays.
    fn pool<'t>(&self, task: &'t Task) -> Option<&'t Name>
    where
        'a: 't,
    {
        let world: &'a World = self.world;
        let first = || {
            Some(
                &world
                    .home_pool(world.frameworks.get(&task.framework)?)?
                    .name,
            )
        };
        task.pool.as_ref().or_else(first)
    }

    fn share(&self, amount: &Resources) -> Ratio {
        let share = amount.dominant_share(self.ledger.total());
        share.map_or(Ratio::ZERO, |(_, share)| share)
    }

    /// Whether the task runs again if it is stopped here, and nobody minds.
    fn may_move(&self, task: &Task) -> bool {
        task.state == TaskState::Running
            && task.restarts
            && task.mesos.is_none()
            && task.group.is_none()
            && task.reservation.is_none()
            && !is_stopping(task)
            && self.may_return(task)
            && (self.whatever_pools_say || self.is_allowed(task))
    }

    /// False if its framework is gone, or has no pool left that it may use: the task would wait permanently.
    fn may_return(&self, task: &Task) -> bool {
        let framework = self.world.frameworks.get(&task.framework);
        framework.is_some_and(|of| self.world.home_pool(of).is_some())
    }

    fn is_allowed(&self, task: &Task) -> bool {
        let mut levels = self.pool(task).into_iter().flat_map(|pool| lineage(pool));
        levels.any(|level| {
            let pool = self.world.pools.get(level);
            pool.is_some_and(|pool| pool.defragments)
        })
    }
}
