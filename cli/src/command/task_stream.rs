//! Streaming sessions with a running task, and local terminal handling. Shared by `exec`, `attach`,
//! `cp` and `port-forward`.

use std::io::{IsTerminal, Read};
use std::thread;

use bytes::Bytes;
use rustix::stdio;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use stoa_client::channel::{self, ChannelFrame, ExecResult, STDERR, STDIN, STDOUT};
use stoa_client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::task_paths::{self, TaskPaths};
use crate::cluster::{ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::output;

/// Bytes read at a time.
pub(super) const CHUNK_BYTES: usize = 16 << 10;

/// Capacity of the send queue, in chunks: enough to keep the connection busy.
pub(super) const QUEUE_CHUNKS: usize = 4;

/// A WebSocket session with a task.
#[derive(Debug)]
pub(super) struct TaskStream {
    pub(super) writer: WebSocketWriter,
    pub(super) reader: WebSocketReader,
}

/// The spellings of Task.
const TASK_KINDS: [&str; 5] = ["task", "tasks", "tk", "task.stoa.dev", "tasks.stoa.dev"];

/// The spellings of Pod, whose Task has the same name.
pub(super) const POD_KINDS: [&str; 3] = ["pod", "pods", "po"];

/// Parses a task name given as NAME, task/NAME or pod/NAME.
pub(super) fn parse_task_name(word: &str) -> CliResult<&str> {
    let Some((kind, name)) = word.split_once('/') else {
        return Ok(word);
    };
    if TASK_KINDS.contains(&kind) || POD_KINDS.contains(&kind) {
        return Ok(name);
    }
    Err(CliError::usage(format!("{word} is not a task")).hint("specify TASK, task/TASK or pod/POD"))
}

/// Opens a session on a task's `exec`, `attach` or `portforward` subresource. Unless `pairs` name a
/// container, it is a Pod's default one.
pub(super) async fn open(
    cluster: &ClusterConnection,
    task: &str,
    subresource: &str,
    pairs: &[(&str, &str)],
) -> CliResult<TaskStream> {
    let namespace = &cluster.namespace;
    let paths = TaskPaths::new(cluster, task)?;
    let mut pairs = pairs.to_vec();
    pairs.retain(|pair| *pair != ("container", ""));
    let mut container = None;
    if subresource != "portforward" && !pairs.iter().any(|(key, _)| *key == "container") {
        let pod = task_paths::read(cluster, &paths.pod).await?;
        container = pod.as_ref().and_then(task_paths::default_container);
    }
    pairs.extend(container.as_deref().map(|name| ("container", name)));
    let paths = paths.with(&with_query(&format!("/{subresource}"), &pairs));
    let opened = paths
        .send(|path| socket::dial(cluster.client(), path))
        .await;
    let (writer, reader) = opened.map_err(|refused| {
        cluster.to_cli_error(refused).hint(format!(
            "check the task's state with `stoa describe task/{task}{}`",
            cluster.namespace_flag(namespace)
        ))
    })?;
    Ok(TaskStream { writer, reader })
}

/// Which local streams are connected to the remote command.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalStreams {
    /// Forward standard input.
    pub(super) stdin: bool,
    /// Forward the terminal in raw mode.
    pub(super) tty: bool,
}

impl LocalStreams {
    /// Drops the request for a terminal, with a warning, if standard input is not one.
    pub(super) fn available(self) -> Self {
        let tty = self.tty && std::io::stdin().is_terminal();
        if self.tty && !tty {
            output::warn(
                &["standard input is not a terminal, so the command gets none".to_owned()],
            );
        }
        Self { tty, ..self }
    }

    /// Returns the query parameters that request these streams.
    pub(super) fn query_params(self) -> Vec<(&'static str, &'static str)> {
        let wanted = [
            ("stdin", self.stdin),
            ("stdout", true),
            // A terminal merges stdout and stderr.
            ("stderr", !self.tty),
            ("tty", self.tty),
        ];
        let wanted = wanted.into_iter().filter(|(_, is_wanted)| *is_wanted);
        wanted.map(|(name, _)| (name, "true")).collect()
    }
}

impl TaskStream {
    /// Connects the local streams to the remote command until it exits.
    pub(super) async fn run(self, streams: LocalStreams) -> CliResult<ExecResult> {
        let Self {
            mut writer,
            mut reader,
        } = self;
        let _raw = streams.tty.then(RawModeGuard::enter).transpose()?;
        let result = tokio::select! {
            result = print(&mut reader) => result?,
            Err(error) = forward_input(&mut writer, streams) => return Err(error),
        };
        Ok(result)
    }
}

/// Prints the command's output, and returns its exit status.
async fn print(reader: &mut WebSocketReader) -> CliResult<ExecResult> {
    while let Some(frame) = reader.recv_frame().await {
        match frame {
            ChannelFrame::Data(STDOUT, data) => output::raw(&data)?,
            ChannelFrame::Data(STDERR, data) => output::raw_stderr(&data)?,
            ChannelFrame::Data(channel::ERROR, data) => return Ok(ExecResult::parse(&data)),
            ChannelFrame::Data(..) | ChannelFrame::End(_) => {}
        }
    }
    Ok(ExecResult::Failed(
        "lost the connection to the task".to_owned(),
    ))
}

/// Sends standard input and terminal resizes. Returns only on error.
async fn forward_input(writer: &mut WebSocketWriter, streams: LocalStreams) -> CliResult {
    let mut resized = signal(SignalKind::window_change())?;
    let mut input = streams.stdin.then(read_stdin);
    if streams.tty {
        send_size(writer).await;
    }
    loop {
        tokio::select! {
            chunk = next_input(&mut input) => {
                let frame = match chunk {
                    Some(data) => ChannelFrame::Data(STDIN, data),
                    None => {
                        input = None;
                        ChannelFrame::End(STDIN)
                    }
                };
                // `print` reports a closed connection.
                let _ended = writer.send_frame(&frame).await;
            }
            _ = resized.recv(), if streams.tty => send_size(writer).await,
        }
    }
}

async fn send_size(writer: &mut WebSocketWriter) {
    if let Ok(size) = tcgetwinsize(stdio::stdin()) {
        let _ended = writer
            .send_frame(&channel::resize(size.ws_col, size.ws_row))
            .await;
    }
}

/// Returns the next chunk, or `None` at EOF. Never completes if standard input is not forwarded.
async fn next_input(input: &mut Option<mpsc::Receiver<Bytes>>) -> Option<Bytes> {
    match input {
        Some(input) => input.recv().await,
        None => std::future::pending().await,
    }
}

/// Reads standard input in chunks on a dedicated thread, because the read cannot be cancelled.
fn read_stdin() -> mpsc::Receiver<Bytes> {
    let (to, chunks) = mpsc::channel(QUEUE_CHUNKS);
    thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = stdin.read(&mut buffer) {
            let chunk = buffer.get(..count).unwrap_or_default();
            if to.blocking_send(Bytes::copy_from_slice(chunk)).is_err() {
                return;
            }
        }
    });
    chunks
}

/// Keeps the terminal in raw mode, and restores its settings on drop.
struct RawModeGuard(Termios);

impl RawModeGuard {
    fn enter() -> CliResult<Self> {
        let before = tcgetattr(stdio::stdin()).map_err(std::io::Error::from)?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(stdio::stdin(), OptionalActions::Now, &raw).map_err(std::io::Error::from)?;
        Ok(Self(before))
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // A closed terminal does not need to be restored.
        let _gone = tcsetattr(stdio::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Converts the remote command's exit status into this process's result.
pub(super) fn exit_with(result: ExecResult) -> CliResult {
    match result {
        ExecResult::Exit(0) => Ok(()),
        ExecResult::Exit(code) => Err(CliError::exit(u8::try_from(code).unwrap_or(u8::MAX))),
        ExecResult::Failed(message) => Err(CliError::new(message)),
    }
}
