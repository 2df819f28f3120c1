//! RECONCILE: reports the current status of a framework's tasks.

use std::collections::BTreeMap;

use stoa_mesos_types::message::{MesosTaskStatus, TaskCall};
use stoa_mesos_types::status;

use super::{SchedulerSession, SessionEffect, SessionTask, events};

impl SchedulerSession {
    /// Handles RECONCILE for the tasks in `requested`, or for all tasks if that list is empty.
    /// `others` maps task ids to statuses for the tasks that this session does not know. A task
    /// that was deleted in the meantime is skipped, because its final update has already been sent.
    #[must_use]
    pub(crate) fn reconcile(
        &self,
        requested: &[TaskCall],
        others: &BTreeMap<String, MesosTaskStatus>,
        now_s: f64,
    ) -> Vec<SessionEffect> {
        let latest = |task: &SessionTask| status::reconciled(task.status.clone(), now_s);
        if requested.is_empty() {
            let tasks = self.tasks.values().filter(|task| task.executor.is_none());
            let held = tasks.filter(|task| !task.state.is_terminal() || !task.updates.is_empty());
            return held
                .filter_map(|task| self.update_for(latest(task)))
                .collect();
        }
        let ids = requested.iter().map(|one| &*one.task_id);
        let statuses = ids.filter_map(|id| {
            let known = self
                .names_by_id
                .get(id)
                .and_then(|name| self.tasks.get(name));
            known.map(latest).or_else(|| others.get(id).cloned())
        });
        statuses
            .filter_map(|status| self.update_for(status))
            .collect()
    }

    /// Adapts a status to the framework's capabilities. Without `TASK_KILLING` support, a stopping
    /// task is reported as running.
    fn update_for(&self, mut status: MesosTaskStatus) -> Option<SessionEffect> {
        if status.state == "TASK_KILLING" && !self.capabilities.killing_state {
            status.state = "TASK_RUNNING".into();
        }
        let status = status::for_framework(status, self.capabilities)?;
        Some(SessionEffect::Send(events::update(status)))
    }
}
