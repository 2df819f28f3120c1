//! Plans LAUNCH_GROUP: a task group is launched as a whole or not at all.

use mesos::{launch, names};
use serde_json::Value;

use super::{AcceptPlanner, list, master_status};
use crate::scheduler::events;
use crate::scheduler::session::GROUP_LABEL;

impl AcceptPlanner<'_> {
    /// Adds all tasks of a task group to the plan, or none if one is invalid. The agent acts as
    /// their executor.
    pub(super) fn launch_group(&mut self, group: &Value) {
        let infos = list(&group["task_group"]["tasks"]);
        let before = (
            self.remaining.clone(),
            self.plan.tasks.len(),
            self.plan.infos.len(),
        );
        let mut error = None;
        if group["executor"]["type"] == "CUSTOM" {
            error = Some("Groups run in the default executor: its type must be DEFAULT".to_owned());
        }
        for info in infos {
            if error.is_some() {
                break;
            }
            error = match info.get("executor") {
                Some(_) => Some(format!(
                    "'TaskInfo.executor' must not be set in a group: {}",
                    launch::task_id(info)
                )),
                None => self.add(info).err(),
            };
        }
        let Some(reason) = error else {
            let first = infos.first().map(launch::task_id).unwrap_or_default();
            let label = names::group(first, self.now_s);
            for task in &mut self.plan.tasks[before.1..] {
                let labels = task
                    .metadata
                    .get_or_insert_default()
                    .labels
                    .get_or_insert_default();
                labels.insert(GROUP_LABEL.to_owned(), label.clone());
            }
            return;
        };
        self.remaining = before.0;
        for task in self.plan.tasks.drain(before.1..) {
            let name = task.metadata.and_then(|metadata| metadata.name);
            _ = name.is_some_and(|name| self.names.remove(&name));
        }
        self.plan.infos.truncate(before.2);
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
}
