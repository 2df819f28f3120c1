//! `AffinityIndex`: which tasks are on which agents, for inter-task affinity and topology spread.
//!
//! Tasks are grouped by `AffinityProfile`. Those without labels count too, since `{}` selects them. The
//! `TopologyCounts` of a task shape are computed on first use and then updated incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashMap;

use super::TopologyCounts;
use super::topology_counts::AffinityProfile;
use crate::model::{CachedAgent, CachedTask, ObjectName, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::{NamespaceLabels, TaskLabels, domain};

/// Maximum number of changes queued for one shape's cached topology counts. Beyond this limit, the
/// counts are rebuilt on their next use.
const CHANGES_MAX: usize = 8_192;

/// Number of queued changes that all shapes share equally (about 10 MB). Most shapes are those of
/// earlier rollouts, which are never used again.
const ALL_CHANGES_MAX: usize = 262_144;

/// Maximum number of domain entries in the cached topology counts of all shapes (about 50 MB). The
/// least recently used shape is evicted first.
const DOMAINS_MAX: usize = 500_000;

/// Maximum number of shapes with cached counts.
const CACHED_SHAPES_MAX: usize = 1_024;

/// Namespace, labels, the shape id if the task has anti-affinity (otherwise 0), and whether it is
/// only nominated.
type ProfileKey = (ObjectName, Arc<TaskLabels>, u64, bool);

/// Which tasks are on which agents. All accounts share the index, because the placement check only
/// receives an agent's account.
#[derive(Debug, Default)]
pub(crate) struct AffinityIndex(Mutex<AffinityIndexState>);

#[derive(Debug, Default)]
struct AffinityIndexState {
    /// The profile and agent of each indexed task, by task uid.
    tasks: HashMap<String, (ProfileKey, ObjectName)>,
    profiles: BTreeMap<ProfileKey, ProfileEntry>,
    /// Cached topology counts, by shape id.
    counts_by_shape: BTreeMap<u64, CachedCounts>,
    /// Incremented when a shape's counts are built or evicted.
    generation: u64,
    /// The domains of each topology key, as of `topology_version`.
    domains: BTreeMap<String, BTreeSet<String>>,
    /// The labels of all namespaces, as of `topology_version`.
    namespaces: Arc<NamespaceLabels>,
    topology_version: u64,
    /// Number of lookups, used as the LRU clock.
    lookups: u64,
}

/// The tasks that share a profile, counted per agent.
#[derive(Clone, Debug)]
struct ProfileEntry {
    profile: Arc<AffinityProfile>,
    by_agent: BTreeMap<ObjectName, i32>,
    /// The shapes whose topology counts include these tasks. The list is valid only while
    /// `generation` matches the index's generation.
    affected_shapes: Vec<u64>,
    generation: u64,
}

#[derive(Debug)]
struct CachedCounts {
    counts: TopologyCounts,
    /// Tasks added (1) or removed (-1) since the last lookup. `None` if there were too many.
    changes: Option<Vec<(Arc<AffinityProfile>, ObjectName, i32)>>,
    /// The topology version at which the counts were built.
    topology_version: u64,
    last_used: u64,
}

impl AffinityIndex {
    fn state(&self) -> MutexGuard<'_, AffinityIndexState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy without the cached counts.
    pub(super) fn copy(&self) -> Self {
        let state = self.state();
        Self(Mutex::new(AffinityIndexState {
            tasks: state.tasks.clone(),
            profiles: state.profiles.clone(),
            generation: state.generation + 1,
            namespaces: Arc::clone(&state.namespaces),
            topology_version: state.topology_version,
            ..AffinityIndexState::default()
        }))
    }

    /// Records a task on an agent. Returns whether that affects any cached counts.
    pub(super) fn add(&self, agent: &ObjectName, task: &CachedTask) -> bool {
        self.insert(agent, task, task.meta.uid.clone(), false)
    }

    /// Records or removes the nomination of a task. Returns whether that affects any cached counts.
    pub(super) fn set_nominated(
        &self,
        agent: &ObjectName,
        task: &CachedTask,
        is_nominated: bool,
    ) -> bool {
        // The task may be bound before its nomination ends, so the two have separate entries.
        let id = format!("nominated/{}", task.meta.uid);
        if is_nominated {
            self.insert(agent, task, id, true)
        } else {
            self.remove(agent, &id)
        }
    }

    fn insert(
        &self,
        agent: &ObjectName,
        task: &CachedTask,
        id: String,
        is_nominated: bool,
    ) -> bool {
        let affinity = task.shape.rules.as_ref().and_then(|w| w.affinity.as_ref());
        let avoids = affinity.is_some_and(|affinity| affinity.pod_anti_affinity.is_some());

        let mut state = self.state();
        let state = &mut *state;
        let known = state.tasks.get(&id);
        let mut affects_counts = false;
        match known.map(|(_, at)| at.clone()) {
            Some(at) if at == *agent => return false,
            Some(at) => affects_counts = state.remove(&at, &id),
            None => {}
        }
        let namespace = task.key.namespace.clone();
        let shape = if avoids { task.shape.id } else { 0 };
        let profile_key = (namespace, Arc::clone(&task.labels), shape, is_nominated);
        let entry = state
            .profiles
            .entry(profile_key.clone())
            .or_insert_with(|| ProfileEntry {
                profile: Arc::new(AffinityProfile {
                    is_nominated,
                    ..AffinityProfile::of(task)
                }),
                by_agent: BTreeMap::new(),
                affected_shapes: Vec::new(),
                generation: 0,
            });
        *entry.by_agent.entry(agent.clone()).or_default() += 1;
        affects_counts |= state.queue_change(&profile_key, agent, 1);
        let member = (profile_key, agent.clone());
        state.tasks.insert(id, member);
        affects_counts
    }

    /// Removes a task. Returns whether that affects any cached counts.
    pub(super) fn remove(&self, agent: &ObjectName, uid: &str) -> bool {
        self.state().remove(agent, uid)
    }

    /// Calls `read` with the shape's topology counts. Returns `None` if no other task affects the
    /// shape.
    pub(crate) fn with_topology_counts<R>(
        &self,
        cache: &ObjectCache,
        shape: &TaskShape,
        read: impl FnOnce(&TopologyCounts) -> R,
    ) -> Option<R> {
        TopologyCounts::relevant_rules(shape)?;
        self.state().counts(cache, shape).map(|counts| read(counts))
    }

    /// Whether the task is recorded on the agent that it names.
    pub(super) fn contains(&self, task: &CachedTask) -> bool {
        self.state().profile_of(task).is_some()
    }

    /// Whether the shape's rules would allow the agent without these tasks of that agent.
    pub(super) fn admits_without(
        &self,
        cache: &ObjectCache,
        shape: &TaskShape,
        agent: &CachedAgent,
        tasks: &[&Arc<CachedTask>],
    ) -> bool {
        let mut state = self.state();
        let profiles = Vec::from_iter(tasks.iter().filter_map(|task| state.profile_of(task)));
        state.counts(cache, shape).is_none_or(|counts| {
            // A copy of the counts would have an entry for every domain.
            for profile in &profiles {
                counts.adjust(shape, profile, agent, -1);
            }
            let is_admitted = counts.admits(agent).is_ok();
            for profile in &profiles {
                counts.adjust(shape, profile, agent, 1);
            }
            is_admitted
        })
    }
}

impl AffinityIndexState {
    fn profile_of(&self, task: &CachedTask) -> Option<Arc<AffinityProfile>> {
        let (key, agent) = self.tasks.get(&task.meta.uid)?;
        let entry = self.profiles.get(key)?;
        (task.agent.as_ref() == Some(agent)).then(|| Arc::clone(&entry.profile))
    }

    fn remove(&mut self, agent: &ObjectName, uid: &str) -> bool {
        if self.tasks.get(uid).is_none_or(|(_, at)| at != agent) {
            return false;
        }
        let Some((profile_key, _)) = self.tasks.remove(uid) else {
            return false;
        };
        let affects_counts = self.queue_change(&profile_key, agent, -1);
        if let Some(entry) = self.profiles.get_mut(&profile_key) {
            if let Some(count) = entry.by_agent.get_mut(agent) {
                *count -= 1;
                if *count <= 0 {
                    entry.by_agent.remove(agent);
                }
            }
            if entry.by_agent.is_empty() {
                self.profiles.remove(&profile_key);
            }
        }
        affects_counts
    }

    /// Queues the change for every shape whose cached counts include this profile. Returns whether
    /// there is such a shape.
    fn queue_change(&mut self, profile_key: &ProfileKey, agent: &ObjectName, by: i32) -> bool {
        let Some(entry) = self.profiles.get_mut(profile_key) else {
            return false;
        };
        if entry.generation != self.generation {
            let all = self.counts_by_shape.iter();
            let affected_shapes =
                all.filter(|(_, cached)| cached.counts.is_affected_by(&entry.profile));
            entry.affected_shapes = affected_shapes.map(|(shape, _)| *shape).collect();
            entry.generation = self.generation;
        }
        let limit = CHANGES_MAX.min(ALL_CHANGES_MAX / self.counts_by_shape.len().max(1));
        for shape in &entry.affected_shapes {
            let Some(cached) = self.counts_by_shape.get_mut(shape) else {
                continue;
            };
            cached.changes.take_if(|changes| changes.len() >= limit);
            if let Some(changes) = &mut cached.changes {
                changes.push((Arc::clone(&entry.profile), agent.clone(), by));
            }
        }
        !entry.affected_shapes.is_empty()
    }

    fn counts(&mut self, cache: &ObjectCache, shape: &TaskShape) -> Option<&mut TopologyCounts> {
        self.lookups += 1;
        let topology_version = cache.topology_version();
        let known = self.counts_by_shape.get(&shape.id);
        let usable = |cached: &CachedCounts| {
            cached.topology_version == topology_version && cached.changes.is_some()
        };
        if !known.is_some_and(usable) {
            let cached = CachedCounts {
                counts: self.build_counts(cache, shape)?,
                changes: Some(Vec::new()),
                topology_version,
                last_used: self.lookups,
            };
            // Rebuilt counts may include other profiles, because namespace labels may have changed.
            self.generation += 1;
            if self.counts_by_shape.insert(shape.id, cached).is_none() {
                self.evict_lru();
            }
        }
        let cached = self.counts_by_shape.get_mut(&shape.id)?;
        cached.last_used = self.lookups;
        for (profile, agent, by) in cached.changes.iter_mut().flat_map(std::mem::take) {
            if let Some(agent) = cache.agents.get(&agent) {
                cached.counts.adjust(shape, &profile, agent, by);
            }
        }
        Some(&mut cached.counts)
    }

    /// Builds the counts for a shape from scratch.
    fn build_counts(&mut self, cache: &ObjectCache, shape: &TaskShape) -> Option<TopologyCounts> {
        let rules = TopologyCounts::relevant_rules(shape)?;
        if self.topology_version != cache.topology_version() {
            self.topology_version = cache.topology_version();
            self.domains.clear();
            self.namespaces = Arc::new(namespace_labels(cache));
        }
        let domain_names = &mut self.domains;
        let mut counts = TopologyCounts::new(cache, rules, &self.namespaces, |key, policies| {
            if !policies.includes_all(shape) {
                return eligible_domains(cache, key, |agent| policies.includes(shape, agent));
            }
            let known = domain_names.entry(key.to_owned());
            known
                .or_insert_with(|| eligible_domains(cache, key, |_| true))
                .clone()
        });
        for entry in self.profiles.values() {
            if !counts.is_affected_by(&entry.profile) {
                continue;
            }
            for (agent, count) in &entry.by_agent {
                if let Some(agent) = cache.agents.get(agent) {
                    counts.adjust(shape, &entry.profile, agent, *count);
                }
            }
        }
        Some(counts)
    }

    /// Evicts the cached counts of the least recently used shapes until the size limits are met.
    /// Always keeps at least one shape.
    fn evict_lru(&mut self) {
        let sizes = self
            .counts_by_shape
            .values()
            .map(|cached| cached.counts.size());
        let mut domain_names: usize = sizes.sum();
        while self.counts_by_shape.len() > 1
            && (domain_names > DOMAINS_MAX || self.counts_by_shape.len() > CACHED_SHAPES_MAX)
        {
            let oldest = self
                .counts_by_shape
                .iter()
                .min_by_key(|(_, cached)| cached.last_used);
            let Some(shape) = oldest.map(|(shape, _)| *shape) else {
                return;
            };
            let gone = self.counts_by_shape.remove(&shape);
            domain_names -= gone.map_or(0, |cached| cached.counts.size());
            self.generation += 1;
        }
    }
}

fn namespace_labels(cache: &ObjectCache) -> NamespaceLabels {
    let labelled = cache.namespaces.iter().filter_map(|namespace| {
        let labels = namespace.object.metadata.labels.clone()?;
        Some((namespace.key.name.clone(), labels))
    });
    labelled.collect()
}

/// Returns the domains of a topology key that contain at least one schedulable or starting agent for
/// which `is_eligible` returns true.
fn eligible_domains(
    cache: &ObjectCache,
    key: &str,
    is_eligible: impl Fn(&CachedAgent) -> bool,
) -> BTreeSet<String> {
    let agents = cache.agents.iter();
    let agents = agents.filter(|agent| agent.counts_for_spread() && is_eligible(agent));
    let domain_names: BTreeSet<&str> = agents.filter_map(|agent| domain(agent, key)).collect();
    domain_names.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::Cacheable;
    use crate::time::UnixMillis;

    #[test]
    fn shapes_that_are_no_longer_used_keep_no_changes() {
        let spread = json!({
            "topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": {"app": "web"}},
        });
        let task = json!({
            "metadata": {"name": "t", "namespace": "n", "uid": "u", "labels": {"app": "web"}},
            "spec": {"framework": "f", "topologySpreadConstraints": [spread]},
        });
        let task = CachedTask::parse(serde_json::from_value(task).unwrap(), UnixMillis::EPOCH);
        let index = AffinityIndex::default();
        let cache = ObjectCache::default();
        let mut shape = TaskShape::clone(&task.shape);
        let agent = ObjectName::from("a");
        shape.rules.as_mut().unwrap().namespace = "n".into();
        let queued = || -> usize {
            let state = index.state();
            let all = state.counts_by_shape.values();
            all.filter_map(|cached| cached.changes.as_ref())
                .map(Vec::capacity)
                .sum()
        };
        for id in 0..CACHED_SHAPES_MAX as u64 {
            shape.id = id;
            index.with_topology_counts(&cache, &shape, |_| ()).unwrap();
        }
        for _ in 0..ALL_CHANGES_MAX / CACHED_SHAPES_MAX {
            assert!(index.add(&agent, &task) && index.remove(&agent, "u"));
            assert!(queued() <= ALL_CHANGES_MAX);
        }
        assert_eq!(queued(), 0);
        index.with_topology_counts(&cache, &shape, |_| ()).unwrap();
        index.add(&agent, &task);
        assert!(queued() > 0, "a shape that is used again is updated again");
    }
}
