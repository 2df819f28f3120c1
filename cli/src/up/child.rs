//! Manages one child process of `up`: starts it, restarts it after a crash, and stops it.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::termination::StopTimeout;
use crate::exit::CliError;

/// If a process exits this soon after its first start, it is treated as a startup failure.
const STARTUP_WINDOW: Duration = Duration::from_secs(5);

/// Initial restart backoff. It doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Maximum restart backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Shutdown timeout. For an agent, it counts from the end of its tasks' grace periods.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A child's command line. Recomputed for each start, because a replica that lost its disk needs
/// different flags.
#[derive(Clone, Debug, Default)]
pub(super) struct ChildCommand {
    /// Arguments for the `stoa` executable.
    pub(super) args: Vec<OsString>,
    /// Additional environment variables. Secrets go here, where `ps` does not show them.
    pub(super) env: Vec<(&'static str, String)>,
}

/// Starts one child process and restarts it when it exits.
pub(super) struct ChildRunner {
    /// Name in messages, e.g. `server s1`.
    pub(super) title: String,
    /// Whether the cluster works without it. Only its first exit is then reported.
    pub(super) is_optional: bool,
    /// The data directory, if it is an agent.
    pub(super) agent_dir: Option<PathBuf>,
    /// File for its output.
    pub(super) log: PathBuf,
    /// Builds the command line.
    pub(super) build_command: Box<dyn Fn() -> ChildCommand + Send + Sync>,
    /// Receives messages about the child.
    pub(super) events: Sender<ChildEvent>,
    /// Cancelled when the child has to stop.
    pub(super) stop: CancellationToken,
}

impl ChildRunner {
    /// Keeps the process running until `stop`.
    pub(super) async fn run(self) {
        let mut backoff = BACKOFF_MIN;
        let mut first = true;
        while !self.stop.is_cancelled() {
            let started = Instant::now();
            let mut child = match spawn(&self.log, &(self.build_command)()) {
                Ok(child) => child,
                Err(error) => {
                    return self
                        .report_fatal(&format!("cannot be started: {error}"))
                        .await;
                }
            };
            // `wait` would close the pipe, and the child exits on EOF.
            let _pipe = child.stdin.take();
            let status = tokio::select! {
                status = child.wait() => status,
                () = self.stop.cancelled() => return self.terminate(child).await,
            };
            let how = describe_exit(status);
            let ran = started.elapsed();
            let by_itself = !how.starts_with("was killed");
            if first && by_itself && !self.is_optional && ran < STARTUP_WINDOW {
                return self
                    .report_fatal(&format!("{how} right after starting"))
                    .await;
            }
            backoff = if ran > BACKOFF_MAX {
                BACKOFF_MIN
            } else {
                backoff
            };
            let mut text = format!(
                "{} {how}; restarting it in {}s",
                self.title,
                backoff.as_secs()
            );
            if self.is_optional {
                text = format!("{text}; its log is {}", self.log.display());
            }
            if std::mem::take(&mut first) || !self.is_optional {
                self.report(text).await;
            }
            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                () = self.stop.cancelled() => return,
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn terminate(&self, mut child: Child) {
        let pid = child
            .id()
            .and_then(|id| i32::try_from(id).ok())
            .and_then(Pid::from_raw);
        if let Some(pid) = pid
            && let Err(error) = kill_process(pid, Signal::TERM)
        {
            tracing::debug!(%error, "the process has already exited");
        }
        let mut timeout = StopTimeout::new(STOP_TIMEOUT, self.agent_dir.iter().cloned().collect());
        while tokio::time::timeout(StopTimeout::STEP, child.wait())
            .await
            .is_err()
        {
            if !timeout.has_expired() {
                continue;
            }
            self.report(format!("{} did not stop in time; killing it", self.title))
                .await;
            if let Err(error) = child.kill().await {
                tracing::debug!(%error, "the process has already exited");
            }
            return;
        }
    }

    async fn report(&self, text: String) {
        // The receiver is closed during shutdown.
        self.events
            .send(ChildEvent::Message(text))
            .await
            .unwrap_or_default();
    }

    async fn report_fatal(&self, how: &str) {
        let failure = CliError::new(format!("{} {how}", self.title));
        let tail = super::layout::tail(&self.log, 5);
        let hint = format!("its log is {}; last lines:\n{tail}", self.log.display());
        self.events
            .send(ChildEvent::Fatal(failure.hint(hint)))
            .await
            .unwrap_or_default();
    }
}

fn spawn(log: &Path, launch: &ChildCommand) -> std::io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    Command::new(std::env::current_exe()?)
        .args(&launch.args)
        .env_remove(crate::systemd::NOTIFY_SOCKET)
        .envs(launch.env.iter().map(|(key, value)| (key, value)))
        // The child exits when this pipe closes, so it never outlives this process.
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Use a separate process group, so that Ctrl-C reaches only this process, which stops its
        // children in order.
        .process_group(0)
        .spawn()
}

fn describe_exit(status: std::io::Result<ExitStatus>) -> String {
    use std::os::unix::process::ExitStatusExt;
    match status {
        Ok(status) => match (status.signal(), status.code()) {
            (Some(signal), _) => format!("was killed by signal {signal}"),
            (None, code) => format!("exited with code {}", code.unwrap_or_default()),
        },
        Err(error) => format!("could not be waited for: {error}"),
    }
}

/// An event from a child process.
#[derive(Debug)]
pub(crate) enum ChildEvent {
    /// A message to print.
    Message(String),
    /// The process failed to start, so `up` must exit.
    Fatal(CliError),
}
