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
    pub(crate) fn snapshot(&self) -> (LocalAgentInfo, Vec<MesosTaskVersion>) {
        let core = lock(&self.0);
        (core.agent_info().clone(), core.objects())
    }
}
