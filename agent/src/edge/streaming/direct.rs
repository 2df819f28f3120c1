//! Exec and attach for a caller that carries the streams itself, without a WebSocket.

use std::fmt;

use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::ready;
use futures::stream::{BoxStream, select_all};
use futures::{FutureExt, StreamExt};
use rustix::process::{Pid, Signal, kill_process};
use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::procs;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::exec::{self, CHUNK_BYTES, END_OF_INPUT, OutputReader, StdinWriter};
use super::query::{StdioOptions, StreamRequest};
use super::terminal::Terminal;
use super::{StreamRejection, StreamingState, attach};

/// Chunks of output, each with its channel. No chunk is empty.
pub(crate) type ContainerOutput = BoxStream<'static, (u8, Bytes)>;

/// The stdin and the terminal of a process.
pub(crate) struct ContainerInput {
    writer: Option<StdinWriter>,
    terminal: Option<Terminal>,
}

/// A command that runs in a container. Dropping it kills the command.
#[derive(Debug)]
pub(crate) struct EnteredCommand {
    /// The `--enter` helper, whose only child is the command.
    helper: Child,
    is_over: CancellationToken,
}

impl fmt::Debug for ContainerInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ContainerInput").finish_non_exhaustive()
    }
}

impl StreamingState {
    /// Runs a command in the main container of a run.
    pub(crate) fn exec(
        &self,
        id: &RunId,
        command: &[String],
        tty: bool,
    ) -> Result<(EnteredCommand, ContainerInput, ContainerOutput), StreamRejection> {
        let streams = all_streams(true, tty);
        let session = self.session(id, StreamRequest::Exec(command.to_vec(), streams.clone()))?;
        let started = exec::start(&session, command, &streams).map_err(|error| {
            let message = format!("cannot run the command: {error}");
            (StatusCode::INTERNAL_SERVER_ERROR, message)
        })?;
        let is_over = CancellationToken::new();
        let outputs = started.outputs.into_iter();
        let outputs = outputs.map(|(channel, reader)| chunks(channel, reader, is_over.clone()));
        let output = select_all(outputs).boxed();
        let input = ContainerInput {
            writer: started.input,
            terminal: started.terminal,
        };
        let helper = started.child;
        Ok((EnteredCommand { helper, is_over }, input, output))
    }

    /// Opens the new output of a run's main container and, if `stdin` is set, its input.
    pub(crate) async fn attach(
        &self,
        id: &RunId,
        stdin: bool,
    ) -> Result<(ContainerInput, ContainerOutput), StreamRejection> {
        let streams = all_streams(stdin, false);
        let session = self.session(id, StreamRequest::Attach(streams.clone()))?;
        let (writer, logs, terminal) = attach::open(&session, &streams).await.map_err(|error| {
            let message = format!("cannot attach: {error}");
            (StatusCode::INTERNAL_SERVER_ERROR, message)
        })?;
        let outputs = logs.into_iter().map(|(channel, log)| {
            let chunks = log.into_stream().scan((), |(), chunk| ready(chunk.ok()));
            let chunks = chunks.filter(|chunk| ready(!chunk.is_empty()));
            chunks.map(move |chunk| (channel, chunk)).boxed()
        });
        Ok((
            ContainerInput { writer, terminal },
            select_all(outputs).boxed(),
        ))
    }
}

const fn all_streams(stdin: bool, tty: bool) -> StdioOptions {
    StdioOptions {
        container: None,
        stdin,
        stdout: true,
        stderr: true,
        tty,
    }
}

fn chunks(channel: u8, reader: OutputReader, is_over: CancellationToken) -> ContainerOutput {
    let next = move |(mut reader, is_over): (OutputReader, CancellationToken)| async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = tokio::select! {
            biased;
            // A PTY reports EOF as an error.
            read = reader.read(&mut chunk) => read.unwrap_or(0),
            () = exec::drain_deadline(&is_over) => 0,
        };
        chunk.truncate(count);
        (count > 0).then(|| ((channel, chunk.into()), (reader, is_over)))
    };
    futures::stream::unfold((reader, is_over), next).boxed()
}

impl ContainerInput {
    /// Writes to stdin. Empty data ends the input. Input that the process does not accept is lost.
    pub(crate) async fn write(&mut self, data: &[u8]) {
        let Some(writer) = &mut self.writer else {
            return;
        };
        let is_end = data.is_empty();
        let data = if is_end && self.terminal.is_some() {
            END_OF_INPUT
        } else {
            data
        };
        if writer.write_all(data).await.is_err() || writer.flush().await.is_err() || is_end {
            self.writer = None;
        }
    }

    /// Sets the columns and rows of the terminal, if there is one.
    pub(crate) fn resize(&self, size: (u16, u16)) {
        let _has_exited = self.terminal.as_ref().map(|own| own.resize(size));
    }
}

impl EnteredCommand {
    /// Waits for the command and returns its exit code. Sends it the `signals`, and kills it when
    /// `abandoned` completes.
    pub(crate) async fn wait(
        mut self,
        mut signals: mpsc::Receiver<Signal>,
        abandoned: impl Future<Output = ()>,
    ) -> i32 {
        let mut abandoned = Box::pin(abandoned.fuse());
        let status = loop {
            tokio::select! {
                status = self.helper.wait() => break status,
                Some(signal) = signals.recv() => self.signal(signal),
                () = &mut abandoned => self.signal(Signal::KILL),
            }
        };
        self.is_over.cancel();
        status.map_or(exec::SIGNAL_BASE, exec::exit_code)
    }

    fn signal(&self, signal: Signal) {
        let Some(helper) = self.helper.id().and_then(|pid| i32::try_from(pid).ok()) else {
            return;
        };
        let (pid, signal) = match procs::first_child(helper) {
            Some(command) if signal != Signal::KILL => (command, signal),
            // On SIGTERM, the helper kills the command's whole process group.
            Some(_) => (helper, Signal::TERM),
            None => (helper, signal),
        };
        let _has_exited = Pid::from_raw(pid).map(|pid| kill_process(pid, signal));
    }
}
