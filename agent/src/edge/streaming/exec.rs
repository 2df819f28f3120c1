//! Exec: runs a command in a run's container, connected to the client's streams.
//!
//! The supervisor executable joins the container's namespaces and cgroups and then execs the
//! command (`process/enter.rs`). A disconnect hangs up the command's terminal, as sshd does. Without
//! a terminal it only ends the command's input, as under a kubelet.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use stoa_client::channel::{self, ChannelFrame, ExecResult, RESIZE, STDERR, STDIN, STDOUT};
use stoa_client::edge::socket::WebSocketReader;
use stoa_runtime::edge::kernel::procs;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::query::StdioOptions;
use super::terminal::Terminal;
use super::{IDLE_TIMEOUT, StreamingClient, StreamingSession};

/// Read buffer size, in bytes.
pub(super) const CHUNK_BYTES: usize = 16 << 10;

/// After the command exits, reading stops once no output has arrived for this long. Waiting for EOF
/// is not enough, because background processes may hold the pipes open forever. containerd waits as
/// long for their output.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Output that is discarded after a disconnect. The stream is then closed, so that a command such as
/// `yes` does not keep the agent busy.
const DISCARDED_BYTES_MAX: u64 = 64 << 20;

/// How often the agent checks that the container of a command without a client still runs.
const CONTAINER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A command killed by a signal gets this value plus the signal number as its exit code, as in
/// shells.
pub(super) const SIGNAL_BASE: i32 = 128;

/// Ctrl-D.
pub(super) const END_OF_INPUT: &[u8] = b"\x04";

pub(super) type StdinWriter = Box<dyn AsyncWrite + Send + Unpin>;
pub(super) type OutputReader = Box<dyn AsyncRead + Send + Unpin>;

/// A running exec command and the agent's ends of its standard streams. Dropping it kills the
/// `--enter` helper, and with it the command.
pub(super) struct ExecProcess {
    pub(super) child: Child,
    pub(super) input: Option<StdinWriter>,
    pub(super) outputs: Vec<(u8, OutputReader)>,
    pub(super) terminal: Option<Terminal>,
    /// The PID and start time of the container's process.
    container: Option<(i32, u64)>,
}

impl ExecProcess {
    /// Connects the command to the client. Returns its exit status, or `None` if the client
    /// disconnected.
    pub(super) async fn serve(
        &mut self,
        conn: &StreamingClient,
        ws_reader: &mut WebSocketReader,
    ) -> Option<ExecResult> {
        let is_over = CancellationToken::new();
        let mut copies = Vec::new();
        for (channel, output) in &mut self.outputs {
            copies.push(copy_output(*channel, output, conn, &is_over));
        }
        let child = &mut self.child;
        let wait = async {
            let status = child.wait().await;
            is_over.cancel();
            status
        };
        let work = async { tokio::join!(wait, join_all(copies)).0 };
        let input = (&mut self.input, false);
        let status = tokio::select! {
            status = work => status,
            _gone = forward_input(ws_reader, conn, input, self.terminal.as_ref()) => return None,
        };
        Some(match status {
            Ok(status) => ExecResult::Exit(exit_code(status)),
            Err(error) => ExecResult::Failed(format!("cannot wait for the command: {error}")),
        })
    }

    /// Hangs up the terminal of a command whose client has disconnected, or else ends its input, and
    /// lets it finish. Before version 5 of the protocol, a client has no other way to end an upload.
    pub(super) async fn finish_detached(mut self) {
        drop(self.input);
        if self.terminal.take().is_some() {
            // This closes the last descriptor of the master side. The kernel then sends SIGHUP to the
            // command, which leads the session, and to the foreground job once the command has exited.
            self.outputs.clear();
        }

        let discards = join_all(self.outputs.into_iter().map(|(_, output)| discard(output)));
        let work = async {
            discards.await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _status = self.child.wait() => {}
            () = work => {}
            // Without a cgroup or a PID namespace, nothing else ends the command with its container.
            () = wait_for_exit(self.container) => {}
            () = sleep(IDLE_TIMEOUT) => {}
        }
    }
}

async fn discard(output: OutputReader) {
    let _ended = tokio::io::copy(
        &mut output.take(DISCARDED_BYTES_MAX),
        &mut tokio::io::sink(),
    )
    .await;
}

async fn wait_for_exit(process: Option<(i32, u64)>) {
    while process.is_some_and(|(pid, ticks)| procs::is_alive(pid, ticks).unwrap_or(true)) {
        sleep(CONTAINER_POLL_INTERVAL).await;
    }
}

async fn end_input(input: Option<StdinWriter>, is_terminal: bool) {
    if is_terminal && let Some(mut input) = input {
        // Ctrl-D is the only way to signal EOF on a terminal. The write fails harmlessly if the
        // command has exited.
        let _ended = input.write_all(END_OF_INPUT).await;
    }
}

pub(super) fn exit_code(status: std::process::ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    let by_signal = status.signal().map(|signal| SIGNAL_BASE + signal);
    status.code().or(by_signal).unwrap_or(SIGNAL_BASE)
}

pub(super) fn start(
    session: &StreamingSession,
    command: &[String],
    streams: &StdioOptions,
) -> io::Result<ExecProcess> {
    let container = session.process_name(streams.container.as_deref())?;
    let mut enter = enter_command(session, &container, command)?;
    let process = session.process(&container)?;
    if streams.tty {
        let (terminal, theirs) = Terminal::open(process.map(|(pid, _)| pid))?;
        let copy = |end: &OwnedFd| end.try_clone().map(Stdio::from);
        enter.stdin(copy(&theirs)?).stdout(copy(&theirs)?);
        let child = enter.stderr(theirs).spawn()?;
        let (output, input) = terminal.split()?;
        return Ok(ExecProcess {
            child,
            input: streams.stdin.then(|| Box::new(input) as StdinWriter),
            outputs: vec![(STDOUT, Box::new(output) as OutputReader)],
            terminal: Some(terminal),
            container: process,
        });
    }
    let end = |is_wanted: bool| {
        if is_wanted {
            Stdio::piped()
        } else {
            Stdio::null()
        }
    };
    enter
        .stdin(end(streams.stdin))
        .stdout(end(streams.stdout))
        .stderr(end(streams.stderr));
    let mut child = enter.spawn()?;
    let stdout = child.stdout.take();
    let stdout = stdout.map(|output| (STDOUT, Box::new(output) as OutputReader));
    let stderr = child.stderr.take();
    let stderr = stderr.map(|output| (STDERR, Box::new(output) as OutputReader));
    Ok(ExecProcess {
        input: child
            .stdin
            .take()
            .map(|input| Box::new(input) as StdinWriter),
        outputs: stdout.into_iter().chain(stderr).collect(),
        child,
        terminal: None,
        container: process,
    })
}

/// Builds the supervisor invocation that enters a run's container and execs `command`.
fn enter_command(
    session: &StreamingSession,
    process: &str,
    command: &[String],
) -> io::Result<Command> {
    let program = session.supervisor.split_first();
    let (program, leading) =
        program.ok_or_else(|| io::Error::other("no supervisor executable is configured"))?;
    let mut enter = Command::new(program);
    enter
        .args(leading)
        .arg("--enter")
        .arg("--dir")
        .arg(session.dir.path())
        .args(["--member", process, "--"])
        .args(command)
        .env_clear()
        .current_dir("/")
        .kill_on_drop(true);
    Ok(enter)
}

/// Sends an output stream to the client until EOF or until the client disconnects.
async fn copy_output(
    channel: u8,
    output: &mut OutputReader,
    conn: &StreamingClient,
    is_over: &CancellationToken,
) -> Option<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let count = tokio::select! {
            biased;
            // A PTY reports EOF as an error.
            read = output.read(&mut buffer) => read.unwrap_or(0),
            () = drain_deadline(is_over) => 0,
        };
        let chunk = buffer.get(..count).filter(|chunk| !chunk.is_empty())?;
        let frame = ChannelFrame::Data(channel, Bytes::copy_from_slice(chunk));
        conn.send_frame(&frame).await?;
    }
}

/// Waits until the command has exited, then sleeps for `DRAIN_TIMEOUT`.
pub(super) async fn drain_deadline(is_over: &CancellationToken) {
    is_over.cancelled().await;
    sleep(DRAIN_TIMEOUT).await;
}

/// Forwards the client's stdin and terminal resize events. Returns `None` once the client disconnects.
/// With `ends_with_input`, it returns at the end of stdin, which the process does not notice.
pub(super) async fn forward_input(
    ws_reader: &mut WebSocketReader,
    conn: &StreamingClient,
    (input, ends_with_input): (&mut Option<StdinWriter>, bool),
    terminal: Option<&Terminal>,
) -> Option<()> {
    loop {
        let frame = ws_reader.recv_frame().await?;
        conn.touch();
        match frame {
            ChannelFrame::Data(STDIN, data) => {
                let Some(to) = input.as_mut() else { continue };
                let written = async {
                    to.write_all(&data).await?;
                    to.flush().await
                };
                if written.await.is_err() {
                    // The command closed its stdin but may still be running.
                    *input = None;
                }
            }
            ChannelFrame::End(STDIN) if ends_with_input => return Some(()),
            ChannelFrame::End(STDIN) => end_input(input.take(), terminal.is_some()).await,
            ChannelFrame::Data(RESIZE, data) => {
                if let Some(terminal) = terminal
                    && let Some(size) = channel::parse_resize(&data)
                {
                    // The resize fails harmlessly if the command has exited.
                    let _ended = terminal.resize(size);
                }
            }
            // Clients send no other frames.
            ChannelFrame::Data(..) | ChannelFrame::End(_) => {}
        }
    }
}
