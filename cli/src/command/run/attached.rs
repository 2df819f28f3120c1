//! `stoa run` without `--detach`: connects this process to the task, and exits as the task does.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_manifests::kinds::{Attach, Task};
use stoa_manifests::lifecycle::is_success;
use stoa_why::explain;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::follow::TaskFollower;
use super::pipe::{InputSource, Pipe};
use super::{Args, collection_path, terminal};
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection};
use crate::command::task_stream::LocalStreams;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::final_state::{FinalResult, task_result};
use crate::{output, runtime};

/// Exit code after SIGPIPE, as in shells.
const EXIT_SIGPIPE: u8 = 141;

/// How long this process waits for a task that it has stopped because the pipe broke.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How this process is connected to the task that it creates.
#[derive(Debug)]
pub(super) enum Attachment {
    /// The command's streams are those of this process, with or without an input.
    Pipe(Option<InputSource>),
    /// This command runs through exec, on a terminal.
    Terminal(Vec<String>, LocalStreams),
}

/// The task has ended, or has been stopped.
#[derive(Debug)]
pub(super) struct Ended {
    /// What this process exits with.
    pub(super) result: CliResult,
}

impl Attachment {
    /// Adds to the manifest what the connection needs.
    pub(super) fn prepare(args: &Args, task: &mut Value) -> CliResult<Self> {
        let streams = args.typing.streams();
        let is_created = args.dry_run.is_none();
        let streams = if is_created {
            streams.available()
        } else {
            streams
        };
        if streams.tty
            && let Some(spec) = task["spec"].as_object_mut()
        {
            return Ok(Self::Terminal(
                terminal::install_placeholder(spec)?,
                streams,
            ));
        }
        // Nobody is attached to a manifest that is applied later.
        if args.detach || !is_created {
            return Ok(Self::Pipe(None));
        }

        // As under `sbatch`, a script gets no input.
        let source = InputSource::detect(streams.stdin).filter(|_| args.script.is_none());
        task["spec"]["attach"] = json!(Attach {
            stdin: source.is_some(),
            timeout: None,
        });
        Ok(Self::Pipe(source))
    }

    /// Follows the created task to its end. After an error, the task may still be running.
    pub(super) async fn follow(self, cluster: &ClusterConnection, name: &str) -> CliResult<Ended> {
        let result = match self {
            Self::Terminal(words, streams) => {
                terminal::run_interactive(cluster, name, &words, streams).await
            }
            Self::Pipe(source) => return run_pipe(cluster, name, source).await,
        };
        Ok(Ended { result })
    }
}

/// Says so if there is input that no command gets. Nothing is consumed, and a loop around this
/// process looks the same, so it is no error.
pub(super) fn note_unused_input(args: &Args) {
    let array = args.array.given();
    let flags = [
        ("--script", args.script.is_some()),
        ("--detach", args.detach),
        (array.unwrap_or_default(), array.is_some()),
        ("--nodes", args.nodes.is_some()),
    ];
    if let Some((flag, _)) = flags.into_iter().find(|(_, is_set)| *is_set)
        && args.dry_run.is_none()
        && InputSource::detect(false).is_some_and(InputSource::is_unread)
    {
        output::warn(&[format!(
            "with {flag}, the command gets no standard input; let it read a file, or add </dev/null"
        )]);
    }
}

async fn run_pipe(
    cluster: &ClusterConnection,
    name: &str,
    source: Option<InputSource>,
) -> CliResult<Ended> {
    let interrupted = runtime::shutdown_token(false)?;
    let mut pipe = Pipe::new(cluster, name, source, interrupted.clone());
    let error = match follow_until_done(cluster, name, &mut pipe, &interrupted).await {
        Ok(task) => {
            let result = exit_with_task_status(name, &task).and_then(|()| pipe.check_whole());
            return Ok(Ended { result });
        }
        Err(error) if pipe.is_broken() => error,
        Err(error) => return Err(error),
    };

    // As in a local pipeline, the command ends with its reader.
    if stop_or_warn(cluster, name).await {
        let _slow = timeout(
            STOP_TIMEOUT,
            TaskFollower::new(cluster, name).wait_until_ended(),
        )
        .await;
    }
    let error = if error.is_quiet() {
        CliError::exit(EXIT_SIGPIPE)
    } else {
        error
    };
    Ok(Ended { result: Err(error) })
}

/// Stops a task that nobody will follow. Returns false if that failed.
pub(super) async fn stop_or_warn(cluster: &ClusterConnection, name: &str) -> bool {
    let Err(failure) = stop_task(cluster, name).await else {
        return true;
    };
    if failure.code() != CliExitCode::NotFound {
        output::warn(&[format!(
            "task/{name} may still be running: {}",
            failure.text()
        )]);
    }
    false
}

/// Stops the task by setting `spec.killed`.
async fn stop_task(cluster: &ClusterConnection, name: &str) -> CliResult {
    let path = format!("{}/{name}", collection_path(cluster, "tasks"));
    let killed = json!({"spec": {"killed": true}});
    cluster
        .fetch(CliRequest::patch(path, MERGE_PATCH, &killed))
        .await?;
    Ok(())
}

/// Follows the task until it finishes. Ctrl-C stops the task, and a second Ctrl-C exits without
/// waiting.
async fn follow_until_done(
    cluster: &ClusterConnection,
    name: &str,
    pipe: &mut Pipe<'_>,
    interrupted: &CancellationToken,
) -> CliResult<Task> {
    let mut following = Box::pin(TaskFollower::new(cluster, name).follow_to_end(pipe));
    tokio::select! {
        task = &mut following => return task,
        () = interrupted.cancelled() => {}
    }
    output::note(&format!(
        "stopping task/{name}; press Ctrl-C again to exit without waiting"
    ));
    stop_task(cluster, name).await?;
    following.await
}

/// Converts the task's final status into this process's result.
pub(super) fn exit_with_task_status(name: &str, task: &Task) -> CliResult {
    let Some(status) = &task.status else {
        return Ok(());
    };
    if let Some(FinalResult::Blocked(unmet)) = task_result(task) {
        return Err(CliError::new(format!("task/{name} {unmet}")));
    }
    let reason = explain::reason_suffix(status);
    match status.exit_code {
        Some(0) if is_success(status.state) => Ok(()),
        Some(code @ 1..) => {
            // A command that has failed on its own has printed its own error.
            if status.reason.as_deref() != Some("CommandFailed") {
                output::note(&format!("task/{name} is {}{reason}", status.state));
            }
            Err(CliError::exit(u8::try_from(code).unwrap_or(1)))
        }
        Some(_) | None => Err(CliError::new(format!(
            "task/{name} is {}{reason}",
            status.state
        ))),
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::API_VERSION;

    use super::*;

    #[test]
    fn failed_task_exits_with_an_error() {
        for (status, is_well) in [
            (json!({"state": "Finished", "exitCode": 0}), true),
            (json!({"state": "Killed", "exitCode": 0}), false),
            (json!({"state": "Failed", "exitCode": 3}), false),
            (
                json!({"state": "Failed", "exitCode": 0, "reason": "DeadlineExceeded"}),
                false,
            ),
            (json!({"state": "Lost"}), false),
        ] {
            let task = json!({
                "apiVersion": API_VERSION, "kind": "Task", "metadata": {"name": "t"},
                "spec": {"framework": "f"}, "status": status,
            });
            let task = serde_json::from_value(task).unwrap();
            assert_eq!(
                exit_with_task_status("t", &task).is_ok(),
                is_well,
                "{status}"
            );
        }
    }
}
