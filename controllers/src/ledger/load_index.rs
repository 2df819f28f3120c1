//! `LoadIndex`: the open agents ordered by load, so that placement can find the best one without
//! scanning all.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::resources::{GPUS, REVOCABLE_CPUS, Ratio, Resources};

use super::AgentAccount;
use crate::model::InternedMap;
use crate::model::ObjectName;

/// An agent's utilisation of its most used resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AgentLoad {
    /// The exact fraction.
    pub(super) share: Ratio,
    /// `share` as a whole percentage, rounded down.
    pub(super) percent: usize,
}

/// An agent's sort key in the load index.
pub(super) type LoadRank = (Ratio, ObjectName);

/// A bucket's `ceiling` is recomputed when the number of removals exceeds twice the number of
/// agents in the bucket plus this constant.
const CEILING_SLACK: usize = 16;

/// What makes a task avoid an agent. Tasks try the tiers in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AgentTier {
    pub has_gpus: bool,
    /// Whether its group would stop it if it were empty.
    pub is_removable: bool,
}

impl AgentTier {
    pub(crate) fn of(account: &AgentAccount) -> Self {
        Self {
            has_gpus: has_gpus(account.total()),
            is_removable: account.is_removable,
        }
    }

    fn index(self) -> usize {
        2 * usize::from(self.has_gpus) + usize::from(self.is_removable)
    }
}

/// Whether the resources include `gpus`, or an extended resource such as `nvidia.com/gpu`.
pub(crate) fn has_gpus(resources: &Resources) -> bool {
    let mut scalars = resources.scalars();
    scalars.any(|(name, amount)| (name == GPUS || name.ends_with("/gpu")) && !amount.is_zero())
}

/// The open agents whose load rounds down to the same percentage.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadBucket {
    ranks: BTreeSet<LoadRank>,
    /// `ranks` split by `AgentTier`. `None` until an agent of a later tier enters the bucket.
    tiers: Option<[BTreeSet<LoadRank>; 4]>,
    /// Upper bound on the free scalars of any agent in the bucket.
    ceiling: Resources,
    /// Number of agents removed or changed since the ceiling was computed.
    removals: usize,
}

/// The open agents by load.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadIndex {
    /// The buckets, keyed by load in whole percent.
    buckets: BTreeMap<usize, LoadBucket>,
    /// Agents with unused reservations, by the reservation's pool.
    reserved_agents: BTreeMap<ObjectName, BTreeSet<LoadRank>>,
}

impl AgentLoad {
    pub(super) const ZERO: Self = Self {
        share: Ratio::ZERO,
        percent: 0,
    };

    /// Computes the load of an agent from its capacity and free resources.
    pub(super) fn new(total: &Resources, free: &Resources) -> Self {
        let mut max = Self::ZERO;
        for (name, all) in total.scalars().filter(|(name, _)| *name != REVOCABLE_CPUS) {
            let taken = all.saturating_sub(free.get(name)).as_u128();
            let Some(share) = Ratio::new(taken, all.as_u128()) else {
                continue;
            };
            if share > max.share {
                let percent = usize::try_from(taken * 100 / all.as_u128()).unwrap_or(100);
                max = Self { share, percent };
            }
        }
        max
    }
}

impl LoadBucket {
    /// Returns false if no agent in the bucket can fit `amount`.
    pub(crate) fn may_fit(&self, amount: &Resources) -> bool {
        let mut scalars = amount.scalars();
        scalars.all(|(name, amount)| amount <= self.ceiling.get(name))
    }

    /// Iterates over all agents by ascending load, then by name.
    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &LoadRank> {
        self.ranks.iter()
    }

    /// Iterates over a tier, or all agents, by ascending load, then by name.
    pub(crate) fn ascending(&self, tier: Option<AgentTier>) -> impl Iterator<Item = &LoadRank> {
        self.ranks_in(tier).iter()
    }

    /// Iterates over a tier, or all agents, by descending load, then by ascending name.
    pub(crate) fn descending(&self, tier: Option<AgentTier>) -> impl Iterator<Item = &LoadRank> {
        descending(self.ranks_in(tier))
    }

    fn ranks_in(&self, tier: Option<AgentTier>) -> &BTreeSet<LoadRank> {
        static EMPTY: BTreeSet<LoadRank> = BTreeSet::new();
        match (tier.map(AgentTier::index), &self.tiers) {
            (None, _) | (Some(0), None) => &self.ranks,
            (Some(_), None) => &EMPTY,
            (Some(index), Some(tiers)) => &tiers[index],
        }
    }

    fn insert(&mut self, rank: LoadRank, tier: AgentTier) {
        if tier.index() > 0 && self.tiers.is_none() {
            self.tiers.insert(Default::default())[0] = self.ranks.clone();
        }
        if let Some(tiers) = &mut self.tiers {
            tiers[tier.index()].insert(rank.clone());
        }
        self.ranks.insert(rank);
    }

    fn remove(&mut self, rank: &LoadRank) {
        for tier in self.tiers.iter_mut().flatten() {
            tier.remove(rank);
        }
        self.ranks.remove(rank);
        self.removals += 1;
    }

    /// Whether the ceiling may be far too high and should be recomputed.
    fn is_ceiling_stale(&self) -> bool {
        self.removals > 2 * self.ranks.len() + CEILING_SLACK
    }
}

/// Iterates by descending load, then by ascending name.
fn descending(ranks: &BTreeSet<LoadRank>) -> impl Iterator<Item = &LoadRank> {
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

fn raise_ceiling(ceiling: &mut Resources, free_bound: &Resources) {
    for (name, amount) in free_bound.scalars() {
        if amount > ceiling.get(name) {
            ceiling.set(name, amount);
        }
    }
}

impl LoadIndex {
    /// Inserts an agent that has opened or changed. `free_bound` is the agent's uncharged
    /// resources, reserved or not. `pools` lists the pools that have unused reservations on the
    /// agent.
    pub(super) fn insert(
        &mut self,
        agent: &ObjectName,
        load: AgentLoad,
        tier: AgentTier,
        free_bound: &Resources,
        pools: &[ObjectName],
    ) {
        let level = self.buckets.entry(load.percent).or_default();
        level.insert((load.share, agent.clone()), tier);
        raise_ceiling(&mut level.ceiling, free_bound);
        for pool in pools {
            let agents = self.reserved_agents.entry(pool.clone()).or_default();
            agents.insert((load.share, agent.clone()));
        }
    }

    /// Removes an agent that is closing or about to change. Returns the key of the agent's bucket
    /// if that bucket's ceiling must be recomputed.
    #[must_use = "the bucket's ceiling must be recomputed"]
    pub(super) fn remove(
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
        let level = self.buckets.get_mut(&load.percent)?;
        level.remove(&rank);
        if level.ranks.is_empty() {
            self.buckets.remove(&load.percent);
            return None;
        }
        level.is_ceiling_stale().then_some(load.percent)
    }

    /// Recomputes a bucket's ceiling.
    pub(super) fn recompute_ceiling(
        &mut self,
        percent: usize,
        accounts: &InternedMap<ObjectName, AgentAccount>,
    ) {
        let Some(level) = self.buckets.get_mut(&percent) else {
            return;
        };
        let mut ceiling = Resources::default();
        let members = level.ranks.iter();
        for account in members.filter_map(|(_, agent)| accounts.get(agent)) {
            raise_ceiling(&mut ceiling, &account.usable_upper_bound());
        }
        level.ceiling = ceiling;
        level.removals = 0;
    }

    /// Returns the buckets, least loaded first.
    pub(super) fn buckets(&self) -> impl DoubleEndedIterator<Item = &LoadBucket> {
        self.buckets.values()
    }

    /// Returns the agents with unused reservations for exactly this pool. The least loaded agent
    /// comes first if `min_first` is set, otherwise the most loaded.
    pub(super) fn reserved_agents(
        &self,
        pool: &str,
        min_first: bool,
    ) -> impl Iterator<Item = &LoadRank> {
        let agents = self.reserved_agents.get(pool);
        // The two orders have different iterator types, so chain them and leave one empty.
        let (rising, falling) = if min_first {
            (agents, None)
        } else {
            (None, agents.map(descending))
        };
        rising
            .into_iter()
            .flatten()
            .chain(falling.into_iter().flatten())
    }
}
