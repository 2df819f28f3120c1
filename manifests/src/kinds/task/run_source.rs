//! Describes a task's run for a table of ended runs.

use super::{RunSummary, Task, TaskStatus};
use crate::kinds::run_table::RunSource;

impl RunSource {
    /// Returns the source for a task's current attempt.
    #[must_use]
    pub fn of(task: &Task) -> Self {
        let run = task.status.as_ref().map(TaskStatus::run_summary);
        let mut run = run.unwrap_or_default();
        run.agent = run.agent.or_else(|| task.spec.agent.clone());
        Self::of_run(task, &run)
    }

    /// Returns the source for one run of a task. Every stored source must start from this, because it
    /// records who may read the files.
    #[must_use]
    pub fn of_run(task: &Task, run: &RunSummary) -> Self {
        let is_pilot = task.spec.pilot.is_some();
        let queued_at = run.queued_at.as_ref().filter(|_| !is_pilot);
        // A run that was never bound has only the request of the spec.
        let resources = if run.resources.is_empty() {
            &task.spec.resources
        } else {
            &run.resources
        };
        let mut private_to = Vec::from_iter(task.private_to().map(|(_, user)| user.to_owned()));
        private_to.dedup();
        Self {
            task: task.metadata.name.clone().unwrap_or_default(),
            uid: task.metadata.uid.clone().unwrap_or_default(),
            attempt: run.attempt,
            agent: run.agent.clone(),
            is_pilot,
            queued_ms: queued_at.map(|at| at.0.as_millisecond()),
            is_pod: task.spec.pod.is_some(),
            private_to,
            user: run.account.as_deref().or(task.user()).map(str::to_owned),
            resources: resources.clone(),
        }
    }
}
