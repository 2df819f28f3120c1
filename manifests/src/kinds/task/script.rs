//! What the submission of a task says about its script and its variables.

use super::{RestartPolicy, TaskSpec};
use crate::kinds::submission::{Script, SealedVariables};

impl TaskSpec {
    /// Returns the submitter's variables, if the task has any.
    #[must_use]
    pub fn sealed_variables(&self) -> Option<&SealedVariables> {
        self.submission.as_ref()?.variables.as_ref()
    }

    /// Returns the task's batch script, if it has one.
    #[must_use]
    pub fn script(&self) -> Option<&Script> {
        self.submission.as_ref()?.script.as_ref()
    }

    /// Whether the task's script has `#SBATCH --requeue`.
    #[must_use]
    pub fn requeues(&self) -> bool {
        self.script()
            .is_some_and(|script| script.requeue == Some(true))
    }

    /// Whether the task runs again after a preemption, or after its host has stopped it.
    #[must_use]
    pub fn restarts_when_interrupted(&self) -> bool {
        self.restart_policy != RestartPolicy::Never || self.requeues()
    }
}
