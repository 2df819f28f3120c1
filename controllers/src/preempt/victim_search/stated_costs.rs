//! Lets a framework say which of its tasks yield first, with the annotation `stoa.dev/preemption-cost`.
//!
//! Anybody can set any cost, so costs must not decide which framework loses tasks. The search therefore
//! ignores them at first. It is then repeated for each framework that has victims and costs, and may exchange
//! only that framework's victims.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{PlanDraft, VictimSearch};
use crate::model::{ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, VictimRank};
use crate::placement::ColocatedRequest;
use crate::preempt::candidate::VictimGroup;

/// Maximum number of frameworks for which one search is repeated.
const EXCHANGES_MAX: usize = 8;

/// The candidates of a search that may exchange the victims of one framework.
#[derive(Debug)]
pub(super) struct VictimExchange<'a> {
    framework: &'a ObjectKey,
    /// The highest rank among its victims so far.
    rank_max: VictimRank,
    /// The victims of other frameworks. None of their other tasks is a candidate.
    others: BTreeSet<&'a ObjectKey>,
    /// The agents of those victims, and then those of the framework's tasks, the cheapest first.
    agents: Vec<&'a ObjectName>,
}

impl<'a> VictimSearch<'a> {
    /// Returns a draft in which each framework loses the tasks that it values least.
    pub(super) fn apply_stated_costs(
        &mut self,
        start: &PlanDraft<'a>,
        members: &[ColocatedRequest<'_>],
        mut draft: PlanDraft<'a>,
    ) -> PlanDraft<'a> {
        let frameworks: BTreeSet<&'a ObjectKey> = draft
            .tasks()
            .map(|task| &task.framework)
            .filter(|framework| self.cache.has_preemption_costs(framework))
            .collect();

        for framework in frameworks.into_iter().take(EXCHANGES_MAX) {
            self.exchange = VictimExchange::new(self.cache, framework, &draft);
            if let Some(exchange) = &self.exchange
                && let Some(other) = self.cheapest_draft(start, members)
                && exchange.stated_costs(&other) < exchange.stated_costs(&draft)
            {
                draft = other;
            }
        }
        self.exchange = None;
        draft
    }
}

impl<'a> VictimExchange<'a> {
    /// Returns `None` if the framework has no victims in the draft.
    fn new(
        cache: &'a ObjectCache,
        framework: &'a ObjectKey,
        draft: &PlanDraft<'a>,
    ) -> Option<Self> {
        let own = draft.tasks().filter(|task| task.framework == *framework);
        let rank_max = own.map(|task| VictimRank::from_task(task)).max()?;

        let ranked = cache.by_rank().take_while(|(rank, _)| *rank <= rank_max);
        let agents: BTreeSet<&'a ObjectName> = ranked.map(|(_, agent)| agent).collect();
        let mut candidates: Vec<_> = agents
            .into_iter()
            .flat_map(|agent| cache.tasks_on(agent))
            .filter(|task| task.framework == *framework)
            .collect();
        candidates.sort_by_key(|task| (VictimRank::from_task(task), task.preemption_cost));

        let others = || draft.tasks().filter(|task| task.framework != *framework);
        let tasks = others().chain(candidates);
        Some(Self {
            framework,
            rank_max,
            others: others().map(|task| &task.key).collect(),
            agents: tasks.filter_map(|task| task.agent.as_ref()).collect(),
        })
    }

    pub(super) fn agents(&self) -> impl Iterator<Item = &'a ObjectName> {
        self.agents.iter().copied()
    }

    /// Whether the group is a candidate.
    pub(super) fn allows(&self, group: &VictimGroup<'_>) -> bool {
        group.tasks.iter().all(|task| {
            if task.framework == *self.framework {
                VictimRank::from_task(task) <= self.rank_max
            } else {
                self.others.contains(&task.key)
            }
        })
    }

    /// Returns the rank and the cost of a group of the framework. A gang has its members' highest.
    pub(super) fn stated_cost(&self, group: &VictimGroup<'_>) -> Option<(VictimRank, i32)> {
        let tasks = group.tasks.iter();
        let own = tasks.filter(|task| task.framework == *self.framework);
        let cost = own.map(|task| task.preemption_cost).max()?;
        Some((group.cost.rank, cost))
    }

    /// Returns the ranks and costs of the framework's victims, the highest first.
    fn stated_costs(&self, draft: &PlanDraft<'_>) -> Vec<(VictimRank, i32)> {
        let groups = draft.victims.iter().map(|(group, _)| group);
        let mut costs: Vec<_> = groups.filter_map(|group| self.stated_cost(group)).collect();
        costs.sort_by_key(|cost| Reverse(*cost));
        costs
    }
}
