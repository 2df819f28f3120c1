//! Delivers task groups to a custom executor. A group is one LAUNCH_GROUP event, so it waits until
//! the watch has shown all of its tasks.

use std::collections::BTreeMap;

use super::ExecutorInstance;
use crate::executor::context::ExecutorContext;
use crate::executor::event;
use crate::executor::executor_task::ExecutorTask;

impl ExecutorInstance {
    /// Launches the groups that are complete. As in Mesos, killing a task before its launch kills
    /// its whole group.
    pub(super) fn launch_groups(&mut self, context: &mut ExecutorContext<'_>) {
        let stream = self.active_stream();
        let mut groups: BTreeMap<String, Vec<&mut ExecutorTask>> = BTreeMap::new();
        for task in self.executor_tasks.values_mut() {
            if task.is_queued()
                && let Some(member) = task.object.group_member()
            {
                let group = member.group.to_owned();
                groups.entry(group).or_default().push(task);
            }
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|tasks| tasks.iter().map(|task| task.launch_order).min());
        for mut tasks in groups {
            tasks.sort_by_key(|task| task.object.group_member().map(|member| member.index));
            let size = tasks.first().and_then(|task| task.object.group_member());
            let is_complete = size.is_some_and(|member| member.size == tasks.len());
            if tasks.iter().any(|task| task.object.should_stop()) {
                for task in tasks {
                    task.cancel_with_group(context);
                }
            } else if is_complete && let Some(stream) = stream {
                for task in &mut tasks {
                    task.record_launch(context);
                }
                let objects = tasks.iter().map(|task| &task.object);
                context.send(stream, event::launch_group(objects, context.agent_info));
            }
        }
    }
}
