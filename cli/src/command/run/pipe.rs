//! The client's end of the pipe to a run (`stoa_client::pipe`): sends standard input and prints the
//! output, over as many connections as that takes.

mod input;
mod printer;

use std::io::IsTerminal;
use std::time::Duration;

use stoa_client::channel::STDOUT;
use stoa_client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use stoa_client::pipe::{PipeChunk, PipeMessage};
use stoa_manifests::kinds::{RestartPolicy, Task};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use self::input::Input;
pub(super) use self::input::InputSource;
use self::printer::Printer;
use super::collection_path;
use crate::cluster::{ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::output;

/// The agent sends a heartbeat every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A restart of an agent or an election is over sooner, and needs no note.
const NOTE_AFTER: Duration = Duration::from_secs(10);

/// How long the output of a run that has ended may be out of reach.
const ENDED_TIMEOUT: Duration = Duration::from_secs(30);

/// The standard streams of this process, as one task's.
pub(super) struct Pipe<'a> {
    cluster: &'a ClusterConnection,
    name: &'a str,
    input: Input,
    has_stdout: bool,
    /// Why the output is not whole.
    fault: Option<String>,
    /// Whether an error means that the task must stop.
    is_broken: bool,
}

/// The output of one run.
struct RunOutput {
    printer: Printer,
    received: u64,
}

/// How a connection ended.
enum Disconnect {
    /// All output has arrived.
    Complete,
    /// The rest of the output cannot arrive, for this reason.
    Gap(String),
    /// Another connection may succeed.
    Interrupted(String),
}

impl<'a> Pipe<'a> {
    pub(super) fn new(
        cluster: &'a ClusterConnection,
        name: &'a str,
        source: Option<InputSource>,
        interrupted: CancellationToken,
    ) -> Self {
        Self {
            cluster,
            name,
            input: Input::new(source, interrupted),
            has_stdout: false,
            fault: None,
            is_broken: false,
        }
    }

    /// Whether this process cannot provide the input or take the output any more.
    pub(super) const fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Fails unless the output is whole.
    pub(super) fn check_whole(&self) -> CliResult {
        self.fault
            .as_ref()
            .map_or(Ok(()), |fault| Err(CliError::new(fault)))
    }

    /// Prepares the task's next run.
    pub(super) fn restart(&mut self, task: &Task) -> CliResult {
        let name = self.name;
        if !self.input.rewind() {
            self.is_broken = true;
            let problem = format!("task/{name} must run again, but its input is already consumed");
            return Err(CliError::new(problem)
                .hint("redirect the input from a file, which can be read again"));
        }
        // With `--restart`, the user expects the output of several runs.
        let is_unexpected = task.spec.restart_policy == RestartPolicy::Never;
        if is_unexpected && self.has_stdout && !std::io::stdout().is_terminal() {
            self.fault.get_or_insert(format!(
                "task/{name} was interrupted and ran again, so the output is that of several runs; `stoa logs` prints the last"
            ));
        }
        Ok(())
    }

    /// Serves one run until its output is printed. `over` reports that the run has ended.
    pub(super) async fn relay(&mut self, attempt: u32, over: &CancellationToken) -> CliResult {
        let mut output = RunOutput {
            printer: Printer::start(),
            received: 0,
        };
        let mut result = self.reconnect(attempt, over, &mut output).await;
        if result.is_ok() {
            result = output.printer.finish().await;
        }
        self.is_broken = result.is_err();
        result
    }

    async fn reconnect(
        &mut self,
        attempt: u32,
        over: &CancellationToken,
        output: &mut RunOutput,
    ) -> CliResult {
        let name = self.name;
        let path = format!("{}/{name}/attach", collection_path(self.cluster, "tasks"));
        let path = with_query(
            &path,
            &[("pipe", "true"), ("attempt", &attempt.to_string())],
        );
        let mut progress_at = Instant::now();
        let mut is_noted = false;
        let gap = loop {
            let dialled = timeout(SILENCE_MAX, socket::dial(self.cluster.client(), &path)).await;
            let disconnect = match dialled {
                Ok(Ok((writer, reader))) => {
                    self.serve(writer, reader, output, &mut progress_at).await?
                }
                Ok(Err(refused)) => {
                    // While the run lasts, these may come from a server that lags.
                    let is_final = match refused.code() {
                        Some(403) => true,
                        Some(400 | 404) => {
                            over.is_cancelled() && progress_at.elapsed() > 4 * RETRY_INTERVAL
                        }
                        _ => false,
                    };
                    let why = self.cluster.to_cli_error(refused).text();
                    if is_final {
                        Disconnect::Gap(why)
                    } else {
                        Disconnect::Interrupted(why)
                    }
                }
                Err(_late) => Disconnect::Interrupted("no server responds".to_owned()),
            };
            match disconnect {
                Disconnect::Complete => return Ok(()),
                Disconnect::Gap(why) => break why,
                Disconnect::Interrupted(why)
                    if over.is_cancelled() && progress_at.elapsed() > ENDED_TIMEOUT =>
                {
                    break why;
                }
                Disconnect::Interrupted(why) if !is_noted && progress_at.elapsed() > NOTE_AFTER => {
                    output::note(&format!("task/{name}: {why}; trying again"));
                    is_noted = true;
                }
                Disconnect::Interrupted(_) => {}
            }
            sleep(RETRY_INTERVAL).await;
        };

        // The task may run for long, or fail for a reason of its own.
        output::warn(&[format!(
            "task/{name}: output is missing after {} bytes: {gap}",
            output.received
        )]);
        self.fault
            .get_or_insert(format!("the output of task/{name} is incomplete"));
        Ok(())
    }

    /// Exchanges messages on one connection. It reads even while the printer is blocked: the
    /// supervisor's window limits what can arrive.
    async fn serve(
        &mut self,
        mut writer: WebSocketWriter,
        mut reader: WebSocketReader,
        output: &mut RunOutput,
        progress_at: &mut Instant,
    ) -> CliResult<Disconnect> {
        let lost = || {
            Ok(Disconnect::Interrupted(
                "the connection was lost".to_owned(),
            ))
        };
        let mut deadline = Instant::now() + SILENCE_MAX;
        let mut acknowledged = 0;
        self.input.resend();
        loop {
            let printed = output.printer.printed();
            let ack = (printed > acknowledged).then_some(PipeMessage::Ack(printed));
            acknowledged = printed;
            for message in ack
                .into_iter()
                .chain(std::iter::from_fn(|| self.input.next_message()))
            {
                if !matches!(
                    timeout(SILENCE_MAX, writer.send(message.encode())).await,
                    Ok(Some(()))
                ) {
                    return lost();
                }
            }

            let message = tokio::select! {
                message = timeout_at(deadline, reader.recv_bytes()) => message,
                result = output.printer.progress() => { result?; continue }
                result = self.input.read() => { result?; continue }
            };
            let Ok(Some(message)) = message else {
                return lost();
            };
            *progress_at = Instant::now();
            deadline = *progress_at + SILENCE_MAX;
            match PipeMessage::parse(message) {
                Some(PipeMessage::Data(chunk)) if self.print(&chunk, output) => {}
                Some(PipeMessage::Ack(offset)) => self.input.acknowledge(offset)?,
                Some(PipeMessage::End(length)) if length == output.received => {
                    // This only lets the agent remove a file.
                    let _optional =
                        timeout(RETRY_INTERVAL, writer.send(PipeMessage::Close.encode())).await;
                    return Ok(Disconnect::Complete);
                }
                Some(PipeMessage::Data(_) | PipeMessage::End(_)) => {
                    return Ok(Disconnect::Gap("another client has taken it".to_owned()));
                }
                Some(PipeMessage::Gap(why)) => return Ok(Disconnect::Gap(why)),
                Some(PipeMessage::Close) | None => {}
            }
        }
    }

    /// Returns false if output is missing before this chunk.
    fn print(&mut self, chunk: &PipeChunk, output: &mut RunOutput) -> bool {
        let Some(bytes) = chunk.after(output.received) else {
            return false;
        };
        self.has_stdout |= chunk.channel == STDOUT;
        output.received += bytes.len() as u64;
        output.printer.print(chunk.channel, bytes);
        true
    }
}
