//! The records with which the agent directs the containers of a run:
//!
//! - `pod.json`: the agent's directives for the supervisor
//! - `members/NAME.message`: the file behind a container's `terminationMessagePath`
//! - `members/NAME.attached`: a client has attached to the stdin of a container with `stdinOnce`

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use super::{PLANS_FILE, PROCESS_DIR, RunDir, to_json};
use crate::RunSpec;
use crate::container_spec::RunDirectives;
use crate::edge::files::write_atomic;

impl RunDir {
    /// Returns true if the run's worker has written directives.
    pub fn has_directives(&self) -> bool {
        self.0.join("pod.json").exists()
    }

    /// Reads the agent's directives.
    pub fn directives(&self) -> io::Result<Option<RunDirectives>> {
        self.read("pod.json")
    }

    /// Replaces the directives. A running supervisor reads them once it is notified.
    pub fn write_directives(&self, directives: &RunDirectives) -> io::Result<()> {
        self.write_record("pod.json", directives)
    }

    /// Replaces the checkpoint of a Pod that has changed. It is fsynced, because a Pod that loses
    /// its checkpoint also loses the history of its containers.
    pub fn replace_spec(&self, spec: &RunSpec) -> io::Result<()> {
        write_atomic(&self.0.join("spec.json"), &to_json(spec)?)
    }

    /// Returns the host file behind a container's `terminationMessagePath`.
    pub fn termination_message_file(&self, container: &str) -> PathBuf {
        let name = format!("{container}.message");
        self.0.join(PROCESS_DIR).join(name)
    }

    /// Returns the file that exists once a client has attached to a container's stdin.
    pub fn attach_marker(&self, container: &str) -> PathBuf {
        let name = format!("{container}.attached");
        self.0.join(PROCESS_DIR).join(name)
    }

    /// Removes the records of a supervisor that is gone, so that another one can claim the run. If
    /// `is_host_reset`, the run's volumes and network must be prepared again too.
    ///
    /// The claim goes last, so that the next agent process repeats an interrupted call.
    pub(crate) fn release_claim(&self, is_host_reset: bool) -> io::Result<()> {
        let prepared = is_host_reset.then_some("gathered.json");
        let others = [PLANS_FILE, "health.json", "pid", "killing", "claim"];
        for name in prepared.into_iter().chain(others) {
            match fs::remove_file(self.0.join(name)) {
                Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }
}
