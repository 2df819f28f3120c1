//! `Hunt`: the search for tasks whose end gives a unit room. Every task of a gang gets a place, or nobody is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::ports::Wish;
use manifests::resources::Resources;

use super::deal::{Bid, Deal, bid};
use super::rights::Rights;
use crate::budgets::Budgets;
use crate::evict::{Why, is_stopping};
use crate::ledger::{Account, Ledger, Source};
use crate::model::{Agent, Key, Name, Task, plus};
use crate::placement::{Ask, judge};
use crate::queue::Unit;
use crate::world::World;

/// Tasks to stop, and why each.
type Victims<'a> = Vec<(&'a Arc<Task>, Why)>;

/// Agents that one search goes through. They are ordered by their lowest priority, so the best are among them.
const AGENTS_MAX: usize = 256;

/// Agents that could help, and are compared.
const DEALS_MAX: usize = 16;

/// Of a gang, each task looks at so many of the least loaded agents before anybody is stopped for it.
const IDLE_MAX: usize = 64;

/// Whom to stop, and what becomes free.
#[derive(Debug)]
pub(super) struct Plan {
    /// What the unit needs on each agent, of what nobody reserved.
    pub(super) rooms: BTreeMap<Name, Resources>,
    pub(super) victims: Vec<(Arc<Task>, Why)>,
}

/// What a search finds.
#[derive(Debug)]
pub(super) enum Find {
    /// The unit fits once these are gone.
    Plan(Plan),
    /// It fits already, or will as soon as tasks have ended that are on their way out.
    Coming,
    /// Nobody can be stopped for it.
    Nobody,
}

/// A search.
#[derive(Debug)]
pub(super) struct Hunt<'a> {
    pub(super) world: &'a World,
    pub(super) now_ms: u64,
    ledger: &'a Ledger,
    budgets: &'a Budgets,
    rights: Rights<'a>,
    /// Victims of other promises.
    stopped: &'a BTreeSet<Key>,
    /// The books of agents where tasks of the unit have a place by now.
    books: BTreeMap<Name, Account>,
    rooms: BTreeMap<Name, Resources>,
    victims: Vec<(&'a Arc<Task>, Why)>,
}

/// Tasks that go to one agent together.
struct Want<'u> {
    tasks: Vec<&'u Arc<Task>>,
    resources: Resources,
    ports: Wish,
}

impl<'u> Want<'u> {
    /// `None` if no agent could have all of them.
    fn of(tasks: Vec<&'u Arc<Task>>) -> Option<Self> {
        let (mut resources, mut ports) = (Resources::default(), Wish::default());
        for task in &tasks {
            resources = resources.checked_add(&task.shape.resources).ok()?;
            let twice = ports.named.intersection(&task.shape.ports.named);
            ports = twice.is_empty().then(|| ports.and(&task.shape.ports))?;
        }
        Some(Self {
            tasks,
            resources,
            ports,
        })
    }

    /// What has to be kept free: ports by number are, those of which any will do are found again.
    fn room(&self) -> Resources {
        let mut room = self.resources.clone();
        room.set_ports(room.ports().union(&self.ports.named));
        room
    }
}

impl<'a> Hunt<'a> {
    pub(super) fn new(
        world: &'a World,
        ledger: &'a Ledger,
        budgets: &'a Budgets,
        rights: Rights<'a>,
        stopped: &'a BTreeSet<Key>,
        now_ms: u64,
    ) -> Self {
        Self {
            world,
            now_ms,
            ledger,
            budgets,
            rights,
            stopped,
            books: BTreeMap::new(),
            rooms: BTreeMap::new(),
            victims: Vec::new(),
        }
    }

    /// Finds room for the whole unit.
    pub(super) fn run(mut self, unit: &Unit) -> Find {
        let wants: Vec<Vec<&Arc<Task>>> = if unit.together {
            vec![unit.tasks.iter().collect()]
        } else {
            unit.tasks.iter().map(|task| vec![task]).collect()
        };
        let wants: Option<Vec<Want<'_>>> = wants.into_iter().map(Want::of).collect();
        let Some(wants) = wants else {
            return Find::Nobody;
        };
        let needs = wants.iter().map(|want| &want.resources);
        let all = needs.fold(Resources::default(), |sum, part| plus(&sum, part));
        let (shares, pool) = (self.rights.shares, &self.rights.pool.name);
        if !self.rights.within_limits(&all) {
            return Find::Nobody;
        }
        for want in &wants {
            if !self.seat(want, unit) {
                return Find::Nobody;
            }
        }
        if self.victims.is_empty() {
            return Find::Coming;
        }
        let rooms = self.rooms.iter();
        let common =
            rooms.filter(|(agent, _)| self.ledger.account(agent).reserved_for(&None).is_none());
        let common = common.fold(Resources::default(), |sum, (_, room)| {
            plus(&sum, &room.without_ports())
        });
        if !self
            .rights
            .within_limits_with_reserved(self.ledger, &common)
        {
            return Find::Nobody;
        }
        // Their room may be promised to a pool that would get it first.
        let freed = self
            .victims
            .iter()
            .map(|(task, _)| task.taken().without_ports());
        let free = freed.fold(self.ledger.free().clone(), |sum, part| plus(&sum, &part));
        if shares.keeper(pool, &free, &all).is_some() {
            return Find::Nobody;
        }
        let victims = self.victims.into_iter();
        Find::Plan(Plan {
            rooms: self.rooms,
            victims: victims.map(|(task, why)| (Arc::clone(task), why)).collect(),
        })
    }

    /// Finds one agent for these tasks, with as few victims as possible. False: there is none.
    fn seat(&mut self, want: &Want<'_>, unit: &Unit) -> bool {
        let lasts = want.tasks.iter().map(|task| task.expected_ms);
        let pool = self.rights.pool;
        let ask = Ask {
            shapes: want.tasks.iter().map(|task| &*task.shape).collect(),
            resources: &want.resources,
            ports: &want.ports,
            pool: &pool.name,
            pin: unit.pin.as_ref(),
            strategy: pool.placement,
            expected_ms: lasts.max().flatten(),
        };
        // The unit as a whole found no place. Some of its tasks may.
        if unit.tasks.len() > 1
            && let Some((agent, source)) = self.idle(&ask)
        {
            self.sit(&agent, want, &source, &[]);
            return true;
        }
        let Some((agent, victims)) = self.best(&ask) else {
            return false;
        };
        let Some(account) = self.account(&agent.name) else {
            return false;
        };
        let books = account.without(
            self.leaving(agent)
                .chain(victims.iter().map(|(task, _)| &***task)),
        );
        let Ok(source) = judge(self.world, agent, &books, &ask, self.now_ms) else {
            return false;
        };
        self.sit(&agent.name, want, &source, &victims);
        self.victims.extend(victims);
        true
    }

    /// An agent that has room as it is: one of those that other tasks of the unit go to, or one of the least loaded.
    fn idle(&self, ask: &Ask<'_>) -> Option<(Name, Source)> {
        let least = self.ledger.by_load().map(|(_, agent)| agent).take(IDLE_MAX);
        let mut agents = self.books.keys().chain(least);
        agents.find_map(|name| {
            let (agent, account) = (self.world.agents.get(name)?, self.account(name)?);
            let source = judge(self.world, agent, account, ask, self.now_ms).ok()?;
            Some((name.clone(), source))
        })
    }

    /// The agent where the fewest and least important tasks have to be stopped; none at all where room is coming.
    fn best(&self, ask: &Ask<'_>) -> Option<(&'a Agent, Victims<'a>)> {
        let mut seen = BTreeSet::new();
        let mut deals: Vec<(&'a Agent, Deal<'a>)> = Vec::new();
        let ranked = self.world.by_rank();
        let ranked = ranked.take_while(|(rank, _)| self.rights.concerns(*rank));
        let ranked = ranked.map(|(_, agent)| agent);
        let pinned = ranked.filter(|agent| ask.pin.is_none_or(|pin| pin == *agent));
        let fresh = pinned.filter(|agent| seen.insert(*agent));
        for name in fresh.take(AGENTS_MAX) {
            let agent = self.world.agents.get(name).map(|agent| &**agent);
            let Some((agent, account)) = agent.zip(self.account(name)) else {
                continue;
            };
            match bid(self, agent, account, ask) {
                Bid::Coming => return Some((agent, Vec::new())),
                Bid::Deal(deal) => deals.push((agent, deal)),
                Bid::Nothing => {}
            }
            if deals.len() == DEALS_MAX {
                break;
            }
        }
        let best = deals.into_iter().min_by_key(|(_, deal)| deal.cost);
        best.map(|(agent, deal)| (agent, deal.victims))
    }

    /// The tasks have their place there, once the victims are gone.
    fn sit(
        &mut self,
        agent: &Name,
        want: &Want<'_>,
        source: &Source,
        victims: &[(&'a Arc<Task>, Why)],
    ) {
        let Some(account) = self.account(agent) else {
            return;
        };
        let mut books = account.without(victims.iter().map(|(task, _)| &***task));
        for task in &want.tasks {
            books = books.with(task, source);
        }
        self.books.insert(agent.clone(), books);
        let room = self.rooms.entry(agent.clone()).or_default();
        // A reservation of the pool holds its own.
        if source.is_none() {
            *room = plus(room, &want.room());
        }
    }

    fn account(&self, agent: &Name) -> Option<&Account> {
        self.books.get(agent).or_else(|| self.ledger.get(agent))
    }

    fn leaving(&self, agent: &Agent) -> impl Iterator<Item = &'a Task> {
        let here = self.world.tasks_on(&agent.name).map(|task| &**task);
        here.filter(move |task| self.is_leaving(task))
    }

    /// True for a task that is ending already, unless it does so for this unit: its books know that.
    pub(super) fn is_leaving(&self, task: &Task) -> bool {
        let ours = self
            .victims
            .iter()
            .any(|(victim, _)| victim.key == task.key);
        !ours && (is_stopping(task) || self.stopped.contains(&task.key))
    }

    /// Why the task may be stopped, if it may.
    pub(super) fn why(&self, task: &Task) -> Option<Why> {
        let known = self
            .victims
            .iter()
            .any(|(victim, _)| victim.key == task.key);
        let free = !known && !self.stopped.contains(&task.key);
        self.rights.why(task).filter(|_| free)
    }

    /// Whether these may be stopped beside all that were chosen before: guarantees and budgets allow it.
    pub(super) fn may_stop(&self, more: impl Iterator<Item = &'a Arc<Task>>) -> bool {
        let chosen = self.victims.iter().map(|(task, _)| *task);
        let all: Vec<&Task> = chosen.chain(more).map(|task| &**task).collect();
        self.rights.allow(&all) && self.budgets.may_stop_all(&all).is_ok()
    }
}
