//! The records with which the agent directs the containers of a run:
//!
//! - `pod.json`: the agent's directives for the supervisor
//! - `members/NAME.message`: the file behind a container's `terminationMessagePath`
//! - `members/NAME.attached`: a client has attached to the stdin of a container with `stdinOnce`
//! - `progress`: an empty file, through which the supervisor of a pilot wakes the agent

use std::fs::File;
use std::io;
use std::path::PathBuf;

use super::names::{CLAIM, DIRECTIVES, KILL, PID, PLANS, PREPARED, PROBES, PROGRESS, SPEC};
use super::{PROCESS_DIR, RunDir};
use crate::RunSpec;
use crate::container_spec::RunDirectives;
use crate::edge::files::is_disk_full;

impl RunDir {
    /// The entries of the directory that change in [`Self::notify_pilot_progress`].
    pub const PILOT_PROGRESS_FILES: &'static [&'static str] = &[PROGRESS];

    /// Makes the agent read a pilot's journal and report it now. Closing the file is the notice.
    pub fn notify_pilot_progress(&self) -> io::Result<()> {
        let mut options = File::options();
        match options
            .create(true)
            .append(true)
            .open(self.0.join(PROGRESS))
        {
            // The agent also reads the journal at intervals.
            Err(error) if is_disk_full(&error) => Ok(()),
            opened => opened.map(drop),
        }
    }

    /// Returns true if the run's worker has written directives.
    pub fn has_directives(&self) -> io::Result<bool> {
        self.has(DIRECTIVES)
    }

    /// Reads the agent's directives.
    pub fn directives(&self) -> io::Result<Option<RunDirectives>> {
        self.read(DIRECTIVES)
    }

    /// Replaces the directives. A running supervisor reads them once it is notified.
    pub fn write_directives(&self, directives: &RunDirectives) -> io::Result<()> {
        self.write_record(DIRECTIVES, directives)
    }

    /// Replaces the checkpoint of a Pod that has changed. It is fsynced, because a Pod that loses
    /// its checkpoint also loses the history of its containers.
    pub fn replace_spec(&self, spec: &RunSpec) -> io::Result<()> {
        self.write_own_file(SPEC, SPEC, &serde_json::to_vec(spec)?)
    }

    /// Returns false if the checkpoint is certainly the one with which the run was created.
    pub(crate) fn may_have_replaced_spec(&self) -> io::Result<bool> {
        self.has_own_file(SPEC)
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
        let prepared = is_host_reset.then_some(PREPARED);
        let mut names = prepared
            .into_iter()
            .chain([PLANS, PROBES, PID, KILL, CLAIM]);
        names.try_for_each(|name| self.remove(name))
    }
}
