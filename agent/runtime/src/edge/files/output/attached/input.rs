//! The standard input of a command whose client provides it.
//!
//! The supervisor holds the pipe's write end, and closes it only at the end of the client's input.
//! Input that was cut short therefore never looks complete.

use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, PipeReader, PipeWriter, Write};
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags};
use rustix::io::{ioctl_fionbio, ioctl_fionread};
use stoa_client::pipe::{CHUNK_BYTES, PipeChunk, WINDOW_BYTES};

/// No event reports a read from a pipe that is not full, so the pipe is checked with this backoff.
const CHECK_MIN_MS: u64 = 1;
const CHECK_MAX_MS: u64 = 256;

/// A command that ignores its input must not fail because its client is gone, but the kernel does not
/// show who waits on an empty pipe. So that pipe gets one byte, and a command that takes it is killed.
/// ASCII's CAN ends no line or record.
const PROBE: u8 = 0x18;

#[derive(Debug)]
pub(super) struct CommandInput {
    reader: PipeReader,
    /// `None` once all input is in the pipe.
    writer: Option<PipeWriter>,
    /// Input that the pipe has not accepted yet.
    pending: VecDeque<u8>,
    written_bytes: u64,
    /// How much the command had read at the last check.
    read_bytes: u64,
    state: InputState,
    check_after_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputState {
    /// More input may come.
    Open,
    /// All input has arrived.
    Complete,
    /// The client is gone, and the command has read nothing. The pipe holds [`PROBE`].
    Probing,
    /// The client is gone, and the command has read all that arrived.
    Lost,
}

impl CommandInput {
    pub(super) fn open() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&writer, true)?;
        Ok(Self {
            reader,
            writer: Some(writer),
            pending: VecDeque::new(),
            written_bytes: 0,
            read_bytes: 0,
            state: InputState::Open,
            check_after_ms: CHECK_MIN_MS,
        })
    }

    pub(super) fn read_end(&self) -> io::Result<OwnedFd> {
        Ok(self.reader.try_clone()?.into())
    }

    /// Fails for a client that skips input or ignores its window.
    pub(super) fn receive(&mut self, chunk: &PipeChunk) -> io::Result<()> {
        if self.state != InputState::Open {
            return Ok(());
        }
        let bytes = chunk.after(self.received_bytes());
        let bytes = bytes.ok_or(ErrorKind::InvalidData)?;
        if self.pending.len() + bytes.len() > WINDOW_BYTES + CHUNK_BYTES {
            return Err(ErrorKind::InvalidData.into());
        }
        self.pending.write_all(&bytes)
    }

    pub(super) fn end_at(&mut self, length: u64) {
        if self.state == InputState::Open && length == self.received_bytes() {
            self.state = InputState::Complete;
        }
    }

    /// Writes what the pipe accepts, and checks how much the command has read.
    pub(super) fn feed(&mut self, is_client_gone: bool) {
        self.check_after_ms = (self.check_after_ms * 2).min(CHECK_MAX_MS);
        if let Some(writer) = &mut self.writer
            && let (bytes @ [_, ..], _) = self.pending.as_slices()
            && let Ok(count) = writer.write(bytes)
        {
            self.pending.consume(count);
            self.written_bytes += count as u64;
            self.check_after_ms = CHECK_MIN_MS;
        }
        if self.state != InputState::Probing {
            self.read_bytes = self.written_bytes.saturating_sub(self.unread_bytes());
        }

        let is_starved = is_client_gone && self.read_bytes == self.received_bytes();
        match self.state {
            InputState::Open if is_starved && self.read_bytes > 0 => self.state = InputState::Lost,
            InputState::Open if is_starved => {
                let probed = self.writer.as_mut().map(|pipe| pipe.write_all(&[PROBE]));
                if matches!(probed, Some(Ok(()))) {
                    self.state = InputState::Probing;
                }
            }
            InputState::Complete if self.pending.is_empty() => self.writer = None,
            InputState::Open | InputState::Complete | InputState::Probing | InputState::Lost => {}
        }
    }

    pub(super) const fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    pub(super) fn is_lost(&self) -> bool {
        match self.state {
            InputState::Lost => true,
            InputState::Probing => self.unread_bytes() == 0,
            InputState::Open | InputState::Complete => false,
        }
    }

    pub(super) fn watched(&self) -> Option<PollFd<'_>> {
        let writer = self.writer.as_ref().filter(|_| !self.pending.is_empty())?;
        Some(PollFd::new(writer, PollFlags::OUT))
    }

    /// Returns when to call [`Self::feed`] again, if a read by the command would change anything.
    pub(super) fn check_after_ms(&self) -> Option<u64> {
        let is_waiting = match self.state {
            InputState::Open => self.read_bytes < self.written_bytes,
            InputState::Probing => true,
            InputState::Complete | InputState::Lost => false,
        };
        is_waiting.then_some(self.check_after_ms)
    }

    fn received_bytes(&self) -> u64 {
        self.written_bytes + self.pending.len() as u64
    }

    fn unread_bytes(&self) -> u64 {
        // The call cannot fail on an open pipe.
        ioctl_fionread(&self.reader).unwrap_or(0)
    }
}
