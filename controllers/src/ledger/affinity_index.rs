//! `AffinityIndex`: which tasks are on which agents, for inter-task affinity and topology spread.
//!
//! Only tasks with labels or anti-affinity are indexed, grouped by profile. A shape's counts are
//! computed on first use and then updated incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::TopologyCounts;
use super::topology_counts::{AffinityProfile, anti_affinity_terms};
use crate::model::{CachedAgent, CachedTask, ObjectName, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::{TaskLabels, allows, domain, required};

/// Counts with more queued changes than this are rebuilt on their next use.
const CHANGES_MAX: usize = 8_192;

/// Maximum domain entries across all cached counts, about 50 MB. The least recently used counts are
/// evicted first.
const DOMAINS_MAX: usize = 500_000;

/// Maximum number of shapes with cached counts.
const CACHED_SHAPES_MAX: usize = 1_024;

/// Namespace, labels, and the shape id if the task has anti-affinity (otherwise 0).
type ProfileKey = (ObjectName, Arc<TaskLabels>, u64);

/// Which tasks are on which agents. All accounts share the index, because the placement check only
/// receives an agent's account.
#[derive(Debug, Default)]
pub(crate) struct AffinityIndex(Mutex<AffinityIndexState>);

#[derive(Debug, Default)]
struct AffinityIndexState {
    /// By uid.
    tasks: BTreeMap<String, (ProfileKey, ObjectName)>,
    profiles: BTreeMap<ProfileKey, ProfileEntry>,
    /// By shape.
    counts_by_shape: BTreeMap<u64, CachedCounts>,
    /// Incremented when a shape's counts are added or evicted.
    generation: u64,
    /// The domains of each topology key, and the topology version at which they were collected.
    domains: BTreeMap<String, BTreeSet<String>>,
    topology: u64,
    /// Number of lookups, used as the LRU clock.
    lookups: u64,
}

/// The tasks that share a profile, counted per agent.
#[derive(Debug)]
struct ProfileEntry {
    profile: Arc<AffinityProfile>,
    on: BTreeMap<ObjectName, i32>,
    /// The shapes whose counts include these tasks, valid for `generation`.
    affected_shapes: Vec<u64>,
    generation: u64,
}

#[derive(Debug)]
struct CachedCounts {
    counts: TopologyCounts,
    /// Tasks added (1) or removed (-1) since the last lookup.
    changes: Vec<(Arc<AffinityProfile>, ObjectName, i32)>,
    /// The topology version at which the counts were built.
    topology: u64,
    last_used: u64,
}

impl AffinityIndex {
    fn state(&self) -> MutexGuard<'_, AffinityIndexState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a task on an agent. Returns whether that affects any cached counts.
    pub(super) fn add(&self, agent: &ObjectName, task: &CachedTask) -> bool {
        let affinity = task.shape.rules.as_ref().and_then(|w| w.affinity.as_ref());
        let avoids = affinity.is_some_and(|affinity| affinity.pod_anti_affinity.is_some());
        if task.labels.is_empty() && !avoids {
            return false;
        }
        let mut state = self.state();
        let state = &mut *state;
        let known = state.tasks.get(&task.meta.uid);
        let mut affects_counts = false;
        match known.map(|(_, at)| at.clone()) {
            Some(at) if at == *agent => return false,
            Some(at) => affects_counts = state.leave(&at, &task.meta.uid),
            None => {}
        }
        let namespace = task.key.namespace.clone();
        let shape = if avoids { task.shape.id } else { 0 };
        let ident = (namespace.clone(), Arc::clone(&task.labels), shape);
        let kind = state
            .profiles
            .entry(ident.clone())
            .or_insert_with(|| ProfileEntry {
                profile: Arc::new(AffinityProfile {
                    anti_affinity_terms: anti_affinity_terms(affinity, &namespace, &task.labels),
                    namespace,
                    labels: Arc::clone(&task.labels),
                }),
                on: BTreeMap::new(),
                affected_shapes: Vec::new(),
                generation: 0,
            });
        *kind.on.entry(agent.clone()).or_default() += 1;
        affects_counts |= state.note(&ident, agent, 1);
        let member = (ident, agent.clone());
        state.tasks.insert(task.meta.uid.clone(), member);
        affects_counts
    }

    /// Removes a task. Returns whether that affects any cached counts.
    pub(super) fn leave(&self, agent: &ObjectName, uid: &str) -> bool {
        self.state().leave(agent, uid)
    }

    /// Calls `look` with the shape's topology counts. Returns `None` if no other task affects the
    /// shape.
    pub(crate) fn with_topology_counts<R>(
        &self,
        cache: &ObjectCache,
        shape: &TaskShape,
        look: impl FnOnce(&TopologyCounts) -> R,
    ) -> Option<R> {
        TopologyCounts::relevant_rules(shape)?;
        self.state().counts(cache, shape).map(look)
    }
}

impl AffinityIndexState {
    fn leave(&mut self, agent: &ObjectName, uid: &str) -> bool {
        if self.tasks.get(uid).is_none_or(|(_, at)| at != agent) {
            return false;
        }
        let Some((ident, _)) = self.tasks.remove(uid) else {
            return false;
        };
        let affects_counts = self.note(&ident, agent, -1);
        if let Some(kind) = self.profiles.get_mut(&ident) {
            if let Some(count) = kind.on.get_mut(agent) {
                *count -= 1;
                if *count <= 0 {
                    kind.on.remove(agent);
                }
            }
            if kind.on.is_empty() {
                self.profiles.remove(&ident);
            }
        }
        affects_counts
    }

    /// Queues the change for all counts that include this profile. Returns whether there are any.
    fn note(&mut self, ident: &ProfileKey, agent: &ObjectName, by: i32) -> bool {
        let Some(kind) = self.profiles.get_mut(ident) else {
            return false;
        };
        if kind.generation != self.generation {
            let all = self.counts_by_shape.iter();
            let affected_shapes = all.filter(|(_, kept)| kept.counts.is_affected_by(&kind.profile));
            kind.affected_shapes = affected_shapes.map(|(shape, _)| *shape).collect();
            kind.generation = self.generation;
        }
        for shape in &kind.affected_shapes {
            if let Some(kept) = self.counts_by_shape.get_mut(shape)
                && kept.changes.len() <= CHANGES_MAX
            {
                let change = (Arc::clone(&kind.profile), agent.clone(), by);
                kept.changes.push(change);
            }
        }
        !kind.affected_shapes.is_empty()
    }

    fn counts(&mut self, cache: &ObjectCache, shape: &TaskShape) -> Option<&TopologyCounts> {
        self.lookups += 1;
        let topology = cache.topology();
        let known = self.counts_by_shape.get(&shape.id);
        let usable =
            |kept: &CachedCounts| kept.topology == topology && kept.changes.len() <= CHANGES_MAX;
        if !known.is_some_and(usable) {
            let kept = CachedCounts {
                counts: self.build_counts(cache, shape)?,
                changes: Vec::new(),
                topology,
                last_used: self.lookups,
            };
            if self.counts_by_shape.insert(shape.id, kept).is_none() {
                self.generation += 1;
                self.trim();
            }
        }
        let kept = self.counts_by_shape.get_mut(&shape.id)?;
        kept.last_used = self.lookups;
        for (company, agent, by) in kept.changes.drain(..) {
            if let Some(agent) = cache.agents.get(&agent) {
                kept.counts.shift(&company, agent, by);
            }
        }
        Some(&kept.counts)
    }

    /// Builds the counts for a shape from scratch.
    fn build_counts(&mut self, cache: &ObjectCache, shape: &TaskShape) -> Option<TopologyCounts> {
        let rules = TopologyCounts::relevant_rules(shape)?;
        if self.topology != cache.topology() {
            self.topology = cache.topology();
            self.domains.clear();
        }
        let picky = !shape.constraints.is_empty() || required(rules).is_some();
        let places = &mut self.domains;
        let mut counts = TopologyCounts::new(rules, |key| {
            if picky {
                return find(cache, key, |agent| allows(shape, agent));
            }
            let known = places.entry(key.to_owned());
            known.or_insert_with(|| find(cache, key, |_| true)).clone()
        });
        for kind in self.profiles.values() {
            if !counts.is_affected_by(&kind.profile) {
                continue;
            }
            for (agent, count) in &kind.on {
                if let Some(agent) = cache.agents.get(agent) {
                    counts.shift(&kind.profile, agent, *count);
                }
            }
        }
        Some(counts)
    }

    /// Evicts the least recently used counts until within the limits, keeping at least one.
    fn trim(&mut self) {
        let sizes = self.counts_by_shape.values().map(|kept| kept.counts.size());
        let mut places: usize = sizes.sum();
        while self.counts_by_shape.len() > 1
            && (places > DOMAINS_MAX || self.counts_by_shape.len() > CACHED_SHAPES_MAX)
        {
            let oldest = self
                .counts_by_shape
                .iter()
                .min_by_key(|(_, kept)| kept.last_used);
            let Some(shape) = oldest.map(|(shape, _)| *shape) else {
                return;
            };
            let gone = self.counts_by_shape.remove(&shape);
            places -= gone.map_or(0, |kept| kept.counts.size());
            self.generation += 1;
        }
    }
}

/// Returns the domains of a topology key that have a schedulable agent accepted by `will_do`.
fn find(
    cache: &ObjectCache,
    key: &str,
    will_do: impl Fn(&CachedAgent) -> bool,
) -> BTreeSet<String> {
    let agents = cache.agents.iter();
    let agents = agents.filter(|agent| agent.is_schedulable() && will_do(agent));
    let places: BTreeSet<&str> = agents.filter_map(|agent| domain(agent, key)).collect();
    places.into_iter().map(str::to_owned).collect()
}
