//! Follows a task: prints why it is pending and the output of each run, until it finishes.

use client::ListWatchUpdate;
use manifests::codec;
use manifests::kinds::Task;
use manifests::lifecycle::TaskState;

use super::collection_path;
use crate::cluster::{ClusterConnection, JSON, with_query};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::follow::ChangeFeed;
use crate::resume::{self, LogStreamError};
use crate::{final_state, output};

/// Watches one task.
pub(super) struct TaskFollower<'a> {
    cluster: &'a ClusterConnection,
    name: &'a str,
    feed: ChangeFeed,
    task: Option<Task>,
    /// Whether the task has been seen. A lagging server may not have it at first.
    was_seen: bool,
    /// The last pending reason that was printed.
    last_reason: String,
}

impl<'a> TaskFollower<'a> {
    /// Creates a follower. Sends no request yet.
    pub(super) fn new(cluster: &'a ClusterConnection, name: &'a str) -> Self {
        let field = format!("metadata.name={name}");
        let path = with_query(
            &collection_path(cluster, "tasks"),
            &[("fieldSelector", &field)],
        );
        Self {
            cluster,
            name,
            feed: ChangeFeed::new(cluster, path, JSON).retry_forever(),
            task: None,
            was_seen: false,
            last_reason: String::new(),
        }
    }

    /// Prints the output of each run until the task terminates and will not be restarted.
    pub(super) async fn follow_to_end(mut self) -> CliResult<Task> {
        let mut next = 0;
        loop {
            let task = self
                .wait_until(|task| has_ended(task) || has_started(task, next))
                .await?;
            let attempt = attempt(&task);
            // A task that never started has no output.
            if task
                .status
                .is_some_and(|status| status.started_at.is_some())
            {
                self.print_output(attempt).await?;
            }
            next = attempt.saturating_add(1);
            let task = self
                .wait_until(|task| has_ended(task) || self::attempt(task) >= next)
                .await?;
            if has_ended(&task) {
                return Ok(task);
            }
        }
    }

    /// Waits until the task is running or has terminated.
    pub(super) async fn wait_until_running(mut self) -> CliResult<Task> {
        let runs = |task: &Task| {
            let status = task.status.as_ref();
            status.is_some_and(|status| status.state == TaskState::Running)
        };
        self.wait_until(|task| has_ended(task) || runs(task)).await
    }

    /// Waits until the task has terminated.
    pub(super) async fn wait_until_ended(mut self) -> CliResult<Task> {
        self.wait_until(has_ended).await
    }

    /// Reads watch events until the predicate holds for the task.
    async fn wait_until(&mut self, predicate: impl Fn(&Task) -> bool) -> CliResult<Task> {
        let mut is_listed = true;
        loop {
            if let Some(task) = self
                .task
                .as_ref()
                .filter(|task| is_listed && predicate(task))
            {
                return Ok(task.clone());
            }
            match self.feed.next().await? {
                ListWatchUpdate::Reset => (is_listed, self.task) = (false, None),
                ListWatchUpdate::Item(object) => {
                    let task: Task = codec::from_value(&object).map_err(|e| {
                        CliError::new("cannot decode the object that the server returned")
                            .with_cause(e)
                    })?;
                    self.report_pending(&task);
                    (self.task, self.was_seen) = (Some(task), true);
                }
                ListWatchUpdate::Deleted(_) => return Err(self.deleted_error()),
                ListWatchUpdate::Synced(_) if self.task.is_none() => {
                    // A short task can end and expire before the first list. No event would follow.
                    let path = format!("{}/{}", collection_path(self.cluster, "tasks"), self.name);
                    if self.was_seen || matches!(self.cluster.find(&path).await, Ok(None)) {
                        return Err(self.deleted_error());
                    }
                    is_listed = true;
                }
                ListWatchUpdate::Synced(_) => is_listed = true,
            }
        }
    }

    fn deleted_error(&self) -> CliError {
        CliError::new(format!("task/{} was deleted", self.name)).with_code(CliExitCode::NotFound)
    }

    /// Prints to standard error why the task has not started, once per reason.
    fn report_pending(&mut self, task: &Task) {
        let Some(status) = &task.status else { return };
        let reason = match status.state {
            TaskState::Pending => status.waiting.as_ref().map(|waiting| &waiting.summary),
            TaskState::Starting => status.message.as_ref(),
            TaskState::Staging
            | TaskState::Running
            | TaskState::Killing
            | TaskState::Finished
            | TaskState::Failed
            | TaskState::Killed
            | TaskState::Error
            | TaskState::Lost
            | TaskState::Dropped
            | TaskState::Unreachable
            | TaskState::Gone
            | TaskState::GoneByOperator
            | TaskState::Unknown => None,
        };
        if let Some(reason) = reason.filter(|reason| **reason != self.last_reason) {
            output::note(&format!("task/{}: {reason}", self.name));
            self.last_reason.clone_from(reason);
        }
    }

    /// Streams a run's stdout and stderr to this process's stdout and stderr.
    async fn print_output(&self, attempt: u32) -> CliResult {
        let out = self.copy_stream("Stdout", attempt, output::raw);
        let err = self.copy_stream("Stderr", attempt, output::raw_stderr);
        let (out, err) = futures::join!(out, err);
        out.and(err)
    }

    /// Streams one output of a run, resuming from another server if the connection drops. An
    /// unreadable log is only a warning, because the task keeps running.
    async fn copy_stream(
        &self,
        stream: &str,
        attempt: u32,
        write: impl Fn(&[u8]) -> CliResult,
    ) -> CliResult {
        let path = format!(
            "{}/{}/log",
            collection_path(self.cluster, "tasks"),
            self.name
        );
        let attempt = attempt.to_string();
        let params = [
            ("stream", stream),
            ("follow", "true"),
            ("attempt", &attempt),
        ];
        let path = with_query(&path, &params);
        match resume::copy_log(self.cluster, || self.cluster.stream(&path), write).await? {
            None => {}
            Some(LogStreamError::Rejected(refused)) => {
                output::warn(&[format!(
                    "cannot read the log: {}",
                    self.cluster.to_cli_error(refused).text()
                )]);
            }
            Some(LogStreamError::Interrupted(why)) => {
                let again = format!("`stoa logs {}` shows the full log", self.name);
                output::warn(&[format!("the log stream was interrupted: {why}; {again}")]);
            }
        }
        Ok(())
    }
}

/// Returns true if the task has terminated and will not be restarted.
fn has_ended(task: &Task) -> bool {
    final_state::task_result(task).is_some()
}

/// Returns the number of the latest attempt, from 0.
fn attempt(task: &Task) -> u32 {
    task.status.as_ref().map_or(0, |status| status.attempt)
}

/// Returns true once this attempt or a later one has started.
fn has_started(task: &Task, attempt: u32) -> bool {
    let state = task.status.as_ref().map(|status| status.state);
    let waits = matches!(
        state.unwrap_or_default(),
        TaskState::Pending | TaskState::Staging | TaskState::Starting
    );
    !waits && self::attempt(task) >= attempt
}
