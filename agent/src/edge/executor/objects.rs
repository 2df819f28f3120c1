//! Read access to the Mesos tasks that the executor API tracks.

use std::sync::{Arc, Mutex};

use super::{ExecutorServer, lock};
use crate::executor::{ExecutorManager, LocalAgentInfo, MesosTaskVersion};

/// A handle to the Mesos tasks of this agent.
#[derive(Debug)]
pub(crate) struct ExecutorObjects(Arc<Mutex<ExecutorManager>>);

impl ExecutorServer {
    pub(crate) fn objects(&self) -> ExecutorObjects {
        ExecutorObjects(Arc::clone(&self.core))
    }
}

impl ExecutorObjects {
    /// Whether the servers still list a task as running in an executor.
    pub(crate) fn has_running_tasks(&self) -> bool {
        let all = lock(&self.0).objects();
        let mut inner = all
            .iter()
            .filter(|one| MesosTaskVersion::runs_in_executor(&one.task));
        inner.any(|one| one.has_started() && !one.state().is_terminal())
    }

    pub(crate) fn snapshot(&self) -> (LocalAgentInfo, Vec<MesosTaskVersion>) {
        let core = lock(&self.0);
        (core.agent_info().clone(), core.objects())
    }
}
