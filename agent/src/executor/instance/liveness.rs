//! The state of an executor, as it affects its tasks.

use super::ExecutorInstance;
use crate::executor::executor_task::{ExecutorLiveness, ExecutorTermination};
use crate::executor::object::MesosTaskVersion;

impl ExecutorInstance {
    pub(in crate::executor) fn liveness(&self) -> ExecutorLiveness {
        match &self.object {
            None => ExecutorLiveness::Missing,
            Some(_) if self.is_timed_out => ExecutorLiveness::TimedOut,
            Some(object) if object.state().is_terminal() => {
                ExecutorLiveness::Terminated(self.termination(object))
            }
            Some(object) if object.is_unreachable() => ExecutorLiveness::Unknown,
            Some(_) => ExecutorLiveness::Alive,
        }
    }

    fn termination(&self, object: &MesosTaskVersion) -> ExecutorTermination {
        let status = object.status();
        let how = status.message.clone().or_else(|| status.reason.clone());
        let how = how.unwrap_or_else(|| format!("it is {}", status.state));
        let has_failed_to_start = !self.has_subscribed && !object.should_stop();
        let (reason, what) = match status.reason.as_deref() {
            Some("MemoryLimit") => ("MemoryLimit", "has ended"),
            Some("LaunchFailed") => ("LaunchFailed", "could not start"),
            _ if has_failed_to_start && status.started_at.is_none() => {
                ("LaunchFailed", "could not start")
            }
            _ => ("ExecutorTerminated", "has ended"),
        };
        ExecutorTermination {
            reason,
            message: format!("its executor {what}: {how}"),
            has_failed_to_start,
        }
    }
}
