//! `LoadIndex`: the open agents ordered by load, so that placement can find the best one without
//! scanning all.

use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::{Ratio, Resources};

use super::AgentAccount;
use crate::model::ObjectName;

/// An agent's utilisation of its most used resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AgentLoad {
    /// The exact fraction.
    pub(super) share: Ratio,
    /// The same in whole percent, rounded down.
    pub(super) percent: usize,
}

/// An agent's sort key in the load index.
pub(super) type LoadRank = (Ratio, ObjectName);

/// A bucket's ceiling is recomputed once its removals exceed twice its size plus this slack.
const SLACK: usize = 16;

/// The open agents whose load rounds down to the same percentage.
#[derive(Debug, Default)]
pub(crate) struct LoadBucket {
    ranks: BTreeSet<LoadRank>,
    /// Upper bound on the free scalars of any agent in the bucket.
    ceiling: Resources,
    /// Number of agents removed or changed since the ceiling was computed.
    shrunk: usize,
}

/// The open agents by load.
#[derive(Debug, Default)]
pub(super) struct LoadIndex {
    /// By percent.
    levels: BTreeMap<usize, LoadBucket>,
    /// Agents with unused reservations, by the reservation's pool.
    reserved_agents: BTreeMap<ObjectName, BTreeSet<LoadRank>>,
}

impl AgentLoad {
    pub(super) const NONE: Self = Self {
        share: Ratio::ZERO,
        percent: 0,
    };

    /// Computes the load of an agent from its capacity and free resources.
    pub(super) fn of(total: &Resources, free: &Resources) -> Self {
        let mut most = Self::NONE;
        for (name, all) in total.scalars() {
            let taken = all.saturating_sub(free.get(name)).wide();
            let Some(share) = Ratio::new(taken, all.wide()) else {
                continue;
            };
            if share > most.share {
                let percent = usize::try_from(taken * 100 / all.wide()).unwrap_or(100);
                most = Self { share, percent };
            }
        }
        most
    }
}

impl LoadBucket {
    /// Returns false if no agent in the bucket can fit `amount`.
    pub(crate) fn may_hold(&self, amount: &Resources) -> bool {
        let mut scalars = amount.scalars();
        scalars.all(|(name, amount)| amount <= self.ceiling.get(name))
    }

    /// Iterates by ascending load, then by name.
    pub(crate) fn rising(&self) -> impl DoubleEndedIterator<Item = &LoadRank> {
        self.ranks.iter()
    }

    /// Iterates by descending load, then by ascending name.
    pub(crate) fn falling(&self) -> impl Iterator<Item = &LoadRank> {
        falling(&self.ranks)
    }

    fn leave(&mut self, rank: &LoadRank) {
        self.ranks.remove(rank);
        self.shrunk += 1;
    }

    /// Whether the ceiling may be far too high and should be recomputed.
    fn is_loose(&self) -> bool {
        self.shrunk > 2 * self.ranks.len() + SLACK
    }
}

/// Iterates by descending load, then by ascending name.
fn falling(ranks: &BTreeSet<LoadRank>) -> impl Iterator<Item = &LoadRank> {
    // The empty name sorts first, so it marks the start of each load value.
    let none = ObjectName::from("");
    let mut passed: Option<Ratio> = None;
    let loads = std::iter::from_fn(move || {
        let next = match passed {
            None => ranks.last(),
            Some(share) => ranks.range(..(share, none.clone())).next_back(),
        };
        let share = next?.0;
        passed = Some(share);
        let from = ranks.range((share, none.clone())..);
        Some(from.take_while(move |rank| rank.0 == share))
    });
    loads.flatten()
}

fn raise(ceiling: &mut Resources, brim: &Resources) {
    for (name, amount) in brim.scalars() {
        if amount > ceiling.get(name) {
            ceiling.set(name, amount);
        }
    }
}

impl LoadIndex {
    /// Inserts an agent that opened or changed. `brim` is its uncharged resources, reserved or not.
    /// `pools` have unused reservations on it.
    pub(super) fn enter(
        &mut self,
        agent: &ObjectName,
        load: AgentLoad,
        brim: &Resources,
        pools: &[ObjectName],
    ) {
        let level = self.levels.entry(load.percent).or_default();
        level.ranks.insert((load.share, agent.clone()));
        raise(&mut level.ceiling, brim);
        for pool in pools {
            let agents = self.reserved_agents.entry(pool.clone()).or_default();
            agents.insert((load.share, agent.clone()));
        }
    }

    /// Removes an agent that closes or is about to change. Returns its bucket if the ceiling must
    /// be recomputed.
    #[must_use = "the bucket's ceiling must be recomputed"]
    pub(super) fn leave(
        &mut self,
        agent: &ObjectName,
        load: AgentLoad,
        pools: &[ObjectName],
    ) -> Option<usize> {
        let rank = (load.share, agent.clone());
        for pool in pools {
            if let Some(agents) = self.reserved_agents.get_mut(pool) {
                agents.remove(&rank);
                if agents.is_empty() {
                    self.reserved_agents.remove(pool);
                }
            }
        }
        let level = self.levels.get_mut(&load.percent)?;
        level.leave(&rank);
        if level.ranks.is_empty() {
            self.levels.remove(&load.percent);
            return None;
        }
        level.is_loose().then_some(load.percent)
    }

    /// Recomputes a bucket's ceiling.
    pub(super) fn recompute_ceiling(
        &mut self,
        percent: usize,
        accounts: &BTreeMap<ObjectName, AgentAccount>,
    ) {
        let Some(level) = self.levels.get_mut(&percent) else {
            return;
        };
        let mut ceiling = Resources::default();
        let members = level.ranks.iter();
        for account in members.filter_map(|(_, agent)| accounts.get(agent)) {
            raise(&mut ceiling, &account.free_upper_bound());
        }
        level.ceiling = ceiling;
        level.shrunk = 0;
    }

    /// Returns the buckets, least loaded first.
    pub(super) fn levels(&self) -> impl DoubleEndedIterator<Item = &LoadBucket> {
        self.levels.values()
    }

    /// Returns the agents with unused reservations for exactly this pool, least or most loaded
    /// first.
    pub(super) fn reserved_agents(
        &self,
        pool: &str,
        least_first: bool,
    ) -> impl Iterator<Item = &LoadRank> {
        let agents = self.reserved_agents.get(pool);
        let rising = agents.filter(|_| least_first).into_iter().flatten();
        let falling = agents.filter(|_| !least_first).map(falling);
        rising.chain(falling.into_iter().flatten())
    }
}
