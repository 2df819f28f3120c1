//! Indexes agents by the preemption rank of their tasks, so that a victim search need not scan all
//! agents.

use std::collections::BTreeMap;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedTask, InternedMap, ObjectKey, ObjectName};

/// The order in which tasks are preempted: revocable tasks first, then by ascending priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VictimRank {
    /// False for a revocable task.
    pub non_revocable: bool,
    /// The task's `spec.priority`.
    pub priority: i32,
}

impl VictimRank {
    /// Returns the rank of a task.
    #[must_use]
    pub(crate) fn from_task(task: &CachedTask) -> Self {
        Self {
            non_revocable: !task.is_revocable(),
            priority: task.priority,
        }
    }
}

/// The number of active tasks per rank and agent.
#[derive(Debug, Default)]
pub(super) struct VictimIndex {
    agents: BTreeMap<VictimRank, InternedMap<ObjectName, u32>>,
    /// The number of each framework's active tasks that have a preemption cost.
    with_costs: BTreeMap<ObjectKey, usize>,
    changes: u64,
}

impl ObjectCache {
    /// Returns the agents that have tasks of each rank, lowest rank first. An agent appears once
    /// per rank.
    pub(crate) fn by_rank(&self) -> impl Iterator<Item = (VictimRank, &ObjectName)> {
        let ranks = self.ranks.agents.iter();
        ranks.flat_map(|(rank, agents)| agents.iter().map(move |(agent, _)| (*rank, agent)))
    }

    /// Whether any active task of the framework has a preemption cost.
    pub(crate) fn has_preemption_costs(&self, framework: &ObjectKey) -> bool {
        self.ranks.with_costs.contains_key(framework)
    }

    /// Whether any revocable task is active.
    #[must_use]
    pub(crate) fn has_revocable(&self) -> bool {
        self.by_rank()
            .next()
            .is_some_and(|(rank, _)| !rank.non_revocable)
    }

    /// Returns a counter that increases whenever a task joins or leaves an agent, or changes its
    /// priority.
    #[must_use]
    pub(crate) fn task_churn(&self) -> u64 {
        self.ranks.changes
    }
}

impl VictimIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        self.count_costs(delta);

        let rank_and_agent = |task: &CachedTask| {
            if !task.is_active() {
                return None;
            }
            let agent = task.agent.clone()?;
            Some((VictimRank::from_task(task), agent))
        };
        let old = delta.old.as_deref().and_then(rank_and_agent);
        let new = delta.new.as_deref().and_then(rank_and_agent);
        if old == new {
            return;
        }
        self.changes += 1;
        if let Some((rank, agent)) = old {
            self.remove(rank, &agent);
        }
        if let Some((rank, agent)) = new {
            let agents = self.agents.entry(rank).or_default();
            *agents.get_or_insert_with(&agent, || 0) += 1;
        }
    }

    fn count_costs(&mut self, delta: &ObjectDelta<CachedTask>) {
        let has_cost = |task: &&CachedTask| task.preemption_cost != 0 && task.is_active();
        if let Some(new) = delta.new.as_deref().filter(has_cost) {
            *self.with_costs.entry(new.framework.clone()).or_default() += 1;
        }
        if let Some(old) = delta.old.as_deref().filter(has_cost)
            && let Some(count) = self.with_costs.get_mut(&old.framework)
        {
            *count -= 1;
            if *count == 0 {
                self.with_costs.remove(&old.framework);
            }
        }
    }

    fn remove(&mut self, rank: VictimRank, agent: &ObjectName) {
        let Some(agents) = self.agents.get_mut(&rank) else {
            return;
        };
        if let Some(count) = agents.get_mut(agent) {
            *count -= 1;
            if *count == 0 {
                agents.remove(agent);
            }
        }
        if agents.is_empty() {
            self.agents.remove(&rank);
        }
    }
}
