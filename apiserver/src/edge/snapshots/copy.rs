//! Runs the operator's command that copies a snapshot off the host. Nothing waits for it: a slow
//! command skips to the newest snapshot.

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, setpriority_pgrp};
use tokio::io::AsyncReadExt;
use tokio::process::{ChildStderr, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use super::directory::SnapshotDir;
use super::{NICENESS, RETRY_BACKOFF};
use crate::backup::retention::SnapshotFile;
use crate::edge::snapshot_status::SnapshotProgress;

/// How much of the end of a failed command's standard error is logged.
const STDERR_BYTES_MAX: usize = 1024;

/// How long to read standard error after the exit. A daemon that the command started may keep it open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum SnapshotCopyError {
    #[error("cannot run /bin/sh")]
    Spawn(#[from] io::Error),
    #[error("the command ended with {0}: {1}")]
    Failed(ExitStatus, String),
    #[error("the command was killed after --snapshot-copy-timeout: {0}")]
    TimedOut(String),
}

/// Kills the command with its children when dropped.
struct CopyProcessGroup(Pid);

impl Drop for CopyProcessGroup {
    fn drop(&mut self) {
        kill_process_group(self.0, Signal::KILL).ok();
    }
}

pub(super) async fn run(
    dir: &SnapshotDir,
    saved: &SnapshotProgress,
    progress: &SnapshotProgress,
    mut copied: Option<SnapshotFile>,
    mut newest: watch::Receiver<Option<SnapshotFile>>,
) {
    let Some(command) = &dir.schedule.copy_command else {
        return;
    };
    loop {
        let file = *newest.borrow_and_update();
        if let Some(file) = file.filter(|file| copied.is_none_or(|it| it.taken != file.taken)) {
            let age_at_start = saved.age();
            let began = tokio::time::Instant::now();
            match copy(command, &dir.path(&file), dir.schedule.copy_timeout).await {
                Ok(()) => {
                    copied = Some(file);
                    progress.record_success(age_at_start + began.elapsed());
                    dir.in_background(move |dir, _| dir.record_copy(&file))
                        .await
                        .ok();
                }
                Err(error) => {
                    tracing::warn!(
                        error = stoa_client::error_chain(&error),
                        "cannot copy a snapshot"
                    );
                    progress.record_failure(stoa_client::error_chain(&error));
                }
            }
        }
        if let Ok(Err(_closed)) = timeout(RETRY_BACKOFF, newest.changed()).await {
            return;
        }
    }
}

async fn copy(command: &str, file: &Path, limit: Duration) -> Result<(), SnapshotCopyError> {
    let mut child = Command::new("/bin/sh")
        .args(["-c", command, "snapshot-copy-command"])
        .arg(std::path::absolute(file)?)
        .env_remove("STOA_TOKEN")
        .env_remove("NOTIFY_SOCKET")
        .env_remove("JOURNAL_STREAM")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let group = pid.map(CopyProcessGroup);
    if pid.is_some() {
        setpriority_pgrp(pid, NICENESS).ok();
    }
    let mut stderr = child.stderr.take();
    let mut tail = Vec::new();
    let exited = async {
        tokio::select! {
            status = child.wait() => status,
            () = read_tail(&mut stderr, &mut tail) => child.wait().await,
        }
    };
    let exited = timeout(limit, exited).await;
    drop(group);
    timeout(DRAIN_TIMEOUT, read_tail(&mut stderr, &mut tail))
        .await
        .ok();
    let tail = String::from_utf8_lossy(&tail).trim().to_owned();
    match exited.ok().transpose()? {
        Some(status) if status.success() => Ok(()),
        Some(status) => Err(SnapshotCopyError::Failed(status, tail)),
        None => Err(SnapshotCopyError::TimedOut(tail)),
    }
}

async fn read_tail(stderr: &mut Option<ChildStderr>, tail: &mut Vec<u8>) {
    while let Some(pipe) = stderr
        && pipe.read_buf(tail).await.is_ok_and(|bytes| bytes > 0)
    {
        tail.drain(..tail.len().saturating_sub(STDERR_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_path_is_an_argument_and_a_failure_has_the_output() {
        let path = "/a b/$(echo c)";
        let command = r#"seq 30000 >&2; echo "$1" >&2; exit 3"#;
        let error = copy(command, Path::new(path), RETRY_BACKOFF).await;
        let text = error.unwrap_err().to_string();
        assert!(
            text.ends_with(path) && text.len() < 2 * STDERR_BYTES_MAX,
            "{text}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_command_times_out() {
        let result = copy("sleep 600", Path::new("/a"), RETRY_BACKOFF).await;
        assert!(matches!(result, Err(SnapshotCopyError::TimedOut(_))));
    }
}
