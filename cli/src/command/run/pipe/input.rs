//! Reads standard input for a command, and consumes only what that command reads.
//!
//! In `while read f; do stoa run …; done < list`, the input belongs to the loop. So the client sends
//! a copy of the next bytes, and takes them once the command has. That costs a round trip for each
//! chunk, so it reads ahead for a command that has read [`EXACT_BYTES`].

use std::future::pending;
use std::io::{self, IsTerminal};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, SeekFrom, fstat, seek, stat};
use rustix::io::{Errno, pread, read, retry_on_intr};
use rustix::net::{RecvFlags, recv};
use rustix::stdio::stdin;
use stoa_client::channel::STDIN;
use stoa_client::pipe::{CHUNK_BYTES, PipeMessage, SendWindow};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::exit::{CliError, CliResult};

const EXACT_BYTES: u64 = CHUNK_BYTES as u64;

/// Ctrl-C also ends the writer of a pipe. This process must have handled its own signal before it
/// takes that end for the end of the input.
const SIGNAL_DELAY: Duration = Duration::from_millis(10);

/// What standard input is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command::run) enum InputSource {
    /// A file, at this position when the command starts.
    File {
        start: u64,
    },
    Pipe,
    Socket,
    /// A terminal or a device, which can only be consumed.
    Other,
}

impl InputSource {
    /// Returns `None` if there is no input. A terminal is input only on request.
    pub(in crate::command::run) fn detect(wants_terminal: bool) -> Option<Self> {
        if io::stdin().is_terminal() {
            return wants_terminal.then_some(Self::Other);
        }
        let found = fstat(stdin()).ok()?;
        let kind = FileType::from_raw_mode(found.st_mode);
        if kind == FileType::RegularFile
            && let Ok(start) = seek(stdin(), SeekFrom::Current(0))
        {
            let is_empty = matches!(pread(stdin(), &mut [0], start), Ok(0) | Err(Errno::BADF));
            return (!is_empty).then_some(Self::File { start });
        }
        if kind == FileType::Fifo {
            let is_at_end = events() == PollFlags::HUP;
            return (!is_at_end).then_some(Self::Pipe);
        }
        if kind == FileType::Socket {
            let is_at_end = !events().is_empty() && peek(Self::Socket, &mut [0]) == Ok(0);
            return (!is_at_end).then_some(Self::Socket);
        }
        let is_null = kind == FileType::CharacterDevice
            && stat("/dev/null").is_ok_and(|null| null.st_rdev == found.st_rdev);
        (!is_null && kind != FileType::Directory).then_some(Self::Other)
    }

    /// Whether the input is probably meant for this process. A file that is partly read is a loop's.
    pub(in crate::command::run) const fn is_unread(self) -> bool {
        !matches!(self, Self::File { start: 1.. })
    }

    /// Only Linux can look into a pipe.
    const fn can_peek(self) -> bool {
        match self {
            Self::Pipe => cfg!(target_os = "linux"),
            Self::Socket => true,
            Self::File { .. } | Self::Other => false,
        }
    }
}

/// The input of the current run.
pub(super) struct Input {
    source: Option<InputSource>,
    interrupted: CancellationToken,
    window: SendWindow,
    /// Whether reads no longer wait for the command.
    is_ahead: bool,
    is_at_end: bool,
    is_end_sent: bool,
    reader: Option<mpsc::Sender<ReadRequest>>,
    /// The result of the read in progress.
    reading: Option<oneshot::Receiver<io::Result<Bytes>>>,
}

struct ReadRequest {
    offset: u64,
    only_peeks: bool,
    result: oneshot::Sender<io::Result<Bytes>>,
}

impl Input {
    pub(super) fn new(source: Option<InputSource>, interrupted: CancellationToken) -> Self {
        Self {
            source,
            interrupted,
            window: SendWindow::default(),
            is_ahead: false,
            is_at_end: false,
            is_end_sent: false,
            reader: source.map(start_reader),
            reading: None,
        }
    }

    /// Reads the next chunk. Never returns while none is needed. It may be cancelled.
    pub(super) async fn read(&mut self) -> CliResult {
        let is_all_read = self.window.acknowledged() == self.window.length();
        self.is_ahead |= is_all_read && self.window.length() >= EXACT_BYTES;
        let has_space = is_all_read || (self.is_ahead && !self.window.is_full());
        let Some(reader) = self
            .reader
            .as_ref()
            .filter(|_| has_space && !self.is_at_end)
        else {
            return pending().await;
        };
        let reading = self.reading.get_or_insert_with(|| {
            let (result, reading) = oneshot::channel();
            // Without the thread, the request's own channel reports an error.
            let _ended = reader.send(ReadRequest {
                offset: self.window.length(),
                only_peeks: !self.is_ahead,
                result,
            });
            reading
        });
        let chunk = reading.await.map_err(io::Error::other).flatten();
        self.reading = None;

        let chunk = chunk.map_err(read_error)?;
        self.is_at_end = chunk.is_empty();
        if !self.is_at_end {
            self.window.push(STDIN, chunk);
        }
        Ok(())
    }

    /// Returns the next message for the current connection.
    pub(super) fn next_message(&mut self) -> Option<PipeMessage> {
        if let Some(message) = self.window.unsent() {
            self.window.mark_sent();
            return Some(message);
        }
        if !self.is_at_end || self.is_end_sent || self.interrupted.is_cancelled() {
            return None;
        }
        self.is_end_sent = true;
        Some(PipeMessage::End(self.window.length()))
    }

    /// Prepares a new connection.
    pub(super) const fn resend(&mut self) {
        self.window.resend();
        self.is_end_sent = false;
    }

    /// Consumes what the command has read.
    pub(super) fn acknowledge(&mut self, offset: u64) -> CliResult {
        let before = self.window.acknowledged();
        self.window.acknowledge(offset);
        let now = self.window.acknowledged();
        let consumed = match self.source {
            _ if now == before => Ok(()),
            Some(InputSource::File { start }) => {
                seek(stdin(), SeekFrom::Start(start + now)).map(drop)
            }
            Some(source) if source.can_peek() && !self.is_ahead => discard(now - before),
            Some(_) | None => Ok(()),
        };
        consumed.map_err(|error| read_error(error.into()))
    }

    /// Returns to the first byte, for another run. Returns false if that is gone.
    pub(super) fn rewind(&mut self) -> bool {
        if matches!(self.source, Some(InputSource::File { .. })) {
            *self = Self::new(self.source, self.interrupted.clone());
        }
        self.window.acknowledged() == 0
    }
}

fn read_error(error: io::Error) -> CliError {
    CliError::new("cannot read standard input").with_cause(error)
}

/// Starts a thread, because a read cannot be cancelled.
fn start_reader(source: InputSource) -> mpsc::Sender<ReadRequest> {
    let (sender, requests) = mpsc::channel::<ReadRequest>();
    thread::spawn(move || {
        for request in requests {
            let chunk = read_chunk(source, &request).map_err(io::Error::from);
            let _not_needed = request.result.send(chunk);
        }
    });
    sender
}

fn read_chunk(source: InputSource, request: &ReadRequest) -> Result<Bytes, Errno> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let count = loop {
        let result = match source {
            InputSource::File { start } => pread(stdin(), &mut buffer[..], start + request.offset),
            _ if request.only_peeks && source.can_peek() => peek(source, &mut buffer),
            InputSource::Pipe | InputSource::Socket | InputSource::Other => {
                read(stdin(), &mut buffer[..])
            }
        };
        match result {
            Err(Errno::INTR) => {}
            // Another program has made the descriptor non-blocking.
            Err(Errno::AGAIN) => {
                retry_on_intr(|| poll(&mut [PollFd::new(&stdin(), PollFlags::IN)], None))?;
            }
            result => break result?,
        }
    };
    if count == 0 && !matches!(source, InputSource::File { .. }) {
        thread::sleep(SIGNAL_DELAY);
    }
    // A small chunk must not keep the whole buffer in the window.
    Ok(Bytes::copy_from_slice(&buffer[..count]))
}

/// Waits for input, and copies it without consuming it.
fn peek(source: InputSource, buffer: &mut [u8]) -> Result<usize, Errno> {
    #[cfg(target_os = "linux")]
    if source == InputSource::Pipe {
        use rustix::pipe::{SpliceFlags, pipe, tee};
        let (copy, writer) = pipe()?;
        tee(stdin(), writer, buffer.len(), SpliceFlags::empty())?;
        return read(copy, buffer);
    }
    if source != InputSource::Socket {
        return Err(Errno::NOTSUP);
    }
    Ok(recv(stdin(), buffer, RecvFlags::PEEK)?.0)
}

/// Consumes bytes that [`peek`] has returned. It does not wait if another process has taken them.
fn discard(count: u64) -> Result<(), Errno> {
    if events().contains(PollFlags::IN) {
        let mut buffer = vec![0; usize::try_from(count).unwrap_or(CHUNK_BYTES)];
        retry_on_intr(|| read(stdin(), &mut buffer[..]))?;
    }
    Ok(())
}

/// Returns what standard input is ready for now.
fn events() -> PollFlags {
    let mut watched = [PollFd::from_borrowed_fd(stdin(), PollFlags::IN)];
    let polled = retry_on_intr(|| poll(&mut watched, Some(&Timespec::default())));
    polled.map_or(PollFlags::empty(), |_| watched[0].revents())
}
