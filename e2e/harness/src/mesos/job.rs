//! Runs third-party programs with their own environment, logs their output to a file and checks
//! their exit status.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

use crate::{TestError, TestResult, process, wait};

/// Lines of output to include in an error.
const TAIL_LINES: usize = 15;

/// A program with its arguments and environment.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobCommand {
    program: PathBuf,
    args: Vec<OsString>,
    env: Vec<(String, OsString)>,
}

impl JobCommand {
    /// Creates a command for this program.
    #[must_use]
    pub(crate) fn new(program: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            ..Self::default()
        }
    }

    /// Adds an argument.
    #[must_use]
    pub(crate) fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub(crate) fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(OsString::from));
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub(crate) fn env(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.env.push((name.to_owned(), value.into()));
        self
    }
}

/// A running program in its own process group, since a script may only be a wrapper for the real
/// program. Dropping it kills the group.
#[derive(Debug)]
pub(crate) struct ExternalJob {
    child: Child,
    log: PathBuf,
}

impl ExternalJob {
    /// Starts the command in a directory and appends its output to `log` there.
    ///
    /// # Errors
    /// Fails if it cannot be started.
    pub(crate) fn start(command: &JobCommand, dir: &Path, log: &str) -> TestResult<Self> {
        let log = dir.join(log);
        let file = OpenOptions::new().create(true).append(true).open(&log)?;
        let child = Command::new(&command.program)
            .args(&command.args)
            .envs(command.env.iter().map(|(name, value)| (name, value)))
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .process_group(0)
            .spawn();
        let child = child
            .map_err(|e| TestError::from(e).context(&command.program.display().to_string()))?;
        Ok(Self { child, log })
    }

    /// Runs the command to completion and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails or exceeds `limit`.
    pub(crate) async fn run(
        command: &JobCommand,
        dir: &Path,
        log: &str,
        limit: Duration,
    ) -> TestResult<String> {
        Self::start(command, dir, log)?.wait_success(limit).await
    }

    /// Returns true until the program has exited.
    ///
    /// # Errors
    /// Fails if its status cannot be read.
    pub(crate) fn is_running(&mut self) -> TestResult<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    /// Waits for a successful exit and returns the output.
    ///
    /// # Errors
    /// Fails if the program fails or exceeds `limit`.
    pub(crate) async fn wait_success(mut self, limit: Duration) -> TestResult<String> {
        let what = format!("the program that writes {}", self.log.display());
        let status = wait::timeout(&what, limit, self.child.wait()).await;
        match status {
            Ok(status) => {
                let status = status?;
                if status.success() {
                    return self.output();
                }
                Err(self.error_with_tail(&status.to_string()))
            }
            Err(fault) => Err(self.error_with_tail(&fault.to_string())),
        }
    }

    /// Waits until the program is killed by a signal.
    ///
    /// # Errors
    /// Fails if it exits normally or exceeds `limit`.
    pub(crate) async fn wait_killed(mut self, limit: Duration) -> TestResult<()> {
        let status = wait::timeout("a program to be killed", limit, self.child.wait()).await??;
        if status.code().is_some() {
            return Err(self.error_with_tail(&status.to_string()));
        }
        Ok(())
    }

    /// Sends SIGTERM to the process group and waits for the program to exit.
    ///
    /// # Errors
    /// Fails if it exceeds `limit`.
    pub(crate) async fn stop(mut self, limit: Duration) -> TestResult<()> {
        if let Some(group) = self.group() {
            kill_process_group(group, Signal::TERM)?;
        }
        wait::timeout("a program to exit after SIGTERM", limit, self.child.wait()).await??;
        Ok(())
    }

    /// Returns the output so far.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(crate) fn output(&self) -> TestResult<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.log)?).into_owned())
    }

    /// Returns the process group ID, or `None` once the program has exited.
    fn group(&self) -> Option<Pid> {
        Pid::from_raw(self.child.id()?.cast_signed())
    }

    fn error_with_tail(&self, how: &str) -> TestError {
        let tail = process::tail(&self.log, TAIL_LINES);
        TestError::new(format!("{how}; {} ends with\n{tail}", self.log.display()))
    }
}

impl Drop for ExternalJob {
    fn drop(&mut self) {
        if let Some(group) = self.group() {
            // The group may have exited already.
            kill_process_group(group, Signal::KILL).ok();
        }
    }
}
