//! `PlannedCounts`: the topology counts as they would be with the agents and tasks of a capacity plan.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use stoa_manifests::kinds::HOST_TOPOLOGY_KEYS;

use super::{AffinityProfile, TopologyCounts, TopologyRule};
use crate::ledger::{AffinityViolation, Ledger};
use crate::model::{CachedAgent, CachedTask, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::domain;

/// The changes of a plan, and the counts of the shapes that it has checked.
#[derive(Debug, Default)]
pub(crate) struct PlannedCounts {
    changes: Vec<PlannedChange>,
    has_anti_affinity: bool,
    /// By shape id: its counts, and how many changes they include.
    by_shape: BTreeMap<u64, (TopologyCounts, usize)>,
}

/// A task that joins (1) or leaves (-1) the plan's agent with this index.
#[derive(Debug)]
struct PlannedChange {
    profile: AffinityProfile,
    agent: usize,
    by: i32,
}

impl PlannedCounts {
    pub(crate) fn record(&mut self, task: &CachedTask, agent: usize, by: i32) {
        let profile = AffinityProfile::of(task);
        self.has_anti_affinity |= !profile.anti_affinity_terms.is_empty();
        self.changes.push(PlannedChange { profile, agent, by });
    }

    /// Returns the argument for [`Self::undo`].
    pub(crate) fn mark(&self) -> usize {
        self.changes.len()
    }

    /// Forgets the changes since the mark.
    pub(crate) fn undo(&mut self, mark: usize) {
        self.changes.truncate(mark);
        self.by_shape.retain(|_, (_, included)| *included <= mark);
    }

    /// Brings the shape's counts up to date, unless no rule can exclude it from an agent. `possible` are
    /// the agents that could be started for it. Returns the number of changes applied.
    pub(crate) fn prepare<'a>(
        &mut self,
        (cache, ledger): (&ObjectCache, &Ledger),
        shape: &TaskShape,
        agent_at: impl Fn(usize) -> &'a CachedAgent,
        possible: impl Iterator<Item = &'a CachedAgent>,
    ) -> usize {
        let (counts, included) = match self.by_shape.entry(shape.id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let copy = |counts: &TopologyCounts| {
                    (self.has_anti_affinity || counts.can_exclude()).then(|| counts.clone())
                };
                let Some(mut counts) = ledger.with_topology_counts(cache, shape, copy).flatten()
                else {
                    return 0;
                };
                // A further host is always possible, and would give every task one of its own.
                possible.for_each(|agent| counts.add_domains(shape, agent, &HOST_TOPOLOGY_KEYS));
                entry.insert((counts, 0))
            }
        };
        let new = &self.changes[std::mem::replace(included, self.changes.len())..];
        for change in new {
            let agent = agent_at(change.agent);
            if change.by > 0 {
                counts.add_domains(shape, agent, &[]);
            }
            counts.adjust(shape, &change.profile, agent, change.by);
        }
        new.len()
    }

    /// Checks a [prepared](Self::prepare) shape against an agent.
    ///
    /// # Errors
    /// Returns the violated rule.
    pub(crate) fn admits(
        &self,
        shape: &TaskShape,
        agent: &CachedAgent,
    ) -> Result<(), AffinityViolation> {
        let counts = self.by_shape.get(&shape.id);
        counts.map_or(Ok(()), |(counts, _)| counts.admits(agent))
    }

    /// Whether an agent that refuses the shape may take it once other tasks are planned.
    pub(crate) fn may_admit_later(&self, shape: &TaskShape) -> bool {
        let counts = self.by_shape.get(&shape.id).into_iter();
        let mut rules = counts.flat_map(|(counts, _)| &counts.rules);
        rules.any(|counts| {
            matches!(
                counts.rule,
                TopologyRule::Affinity | TopologyRule::HardSpread { .. }
            )
        })
    }
}

impl TopologyCounts {
    fn can_exclude(&self) -> bool {
        let is_soft = |rule| {
            matches!(
                rule,
                TopologyRule::Preferred(_) | TopologyRule::SoftSpread(_)
            )
        };
        !self.anti_affinity_counts.is_empty()
            || self.rules.iter().any(|counts| !is_soft(counts.rule))
    }

    /// Makes the spread constraints count the agent's domains, except those of the `skipped` keys.
    fn add_domains(&mut self, shape: &TaskShape, agent: &CachedAgent, skipped: &[&str]) {
        for counts in self
            .rules
            .iter_mut()
            .filter(|counts| !skipped.contains(&&*counts.key))
        {
            if counts
                .rule
                .policies()
                .is_some_and(|policies| policies.includes(shape, agent))
                && let Some(name) = domain(agent, &counts.key)
                && !counts.counts.contains_key(name)
            {
                counts.counts.insert(name.to_owned(), 0);
                *counts.histogram.entry(0).or_default() += 1;
            }
        }
    }
}
