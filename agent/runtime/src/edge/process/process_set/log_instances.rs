//! Marks in a log where each instance of a Pod's container starts and ends.

use std::io;

use super::SupervisedRun;
use crate::edge::files::output::instances::LogInstances;
use crate::edge::files::segments::LogPosition;
use crate::edge::process::supervisor_output::log_run_error;

impl SupervisedRun<'_> {
    /// Call it before a container's process is forked.
    pub(super) fn mark_log_start(&mut self, index: usize) {
        self.mark_log(index, LogInstances::record_start);
    }

    /// Call it after a container's process has exited, and before its exit is recorded. A client
    /// that sees the exit then gets the whole log.
    pub(super) fn mark_log_end(&mut self, index: usize) {
        self.mark_log(index, LogInstances::record_end);
    }

    fn mark_log(
        &mut self,
        index: usize,
        record: fn(&LogInstances, [LogPosition; 2]) -> io::Result<()>,
    ) {
        if !self.policy.has_instance_streams {
            return;
        }
        let name = &self.containers[index].plan.name;
        let instances = LogInstances::new(self.dir.path(), name);
        if let Err(error) = record(&instances, self.pump.flush(index)) {
            log_run_error(
                self.dir,
                &format!("cannot mark the log of container {name}: {error}"),
            );
        }
    }
}
