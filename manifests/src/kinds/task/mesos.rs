//! What the Mesos part of a task means for the task as a whole.

use super::TaskSpec;
use crate::kinds::mesos_container::MesosContainer;

impl TaskSpec {
    /// Returns the Mesos container settings, if the task has any.
    #[must_use]
    pub fn mesos_container(&self) -> Option<&MesosContainer> {
        self.mesos.as_ref()?.container.as_deref()
    }

    /// Returns true for the default executor of task groups, whose process the agent supplies.
    #[must_use]
    pub fn is_default_executor(&self) -> bool {
        let info = self.mesos.as_ref().and_then(|own| own.executor.as_ref());
        let has_program =
            !self.command.is_empty() || self.image.is_some() || !self.containers.is_empty();
        info.is_some_and(|info| info["type"] == "DEFAULT") && !has_program
    }

    /// Returns the name of the default executor's Task, for a task of a task group.
    #[must_use]
    pub fn mesos_parent(&self) -> Option<&str> {
        self.mesos.as_ref()?.parent.as_deref()
    }
}
