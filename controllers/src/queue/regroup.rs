//! Moves the tasks of a gang to another class when the gang starts, or has to start again.

use std::collections::BTreeSet;

use super::{QueueEntryState, QueueOrder, SchedulingQueue, TaskClass, classify};
use crate::model::{CachedGroup, CachedTask, ObjectKey};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::UnixMillis;

impl SchedulingQueue {
    /// Reclassifies a group's tasks after the group changed. Its gang may now be complete, or
    /// already started.
    pub(crate) fn regroup(&mut self, cache: &ObjectCache, group: &CachedGroup, now: UnixMillis) {
        let framework = group.key.sibling(&group.spec.framework);
        let queue = self.frameworks.get(&framework);
        self.forming.observe(cache, &framework, group, now);
        let order = QueueOrder::for_framework(cache, &framework);
        let queued = queue.map(|queue| queue.members(&group.key));
        let mut keys: BTreeSet<ObjectKey> = queued.into_iter().flatten().collect();
        let members = cache.members_of(&group.key);
        let waiting = members.filter(|task| task.is_pending());
        keys.extend(waiting.map(|task| task.key.clone()));
        for key in keys {
            let state = self.entries.get(&key).map(|entry| &entry.state);
            let Some((QueueEntryState::Queued(class_key, _), task)) =
                state.zip(cache.queued_task(&key))
            else {
                continue;
            };
            if class_key.class != classify(cache, task, order) {
                self.detach(&key);
                self.enqueue_if_pending(cache, &key, now);
            }
        }
        if let Some(queue) = self.frameworks.get_mut(&framework) {
            queue.unblock_class(&TaskClass::Gang(group.key.clone()));
            queue.unblock_colocated(&group.key);
            self.refresh_framework(&framework);
        }
    }

    /// Reclassifies a group's tasks when one of them is evicted. A member that was waiting alone must
    /// not start before the others return, or it would choose their domain.
    pub(crate) fn regroup_evicted(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedTask>,
        now: UnixMillis,
    ) {
        if let Some(old) = &delta.old
            && let Some(new) = &delta.new
            && new.is_evicting()
            && !old.is_evicting()
            && let Some(group) = cache.group_of(new)
        {
            self.regroup(cache, group, now);
        }
    }

    /// Reclassifies the pending Pods of a PodGroup after one of its Pods has started or stopped.
    pub(crate) fn regroup_pods(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedTask>,
        now: UnixMillis,
    ) {
        let task = delta.latest();
        let Some(gang) = task.pod_group().and(task.group.as_ref()) else {
            return;
        };
        if delta.versions().all(|version| version.is_pending()) {
            return;
        }
        let mut pending = cache
            .members_of(gang)
            .filter(|member| member.is_pending())
            .peekable();
        let is_gang = pending
            .peek()
            .is_some_and(|member| cache.missing_in_gang(member) != Some(0));
        let class = TaskClass::Gang(gang.clone());
        for pod in pending {
            let state = self.entries.get(&pod.key).map(|entry| &entry.state);
            if matches!(state, Some(QueueEntryState::Queued(key, _)) if (key.class == class) != is_gang)
            {
                self.detach(&pod.key);
                self.enqueue(cache, pod, now);
            }
        }
        if let Some(queue) = self.frameworks.get_mut(&task.framework) {
            queue.unblock_class(&class);
            self.refresh_framework(&task.framework);
        }
    }
}
