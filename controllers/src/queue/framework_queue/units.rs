//! Forms the next scheduling unit of a class.

use std::sync::Arc;

use stoa_manifests::kinds::{GroupPlacement, PodGang};

use super::FrameworkQueue;
use crate::model::{CachedTask, ObjectKey, offerable_size};
use crate::object_cache::{ObjectCache, sort_pod_group};
use crate::placement::without_missing_objects;
use crate::queue::{SchedulingUnit, TaskClass};

impl FrameworkQueue {
    /// Returns the next unit of a class, or `None` for an incomplete gang.
    pub(in crate::queue) fn next_unit(
        &self,
        cache: &ObjectCache,
        class: &TaskClass,
    ) -> Option<SchedulingUnit> {
        Some(self.as_offered(cache, self.form_unit(cache, class)?))
    }

    /// Enlarges an external framework's tasks to the smallest offer that it takes, and applies its backoff.
    /// Tasks whose agents are chosen preempt only if their choice says so, and most need no offer.
    pub(in crate::queue) fn as_offered(
        &self,
        cache: &ObjectCache,
        mut unit: SchedulingUnit,
    ) -> SchedulingUnit {
        let first = unit
            .tasks
            .first()
            .filter(|task| self.order.is_external() && !task.is_placeholder());
        let Some(framework) = first.and_then(|task| cache.frameworks.get(&task.framework)) else {
            return unit;
        };
        for task in &mut unit.tasks {
            let choice = task.choice.as_ref();
            if choice.is_some_and(|choice| !choice.may_preempt) {
                Arc::make_mut(task).never_preempts = true;
            }
        }
        if unit.is_chosen() {
            return unit;
        }

        let may_create = unit.requests_offer();
        for (at, task) in unit.tasks.iter_mut().enumerate() {
            if may_create && let Some(launchable) = without_missing_objects(cache, task) {
                *task = launchable;
            }
            let size = offerable_size(framework, &framework.pool, &task.shape.resources);
            if size != task.shape.resources && (at == 0 || !unit.colocated) {
                *task = task.with_request(size);
            }
            if self.is_in_backoff {
                Arc::make_mut(task).never_preempts = true;
            }
        }
        unit
    }

    fn form_unit(&self, cache: &ObjectCache, class: &TaskClass) -> Option<SchedulingUnit> {
        let found = |key: &ObjectKey| cache.queued_task(key).cloned();
        let unit = |tasks: Vec<Arc<CachedTask>>, together, pinned_agent| {
            (!tasks.is_empty()).then(|| SchedulingUnit {
                class: class.clone(),
                tasks,
                colocated: together,
                pinned_agent,
            })
        };
        let one = || self.tasks(class).take(1).filter_map(found).collect();
        match class {
            TaskClass::Shape(_) => unit(one(), false, None),
            TaskClass::Chosen(..) => {
                let mut tasks = self.tasks(class).filter_map(|key| cache.queued_task(key));
                tasks.find_map(|task| SchedulingUnit::of_task(cache, class, task))
            }
            TaskClass::Pinned(group, _) => {
                let mut colocated = cache.members_of(group).filter(|member| member.is_active());
                match colocated.find_map(|member| member.agent.clone()) {
                    Some(agent) => unit(one(), false, Some(agent)),
                    // No member of the group is running, so place all queued members together.
                    None => unit(
                        self.colocated(group).filter_map(found).collect(),
                        true,
                        None,
                    ),
                }
            }
            TaskClass::Gang(group) => {
                let first = cache.queued_task(self.tasks(class).next()?)?;
                if first.gang_size().is_some() {
                    let size = cache
                        .missing_in_gang(first)
                        .filter(|size| *size <= PodGang::SIZE_MAX as usize)?;
                    let pods = self.tasks(class).filter_map(|key| cache.queued_task(key));
                    let mut pods: Vec<_> = pods.collect();
                    if first.pod_group().is_some() {
                        sort_pod_group(&mut pods);
                    }
                    let pods = pods.get(..size)?.iter().copied().cloned();
                    return unit(pods.collect(), false, None);
                }
                let group = cache.groups.get(group)?;
                // An evicted gang waits for the members that are still stopping.
                let returns = |member: &&Arc<CachedTask>| {
                    member.is_pending()
                        || member.retry_at.is_some()
                        || member.is_active() && member.is_evicting()
                };
                let size = if group.has_started() {
                    cache.members_of(&group.key).filter(returns).count()
                } else {
                    group.gang_size()
                };
                let complete = self.tasks(class).count() >= size;
                let together = group.placement == GroupPlacement::SameAgent;
                let members = || self.tasks(class).filter_map(found).collect();
                complete.then(|| unit(members(), together, None)).flatten()
            }
        }
    }
}
