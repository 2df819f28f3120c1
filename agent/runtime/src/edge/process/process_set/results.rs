//! Makes a container's success durable before it is recorded. Nothing runs a container again once
//! it has succeeded, so a power cut must not lose what it wrote.

use super::SupervisedRun;
use crate::container_spec::RunContainers;
use crate::edge::files::results::sync_result_files;

/// The exit code of a container whose results did not reach the disk: `EX_IOERR` of sysexits(3).
pub(in crate::edge::process) const SYNC_FAILED_CODE: i32 = 74;

impl SupervisedRun<'_> {
    /// Call it when a container has exited with 0. Returns a message if that is no success.
    pub(super) fn sync_results(&mut self, index: usize) -> Result<(), String> {
        let name = &self.containers[index].plan.name;
        let run = self.spec.container_spec.as_ref();
        if self.is_interrupted() || run.is_some_and(|run| !completes(run, name)) {
            return Ok(());
        }
        // The logs are results too, and their pipes may still hold the last lines.
        self.pump.flush(index);
        // Without this record, a command that exits with 0 on SIGTERM would count as finished.
        let _best_effort = self.dir.sync_kill_record();
        sync_result_files(self.dir, self.spec)
            .map_err(|problem| format!("exited with 0, but {problem}"))
    }
}

/// Whether this is a main container that does not restart after a success.
fn completes(run: &RunContainers, name: &str) -> bool {
    let mut main = run.main_containers();
    main.any(|one| one.spec.name == name && run.restart_rules(one).after_exit(0).is_none())
}
