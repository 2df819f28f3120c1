//! Sums over tasks, offers and reservations: by framework, by agent and by pool.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{Offer, OfferPhase};
use manifests::lifecycle::TaskState;
use manifests::resources::{Milli, Resources};

use super::board::{Board, Key, id_of};
use super::card::Card;
use super::message::is_over;

/// What a framework, an agent or a pool has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sum<'a> {
    /// Used by tasks and executors that have not ended.
    pub(crate) used: Resources,
    /// In offers that stand.
    pub(crate) offered: Resources,
    /// Held by reservations, by pool.
    pub(crate) reserved: BTreeMap<&'a str, Resources>,
    /// Tasks in each state.
    pub(crate) states: BTreeMap<TaskState, u64>,
    /// The agents of a framework; the frameworks of an agent, by id.
    pub(crate) peers: BTreeSet<&'a str>,
    /// Ids of the frameworks that work for a pool.
    pub(crate) members: Vec<String>,
    /// The offers that stand.
    pub(crate) offers: Vec<(&'a str, &'a Offer)>,
    /// True for an agent that runs tasks which the board may lack.
    is_known_busy: bool,
}

impl Sum<'_> {
    /// Tasks in this state.
    pub(crate) fn in_state(&self, state: TaskState) -> u64 {
        self.states.get(&state).copied().unwrap_or_default()
    }

    /// True while a task runs.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_known_busy || self.states.keys().any(|state| state.is_active())
    }

    fn count(&mut self, card: &Card) {
        if card.state.is_active() {
            add(&mut self.used, &card.resources);
        }
        if card.is_task() {
            *self.states.entry(card.state).or_default() += 1;
        }
    }
}

/// All sums over a board.
#[derive(Debug, Default)]
pub(crate) struct Tally<'a> {
    /// By namespace and name.
    pub(crate) frameworks: BTreeMap<(&'a str, &'a str), Sum<'a>>,
    /// By name.
    pub(crate) agents: BTreeMap<&'a str, Sum<'a>>,
    /// By name. What a pool has, those above it have too.
    pub(crate) pools: BTreeMap<&'a str, Sum<'a>>,
    /// Over everything.
    pub(crate) all: Sum<'a>,
    /// The first pool of each framework.
    first: BTreeMap<(&'a str, &'a str), &'a str>,
    /// Frameworks that have ended for good.
    over: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Tally<'a> {
    /// Adds everything up.
    pub(crate) fn of(board: &'a Board) -> Self {
        let mut tally = Self::default();
        for (key, framework) in board.frameworks.iter() {
            let short = (key.0.as_str(), key.1.as_str());
            tally.first.insert(short, &framework.spec.pool);
            if is_over(framework) {
                tally.over.insert(short);
                continue;
            }
            for pool in std::iter::once(&framework.spec.pool).chain(&framework.spec.pools) {
                let id = id_of(key, framework);
                tally.pools.entry(pool).or_default().members.push(id);
            }
        }
        for (key, card) in board.tasks.iter() {
            tally.task(key, card);
        }
        for agent in board.busy_agents.iter() {
            tally.agents.entry(agent).or_default().is_known_busy = true;
        }
        for (key, offer) in board.offers.iter() {
            tally.offer(key, offer);
        }
        for reservation in board.reservations.values() {
            let held = reservation.spec.resources.exact().unwrap_or_default();
            let pool = reservation.spec.pool.as_str();
            for agent in reservation.status.iter().flat_map(|status| &status.agents) {
                let on_agent = tally.agents.entry(agent).or_default();
                add(on_agent.reserved.entry(pool).or_default(), &held);
                let of_pool = tally.pools.entry(pool).or_default();
                add(of_pool.reserved.entry(pool).or_default(), &held);
            }
        }
        tally
    }

    /// The pool that a task is charged to.
    pub(crate) fn pool(&self, namespace: &str, card: &'a Card) -> &'a str {
        let own = card.pool.as_deref();
        let first = || {
            self.first
                .get(&(namespace, card.framework.as_str()))
                .copied()
        };
        own.or_else(first).unwrap_or(mesos::names::EVERYBODY)
    }

    /// True if the task's framework has ended for good.
    pub(crate) fn is_over(&self, namespace: &str, card: &Card) -> bool {
        self.over.contains(&(namespace, card.framework.as_str()))
    }

    fn task(&mut self, (namespace, _): &'a Key, card: &'a Card) {
        let pool = self.pool(namespace, card);
        self.all.count(card);
        let framework = self
            .frameworks
            .entry((namespace.as_str(), card.framework.as_str()));
        let framework = framework.or_default();
        framework.count(card);
        framework.peers.insert(&card.agent);
        let agent = self.agents.entry(&card.agent).or_default();
        agent.count(card);
        agent.peers.insert(&card.framework_id);
        for pool in upwards(pool) {
            self.pools.entry(pool).or_default().count(card);
        }
    }

    fn offer(&mut self, (namespace, name): &'a Key, offer: &'a Offer) {
        let phase = offer.status.as_ref().map(|status| status.phase);
        if phase.unwrap_or_default() != OfferPhase::Open {
            return;
        }
        let resources = offer.spec.resources.exact().unwrap_or_default();
        let framework = self
            .frameworks
            .entry((namespace.as_str(), offer.spec.framework.as_str()));
        let framework = framework.or_default();
        framework.offers.push((name.as_str(), offer));
        add(&mut framework.offered, &resources);
        self.all.offers.push((name.as_str(), offer));
        add(&mut self.all.offered, &resources);
        let agent = self.agents.entry(&offer.spec.agent).or_default();
        add(&mut agent.offered, &resources);
        for pool in upwards(&offer.spec.pool) {
            add(&mut self.pools.entry(pool).or_default().offered, &resources);
        }
    }
}

/// A pool, and those above it.
fn upwards(pool: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pool), |pool| {
        pool.rsplit_once('.').map(|(above, _)| above)
    })
}

/// Adds to a sum. What is too much to count stays at the most; ports are counted once.
pub(crate) fn add(total: &mut Resources, more: &Resources) {
    for (name, amount) in more.scalars() {
        let sum = total.get(name).checked_add(amount);
        total.set(name, sum.unwrap_or(Milli::MAX));
    }
    if !more.ports().is_empty() {
        let ports = total.ports().union(more.ports());
        total.set_ports(ports);
    }
}
