//! The followed tasks and groups with a dependency that can no longer be met.

use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_why::UnmetDependency;

use super::{ProgressLine, ProgressTracker, TrackedKey, TrackedTask};
use crate::final_state::FinalResult;
use crate::progress::dependants::BlockedDependant;

impl TrackedTask {
    pub(super) fn blocking_dependency(&self) -> Option<&UnmetDependency> {
        match self.result.as_ref()? {
            FinalResult::Blocked(unmet) => Some(unmet),
            FinalResult::Succeeded | FinalResult::Failed(_) => None,
        }
    }
}

impl ProgressTracker {
    /// Returns the tasks and groups that can no longer start.
    pub(in crate::progress) fn blocked(&self) -> impl Iterator<Item = BlockedDependant> {
        let tasks = self.entries.iter();
        let tasks = tasks.map(|(key, it)| (WorkKind::Task, key, it.blocking_dependency()));
        let groups = self.groups.iter();
        let groups = groups.map(|(key, it)| (WorkKind::TaskGroup, key, it.blocking_dependency()));
        tasks.chain(groups).filter_map(|(kind, key, unmet)| {
            Some(BlockedDependant {
                dependency: unmet?.clone(),
                namespace: key.namespace.clone(),
                own: WorkRef {
                    kind,
                    name: key.name.clone(),
                },
                subject: key.format_as(kind.singular()),
            })
        })
    }

    /// Whether the task or its group can no longer start.
    pub(super) fn is_blocked(&self, task: &TrackedTask) -> bool {
        let group = task
            .group
            .as_ref()
            .and_then(|(key, _)| self.groups.get(key));
        let of_group = group.and_then(|group| group.blocking_dependency());
        task.blocking_dependency().or(of_group).is_some()
    }
}

pub(super) fn line(key: &TrackedKey, unmet: &UnmetDependency) -> ProgressLine {
    ProgressLine {
        text: format!("{key}  {unmet}"),
        persistent: true,
    }
}
