//! Plans LAUNCH_GROUP: a task group is launched as a whole or not at all.

mod share;
mod validate;

use stoa_manifests::kinds::TaskSpec;
use stoa_mesos_types::message::{ExecutorInfo, OfferOperation, TaskInfo};
use stoa_mesos_types::{launch, names};

use super::{AcceptPlanner, LaunchOperation};
use crate::scheduler::session::GROUP_LABEL;

/// The annotation on a group's task in a custom executor: `GROUP/INDEX/SIZE`. The agent delivers
/// the group once it has all of these tasks.
const POSITION_ANNOTATION: &str = "mesos.stoa.dev/group-position";

impl AcceptPlanner<'_> {
    /// Adds all tasks of a task group to the plan, or none if one is invalid.
    pub(super) fn launch_group(&mut self, operation: &OfferOperation) {
        let Some(group) = &operation.launch_group else {
            return;
        };
        let infos = &group.task_group.tasks;
        let remaining = self.remaining.clone();
        let count = self.plan.tasks.len();
        let Err(reason) = self.add_group(&group.executor, infos) else {
            return;
        };
        self.remaining = remaining;
        for task in self.plan.tasks.drain(count..) {
            let name = task.metadata.and_then(|metadata| metadata.name);
            self.names.remove(&name.unwrap_or_default());
        }
        for info in infos {
            self.reject(info, "REASON_TASK_GROUP_INVALID", &reason);
        }
    }

    fn add_group(&mut self, executor: &ExecutorInfo, infos: &[TaskInfo]) -> Result<(), String> {
        validate::group(self.framework_id(), executor, infos)?;
        let first = infos.first().map_or("", |info| &info.task_id);
        let group = names::group(first, self.now_s);
        let start = self.plan.tasks.len();
        for (index, info) in infos.iter().enumerate() {
            let id = &*info.task_id;
            let mut info = info.clone();
            info.executor = Some(Box::new(executor.clone()));
            let added = self.add(info, LaunchOperation::Group);
            added.map_err(|reason| format!("Task '{id}' is invalid: {reason}"))?;
            let added = self.plan.tasks.last_mut();
            let Some(metadata) = added.and_then(|task| task.metadata.as_mut()) else {
                continue;
            };
            if executor.is_default() {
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
        info: &TaskInfo,
        executor: Option<String>,
    ) -> Result<TaskSpec, String> {
        // The agent runs the command itself, or else leaves it to the custom executor.
        let mut plain = info.clone();
        let default = plain.executor.take_if(|own| own.is_default());
        let (parent, custom) = if default.is_some() {
            (executor, None)
        } else {
            plain.command = None;
            (None, executor)
        };
        let mut spec = launch::task(&plain, self.info, self.agent, custom)?;
        if let Some(default) = default {
            share::inherit(&mut spec, info, &launch::executor(&default, self.info)?);
        }
        let mesos = spec.mesos.get_or_insert_default();
        mesos.parent = parent;
        mesos.task = Some(info.clone().into());
        Ok(spec)
    }
}

#[cfg(test)]
mod tests;
