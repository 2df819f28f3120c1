//! `stoa run -it`: runs an interactive command whose exit code becomes the task's.
//!
//! A task's process writes to files and has no terminal. So the task runs a placeholder shell that
//! waits for an exit code on stdin. The command runs through exec, and its exit code is then sent
//! to that shell.

use std::time::Duration;

use serde_json::{Map, Value, json};
use stoa_client::channel::{ChannelFrame, ERROR, ExecResult, STDIN};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use tokio::signal::unix::{SignalKind, signal};

use super::attached::{exit_with_task_status, stop_or_warn};
use super::follow::TaskFollower;
use crate::cluster::ClusterConnection;
use crate::command::task_stream::{self, LocalStreams};
use crate::exit::{CliError, CliResult};
use crate::runtime;

/// The placeholder: reads a number and exits with it.
const PLACEHOLDER: [&str; 3] = ["/bin/sh", "-c", r#"read -r code && exit "$code""#];

/// The default command in an image, because the client does not know the image's entrypoint.
const SHELL: &str = "sh";

/// How long a task whose placeholder cannot be reached may take to report its end.
const RESULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Exit code after SIGINT, as in shells.
const EXIT_SIGINT: u8 = 130;

/// Exit code after SIGHUP.
const EXIT_SIGHUP: u8 = 129;

/// Flags for running the command interactively.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct InteractiveFlags {
    /// Pass standard input to the command even if it is a terminal
    #[arg(short = 'i', long, visible_alias = "interactive")]
    stdin: bool,
    /// Allocate a terminal, e.g. `-it -- bash`; needs /bin/sh in the image
    #[arg(short, long)]
    tty: bool,
}

impl InteractiveFlags {
    pub(super) const fn streams(self) -> LocalStreams {
        LocalStreams {
            stdin: self.stdin,
            tty: self.tty,
        }
    }
}

/// Replaces the command in a task's spec with the placeholder, and returns the original command.
///
/// # Errors
/// The restart policy is not `Never`: a restarted task would have no terminal attached.
pub(super) fn install_placeholder(spec: &mut Map<String, Value>) -> CliResult<Vec<String>> {
    if spec.get("restartPolicy").is_some_and(|it| it != "Never") {
        let hint = "omit --restart, or -t";
        return Err(CliError::usage("an interactive task cannot be restarted").hint(hint));
    }
    let mut words = Vec::new();
    for field in ["command", "args"] {
        let given = spec.remove(field);
        let given = given.iter().filter_map(Value::as_array).flatten();
        words.extend(given.filter_map(|word| Some(word.as_str()?.to_owned())));
    }
    if words.is_empty() {
        words.push(SHELL.to_owned());
    }
    let mut placeholder = Map::new();
    placeholder.insert("name".to_owned(), json!("main"));
    placeholder.insert("command".to_owned(), json!(PLACEHOLDER));
    placeholder.insert("stdin".to_owned(), json!(true));
    for field in ["image", "imagePullPolicy", "workingDir", "volumeMounts"] {
        placeholder.extend(spec.remove(field).map(|value| (field.to_owned(), value)));
    }
    if let Some(Value::Object(env)) = spec.remove("env") {
        let env = env.into_iter();
        let env = env.map(|(name, value)| json!({"name": name, "value": value}));
        placeholder.insert("env".to_owned(), Value::Array(env.collect()));
    }
    // A namespace's default limits for containers would otherwise replace those of `--mem` and `--disk`.
    let sizes = [("mem", "memory"), ("disk", "ephemeral-storage")]
        .into_iter()
        .filter_map(|(own, name)| {
            Some((name.to_owned(), spec.get("resources")?.get(own)?.clone()))
        });
    let sizes = Map::from_iter(sizes);
    if !sizes.is_empty() {
        placeholder.insert(
            "resources".to_owned(),
            json!({"requests": sizes, "limits": sizes}),
        );
    }
    spec.insert("containers".to_owned(), json!([placeholder]));
    Ok(words)
}

/// Runs the command once the task is running, and exits with its exit code. Stops the task if the
/// command could not run or was interrupted.
pub(super) async fn run_interactive(
    cluster: &ClusterConnection,
    name: &str,
    words: &[String],
    streams: LocalStreams,
) -> CliResult {
    // In raw mode, Ctrl-C goes to the command and raises no signal here.
    let interrupted = runtime::shutdown_token(false)?;
    let mut hung_up = signal(SignalKind::hangup())?;
    let result = tokio::select! {
        result = Box::pin(exec_when_running(cluster, name, words, streams)) => result,
        () = interrupted.cancelled() => Err(CliError::exit(EXIT_SIGINT)),
        _ = hung_up.recv() => Err(CliError::exit(EXIT_SIGHUP)),
    };
    let task = match &result {
        Ok(ExecResult::Exit(code)) => Box::pin(finish(cluster, name, *code)).await,
        Ok(ExecResult::Failed(_)) | Err(_) => None,
    };
    if let Some(task) = task {
        return exit_with_task_status(name, &task);
    }

    stop_or_warn(cluster, name).await;
    task_stream::exit_with(result?)?;
    Err(CliError::new(format!(
        "the command exited with 0, but task/{name} was stopped"
    )))
}

/// Ends the task with the command's exit code. Returns the task once it has its result.
async fn finish(cluster: &ClusterConnection, name: &str, code: i32) -> Option<Task> {
    let ended = TaskFollower::new(cluster, name).wait_until_ended();
    if send_exit_code(cluster, name, code).await.is_ok() {
        return ended.await.ok();
    }
    // The command has probably exited because its task was stopped. Stopping it too would hide why.
    tokio::time::timeout(RESULT_TIMEOUT, ended).await.ok()?.ok()
}

/// Whether the task was created for an interactive command, which its spec does not contain.
pub(crate) fn is_interactive(task: &Task) -> bool {
    let mut commands = task
        .spec
        .containers
        .iter()
        .flat_map(|container| &container.command);
    commands.any(|command| *command == PLACEHOLDER)
}

/// Waits for the task to start, then execs the command in it.
async fn exec_when_running(
    cluster: &ClusterConnection,
    name: &str,
    words: &[String],
    streams: LocalStreams,
) -> CliResult<ExecResult> {
    let task = TaskFollower::new(cluster, name)
        .wait_until_running()
        .await?;
    let state = task.status.as_ref().map(|status| status.state);
    if state != Some(TaskState::Running) {
        exit_with_task_status(name, &task)?;
        let message = format!("task/{name} terminated before the command could run");
        return Err(CliError::new(message));
    }
    let words = words.iter().map(|word| ("command", word.as_str()));
    let pairs: Vec<(&str, &str)> = words.chain(streams.query_params()).collect();
    let session = task_stream::open(cluster, name, "exec", &pairs).await?;
    session.run(streams).await
}

/// Sends the command's exit code to the placeholder, and waits for it to exit.
async fn send_exit_code(cluster: &ClusterConnection, name: &str, code: i32) -> CliResult {
    let pairs = [("stdin", "true"), ("stdout", "true")];
    let mut session = task_stream::open(cluster, name, "attach", &pairs).await?;
    let word = ChannelFrame::Data(STDIN, format!("{code}\n").into());
    let sent = session.writer.send_frame(&word).await;
    sent.ok_or_else(|| CliError::new("lost the connection to the task"))?;
    while let Some(frame) = session.reader.recv_frame().await {
        if matches!(frame, ChannelFrame::Data(ERROR, _)) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_shell_inherits_the_container_settings() {
        let table = [
            (
                json!({"framework": "f", "command": ["top", "-b"], "env": {"A": "1"}, "user": "7"}),
                "top -b",
                json!({"env": [{"name": "A", "value": "1"}]}),
            ),
            (
                json!({"image": "busybox", "workingDir": "/srv", "restartPolicy": "Never"}),
                "sh",
                json!({"image": "busybox", "workingDir": "/srv"}),
            ),
            (
                json!({"image": "app", "command": ["python"], "args": ["-i"]}),
                "python -i",
                json!({"image": "app"}),
            ),
        ];
        for (mut spec, words, mut placeholder) in table {
            let spec = spec.as_object_mut().unwrap();
            assert_eq!(install_placeholder(spec).unwrap().join(" "), words);
            placeholder["name"] = json!("main");
            placeholder["stdin"] = json!(true);
            placeholder["command"] = json!(PLACEHOLDER);
            assert_eq!(spec["containers"], json!([placeholder]));
            for moved in ["command", "args", "image", "env", "workingDir"] {
                assert!(!spec.contains_key(moved), "{moved}");
            }
        }
        let mut again = json!({"command": ["sh"], "restartPolicy": "Always"});
        assert!(install_placeholder(again.as_object_mut().unwrap()).is_err());
    }
}
