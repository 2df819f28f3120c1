//! Runs `keeper.py`, a Mesos scheduler that keeps one task running, and reads its status updates.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::{TestError, TestResult};

/// The scheduler. Its process exits when it loses its connection.
#[derive(Debug)]
pub(super) struct KeeperScheduler {
    command: Command,
    process: Option<Child>,
    updates: PathBuf,
}

impl KeeperScheduler {
    pub(super) fn new(mut command: Command, dir: &Path) -> TestResult<Self> {
        let updates = dir.join("updates");
        command.arg("10.0.0.1:5050").arg(&updates);
        command.stderr(File::create(dir.join("scheduler.log"))?);
        Ok(Self {
            command,
            process: None,
            updates,
        })
    }

    pub(super) fn is_running(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }

    /// Starts the scheduler unless it runs. Fails unless it is subscribed.
    pub(super) fn ensure_subscribed(&mut self) -> TestResult<()> {
        let marker = self.updates.with_extension("subscribed");
        if !self.is_running() {
            fs::write(&marker, "")?;
            self.process = Some(self.command.spawn()?);
        }
        crate::error::ensure(fs::metadata(marker)?.len() > 0, || {
            "the scheduler is not subscribed: see scheduler.log".to_owned()
        })
    }

    /// Stops the scheduler. pymesos ignores missing heartbeats, so it would not notice a power cut.
    pub(super) fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            drop(process.kill().and_then(|()| process.wait()));
        }
    }

    pub(super) fn launches(&self) -> usize {
        self.read().matches(" LAUNCHED").count()
    }

    /// Returns the last update of the task with this number, as `STATE REASON MESSAGE`.
    pub(super) fn last_update(&self, task: usize) -> String {
        let (updates, prefix) = (self.read(), format!("keeper-{task} "));
        let last = updates
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix(&prefix));
        last.unwrap_or_default().to_owned()
    }

    /// Returns the number of the latest task, if it is running.
    pub(super) fn running_task(&self) -> TestResult<usize> {
        let task = self.launches();
        match self.last_update(task) {
            update if update.starts_with("TASK_RUNNING") => Ok(task),
            update => Err(TestError::new(format!("keeper-{task} is {update:?}"))),
        }
    }

    fn read(&self) -> String {
        fs::read_to_string(&self.updates).unwrap_or_default()
    }
}

impl Drop for KeeperScheduler {
    fn drop(&mut self) {
        self.stop();
    }
}
