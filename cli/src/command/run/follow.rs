//! Follows a task: prints why it is pending, and passes each run to the pipe, until it finishes.

use stoa_client::ListWatchUpdate;
use stoa_manifests::codec;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use tokio_util::sync::CancellationToken;

use super::collection_path;
use super::pipe::Pipe;
use crate::cluster::{ClusterConnection, JSON, with_query};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::follow::ChangeFeed;
use crate::wait::blocked::is_confirmed;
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

    /// Connects each run to the pipe, until the task terminates and will not be restarted.
    pub(super) async fn follow_to_end(mut self, pipe: &mut Pipe<'_>) -> CliResult<Task> {
        let mut current = 0;
        loop {
            let is_over = |task: &Task| has_ended(task) || attempt(task) > current;
            let mut task = self
                .wait_until(|task| is_over(task) || has_started(task, current))
                .await?;
            if has_started(&task, current) {
                let over = CancellationToken::new();
                let ended = async {
                    let _cancels = over.drop_guard_ref();
                    // The output of a task that was deleted is still printed.
                    Ok(self.wait_until(is_over).await)
                };
                let relayed = Box::pin(pipe.relay(current, &over));
                task = tokio::try_join!(relayed, ended)?.1?;
            }
            if attempt(&task) <= current {
                return Ok(task);
            }
            current += 1;
            pipe.restart(&task)?;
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
                let work = WorkRef {
                    kind: WorkKind::Task,
                    name: self.name.to_owned(),
                };
                match final_state::task_result(task) {
                    Some(result) if !is_confirmed(self.cluster, &work, &result).await => {}
                    Some(_) | None => return Ok(task.clone()),
                }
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
            TaskState::Staging | TaskState::Starting => status.message.as_ref(),
            TaskState::Running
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
}

/// Returns true if the task has terminated and will not be restarted.
fn has_ended(task: &Task) -> bool {
    final_state::task_result(task).is_some()
}

/// Returns the number of the latest attempt, from 0.
fn attempt(task: &Task) -> u32 {
    task.status.as_ref().map_or(0, |status| status.attempt)
}

/// Returns true if the command of this attempt has started. Otherwise the attempt has no output.
fn has_started(task: &Task, attempt: u32) -> bool {
    let Some(status) = &task.status else {
        return false;
    };
    if status.attempt == attempt {
        return status.started_at.is_some() && status.state != TaskState::Pending;
    }
    // A run that the status no longer lists may have started.
    let earlier = status
        .earlier_runs
        .iter()
        .find(|run| run.attempt == attempt);
    earlier.map_or(status.attempt > attempt, |run| run.started_at.is_some())
}
