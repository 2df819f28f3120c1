//! Plans LAUNCH_GROUP: a task group is launched as a whole or not at all.

mod share;
mod validate;

use manifests::kinds::TaskSpec;
use mesos::{launch, names};
use serde_json::Value;

use super::{AcceptPlanner, LaunchOperation, list, master_status};
use crate::scheduler::events;
use crate::scheduler::session::GROUP_LABEL;

/// The annotation on a group's task in a custom executor: `GROUP/INDEX/SIZE`. The agent delivers
/// the group once it has all of these tasks.
const POSITION_ANNOTATION: &str = "mesos.stoa.dev/group-position";

impl AcceptPlanner<'_> {
    /// Adds all tasks of a task group to the plan, or none if one is invalid.
    pub(super) fn launch_group(&mut self, group: &Value) {
        let infos = list(&group["task_group"]["tasks"]);
        let (remaining, count) = (self.remaining.clone(), self.plan.tasks.len());
        let Err(reason) = self.add_group(&group["executor"], infos) else {
            return;
        };
        self.remaining = remaining;
        for task in self.plan.tasks.drain(count..) {
            let name = task.metadata.and_then(|metadata| metadata.name);
            self.names.remove(&name.unwrap_or_default());
        }
        for info in infos {
            let status = master_status(
                info,
                "TASK_ERROR",
                "REASON_TASK_GROUP_INVALID",
                &reason,
                self.now_s,
            );
            self.plan.rejections.push(events::update(&status));
        }
    }

    fn add_group(&mut self, executor: &Value, infos: &[Value]) -> Result<(), String> {
        validate::group(self.framework_id(), executor, infos)?;
        let first = infos.first().map(launch::task_id).unwrap_or_default();
        let (group, start) = (names::group(first, self.now_s), self.plan.tasks.len());
        for (index, info) in infos.iter().enumerate() {
            let mut info = info.clone();
            info["executor"] = executor.clone();
            let added = self.add(&info, LaunchOperation::Group);
            let id = launch::task_id(&info);
            added.map_err(|reason| format!("Task '{id}' is invalid: {reason}"))?;
            let added = self.plan.tasks.last_mut();
            let Some(metadata) = added.and_then(|task| task.metadata.as_mut()) else {
                continue;
            };
            if is_default(executor) {
                let labels = metadata.labels.get_or_insert_default();
                labels.insert(GROUP_LABEL.to_owned(), group.clone());
            } else {
                let position = format!("{group}/{index}/{}", infos.len());
                let annotations = metadata.annotations.get_or_insert_default();
                annotations.insert(POSITION_ANNOTATION.to_owned(), position);
            }
        }
        share::persistent_volumes(&mut self.plan.tasks[start..])
    }

    /// Converts a task of a group, which has both a command and an executor. `executor` is the name
    /// of the executor's Task.
    pub(super) fn group_task(
        &self,
        info: &Value,
        executor: Option<String>,
    ) -> Result<TaskSpec, String> {
        // The agent runs the command itself, or else leaves it to the custom executor.
        let (field, parent, custom) = if is_default(&info["executor"]) {
            ("executor", executor, None)
        } else {
            ("command", None, executor)
        };
        let mut plain = info.clone();
        let removed = plain.as_object_mut().and_then(|own| own.remove(field));
        let mut spec = launch::task(&plain, self.info, self.agent, custom)?;
        if parent.is_some() {
            share::inherit(
                &mut spec,
                info,
                &launch::executor(&info["executor"], self.info)?,
            );
        }
        let mesos = spec.mesos.get_or_insert_default();
        mesos.parent = parent;
        if let (Some(stored), Some(removed)) = (&mut mesos.task, removed) {
            stored[field] = removed;
        }
        Ok(spec)
    }
}

fn is_default(executor: &Value) -> bool {
    executor["type"] == "DEFAULT"
}

#[cfg(test)]
mod tests;
