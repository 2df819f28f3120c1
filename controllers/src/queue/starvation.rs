//! Starvation prevention: finds classes that have waited so long that capacity should be held for
//! them. Otherwise small tasks would take all freed capacity, and a gang or a large task would
//! never fit.

use std::collections::BTreeMap;

use manifests::resources::Resources;

use super::{SchedulingQueue, TaskClass};
use crate::model::{ObjectKey, ObjectName, saturating_add};
use crate::object_cache::ObjectCache;

/// How long the head of the queue may starve while other tasks take the freed capacity. A pool's
/// ageing period can shorten it.
const STARVATION_MS: u64 = 600_000;

/// A starved task class. Capacity should be held for its first scheduling unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StarvedClass {
    /// The default pool of the class's framework.
    pub pool: ObjectName,
    /// The framework that the class belongs to.
    pub framework: ObjectKey,
    /// The class. [`SchedulingQueue::peek_unit`] returns its unit.
    pub class: TaskClass,
    /// When the class last made progress, in Unix milliseconds.
    pub since_ms: u64,
}

/// Maximum number of classes examined per framework. More than one is examined, because the first
/// classes may request more than the whole cluster has.
const CLASSES_MAX: usize = 8;

impl SchedulingQueue {
    /// Returns at most one starved class per pool. A class is starved once it has lacked free
    /// capacity for the pool's ageing period or for ten minutes, whichever is shorter. Each
    /// framework contributes the first starved class in its queue; among a pool's frameworks, the
    /// class that has waited longest is chosen. Units larger than the whole cluster are skipped;
    /// the size of individual agents is not checked.
    ///
    /// Call this after an allocation round, when every class that did not fit is blocked. It visits
    /// each framework with pending tasks.
    #[must_use]
    pub(crate) fn starved_classes(&self, cache: &ObjectCache, now_ms: u64) -> Vec<StarvedClass> {
        let mut chosen: BTreeMap<&ObjectName, StarvedClass> = BTreeMap::new();
        for (key, queue) in &self.frameworks {
            let Some(framework) = cache.frameworks.get(key) else {
                continue;
            };
            let ageing_ms = queue.order().ageing_ms().unwrap_or(STARVATION_MS);
            let due =
                |since_ms: u64| since_ms.saturating_add(ageing_ms.min(STARVATION_MS)) <= now_ms;
            let mut starving = queue.blocked_by_capacity().take(CLASSES_MAX);
            let first = starving
                .find(|(class, since_ms)| due(*since_ms) && self.may_ever_fit(cache, key, class));
            let Some((class, since_ms)) = first else {
                continue;
            };
            let known = chosen.get(&framework.pool);
            if known.is_none_or(|known| since_ms < known.since_ms) {
                let starved = StarvedClass {
                    pool: framework.pool.clone(),
                    framework: key.clone(),
                    class: class.clone(),
                    since_ms,
                };
                chosen.insert(&framework.pool, starved);
            }
        }
        chosen.into_values().collect()
    }

    fn may_ever_fit(&self, cache: &ObjectCache, framework: &ObjectKey, class: &TaskClass) -> bool {
        self.peek_unit(cache, framework, class).is_some_and(|unit| {
            let wanted = unit.tasks.iter().map(|task| &task.shape.resources);
            let sum = wanted.fold(Resources::default(), |sum, more| {
                saturating_add(&sum, &more.without_ports())
            });
            self.total.contains(&sum)
        })
    }
}
