//! Scores an external framework's pending tasks with the built-in rules (decision 072): on its offers, and on
//! the free capacity that it can choose.

mod capacity;
mod scorer;

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::accept::{PlacementScores, ScoredTask};
use stoa_manifests::kinds::Scheduler;
use stoa_manifests::resources::Resources;

use self::capacity::ChoosableCapacity;
use self::scorer::ClassScorer;
use super::ControllerCore;
use crate::allocator::CheckedLaunch;
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName};
use crate::queue::{SchedulingQueue, SchedulingUnit, request_id};
use crate::time::UnixMillis;

/// How many tasks a response lists. Their names take about 0.5 MB.
const TASKS_MAX: usize = 16_384;

/// After this many pairs of a class and an agent, further classes are not scored. Their scores take about 3 MB.
const CHECKS_MAX: usize = 32_768;

/// However many classes there are, each is scored on this many agents: as many as the built-in scheduler compares.
const AGENTS_MIN: usize = 256;

/// The agents that scores cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScoreScope {
    /// Those of the framework's offers.
    Offers,
    /// Also those on which it can choose free capacity.
    AllAgents,
}

/// For each framework whose last response could not have all agents, the last one that it had.
pub(super) type ScoreCursors = BTreeMap<ObjectKey, ObjectName>;

/// Tasks that get the same scores.
struct ScoreClass<'a> {
    /// The first unit with such a task.
    unit: &'a SchedulingUnit,
    task: &'a Arc<CachedTask>,
    /// The pools that may be charged, best first.
    pools: Vec<ObjectName>,
}

impl ControllerCore {
    /// Returns the framework's scores, or `None` until all objects are known. A step must follow.
    pub fn scores(
        &mut self,
        key: &ObjectKey,
        scope: ScoreScope,
        now: UnixMillis,
    ) -> Option<PlacementScores> {
        if !self.synced || !self.cache.is_complete() {
            return None;
        }
        self.allocator.set_time(now);
        // The scheduler may notice the end of a backoff before the timer does.
        self.queue.unpark_due(&self.cache, now);
        let framework = self.cache.frameworks.get(key);
        let Some(framework) = framework.filter(|known| known.scheduler == Scheduler::External)
        else {
            return Some(PlacementScores::default());
        };

        let after = self.score_cursors.remove(key);
        let (scores, last) = self.score_framework(framework, scope, after.as_ref(), now);
        if let Some(last) = last {
            let frameworks = &self.cache.frameworks;
            self.score_cursors
                .retain(|other, _| frameworks.get(other).is_some());
            self.score_cursors.insert(key.clone(), last);
        }
        Some(scores)
    }

    /// Also returns the last agent, if the scores have only a part of them. That part starts `after` this one.
    fn score_framework(
        &self,
        framework: &CachedFramework,
        scope: ScoreScope,
        after: Option<&ObjectName>,
        now: UnixMillis,
    ) -> (PlacementScores, Option<ObjectName>) {
        let units = self.units_to_score(&framework.key);
        let (mut classes, mut listed) = self.classify(framework, &units);
        let offers = self.offers_by_agent(&framework.key);
        let mut capacity = (scope == ScoreScope::AllAgents).then(|| {
            let agents_max = (CHECKS_MAX / classes.len().max(1)).max(AGENTS_MIN);
            ChoosableCapacity::find((self, now), framework, &classes, agents_max, after)
        });

        let agent_count = offers.len() + capacity.as_ref().map_or(0, ChoosableCapacity::len);
        classes.truncate(CHECKS_MAX.div_ceil(agent_count.max(1)));
        for task in listed.iter_mut().flatten() {
            task.class.take_if(|index| *index >= classes.len());
        }

        let mut scorer = ClassScorer::new(self, now);
        let by_class = classes.iter().map(|class| {
            let mut by_agent = scorer.score_offers(&offers, class);
            if let Some(capacity) = &mut capacity {
                capacity.score(&mut scorer, class, &mut by_agent);
            }
            scorer.avoid_freed_for_others(&offers, class, &mut by_agent);
            by_agent
        });
        let mut scores = PlacementScores {
            units: listed,
            classes: by_class.collect(),
            ..PlacementScores::default()
        };
        let Some(capacity) = capacity else {
            return (scores, None);
        };
        scores.headroom = capacity.headroom(&classes);
        scores.capacity = Some(capacity.describe());
        (scores, capacity.last_agent())
    }

    /// Returns the framework's units in order, as the scheduler sees them when it decides again.
    fn units_to_score(&self, framework: &ObjectKey) -> Vec<SchedulingUnit> {
        let mut units = self.queue.ordered_units(&self.cache, framework, TASKS_MAX);
        // The queue enlarges tasks to the smallest offer.
        for task in units.iter_mut().flat_map(|unit| &mut unit.tasks) {
            if let Some(stored) = self.cache.tasks.get(&task.key) {
                *task = Arc::clone(stored);
            }
        }
        Vec::from_iter(units.into_iter().map(SchedulingUnit::without_choices))
    }

    /// Returns the classes in the order of their first tasks, and the tasks of each unit with their class.
    fn classify<'a>(
        &self,
        framework: &CachedFramework,
        units: &'a [SchedulingUnit],
    ) -> (Vec<ScoreClass<'a>>, Vec<Vec<ScoredTask>>) {
        let shares = self.allocator.shares();
        let total = self.allocator.ledger().total();
        let mut classes = Vec::new();
        let mut indexes = BTreeMap::new();
        let mut listed = Vec::new();
        for unit in units {
            let pools =
                SchedulingQueue::candidate_pools(&self.cache, shares, total, framework, unit);
            let gang = (unit.tasks.len() > 1, unit.colocated, &unit.pinned_agent);
            let tasks = unit.tasks.iter().map(|task| {
                let failures = self.cache.failures_of(task).map(|failures| failures.id());
                let key = (request_id(task), failures, gang, pools.clone());
                let index = *indexes.entry(key).or_insert_with(|| {
                    let pools = pools.clone();
                    classes.push(ScoreClass { unit, task, pools });
                    classes.len() - 1
                });
                ScoredTask {
                    name: task.key.name.to_string(),
                    class: Some(index),
                }
            });
            listed.push(tasks.collect());
        }
        (classes, listed)
    }

    /// Returns the open offers of each agent and pool, as one accept would combine them.
    fn offers_by_agent(&self, framework: &ObjectKey) -> Vec<CheckedLaunch> {
        let mut combined = BTreeMap::<_, (Vec<ObjectKey>, Resources)>::new();
        let own = self.allocator.offers().for_framework(framework);
        for offer in own.filter(|offer| offer.may_be_accepted() && !offer.is_withdrawn()) {
            let (keys, sum) = combined
                .entry((&offer.target.agent, &offer.pool))
                .or_default();
            keys.push(offer.key.clone());
            *sum = sum.saturating_add(&offer.resources.clone().into_regular());
        }
        let launches = combined.into_values().filter_map(|(keys, sum)| {
            let mut launch =
                CheckedLaunch::start(self.allocator.offers(), &self.cache, keys, sum).ok()?;
            // Holds depend on a task's duration, which differs within a class. The accept checks them.
            launch.capacity.held = Resources::default();
            Some(launch)
        });
        launches.collect()
    }
}
