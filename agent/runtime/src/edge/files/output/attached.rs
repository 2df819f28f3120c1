//! The supervisor's end of the pipe to an attached `stoa run` (`stoa_client::pipe`). The agent relays the
//! client's messages to a socket in the run's directory.
//!
//! A run does not wait for its client after the command has exited. The supervisor saves the
//! messages that the client may lack in a file, which the agent sends in its place.

mod input;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, SocketFlags, accept_with, recv, send};
use socket2::{Domain, SockAddr, Socket, Type};
use stoa_client::pipe::{MESSAGE_BYTES_MAX, PipeMessage, SendWindow};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Attach;

use self::input::CommandInput;
use crate::edge::files::run::RunDir;
use crate::edge::files::write_private;
use crate::edge::kernel::clock;

const SOCKET_FILE: &str = "attach.sock";

const REMAINDER_FILE: &str = "attach.remainder";

/// It covers the restart of an agent or a server, and an election.
const DEFAULT_TIMEOUT: Span = Span::from_mins(1);

/// Maximum number of messages that are received before other events are handled.
const RECEIVES_MAX: usize = 64;

/// The client of a run, whether or not it is connected.
#[derive(Debug)]
pub(crate) struct AttachedClient {
    dir: RunDir,
    listener: Socket,
    connection: Option<ClientConnection>,
    timeout: Span,
    /// When the client counts as gone. `None` while it is connected, and once it is gone.
    gone_at_ms: Option<u64>,
    /// `None` once the command has continued without the client.
    output: Option<SendWindow>,
    input: Option<CommandInput>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct ClientConnection {
    socket: OwnedFd,
    /// The last acknowledgement of input that it has carried.
    acknowledged: u64,
    is_gap_sent: bool,
    /// Whether a message waits for space in the socket.
    is_blocked: bool,
}

impl AttachedClient {
    pub(crate) fn listen(dir: &RunDir, attach: Attach) -> io::Result<Self> {
        let listener = with_address(dir, Socket::bind)?;
        listener.listen(4)?;
        let timeout = attach.timeout.unwrap_or(DEFAULT_TIMEOUT);
        Ok(Self {
            dir: dir.clone(),
            listener,
            connection: None,
            timeout,
            gone_at_ms: Some(clock::now_ms().saturating_add(timeout.ms())),
            output: (timeout != Span::ZERO).then(SendWindow::default),
            input: attach.stdin.then(CommandInput::open).transpose()?,
            buffer: vec![0; MESSAGE_BYTES_MAX],
        })
    }

    pub(super) fn stdin(&self) -> io::Result<Option<OwnedFd>> {
        self.input.as_ref().map(CommandInput::read_end).transpose()
    }

    /// Whether the command must be killed, because it needs input that will not come.
    pub(crate) fn is_input_lost(&self) -> bool {
        self.input.as_ref().is_some_and(CommandInput::is_lost)
    }

    pub(super) fn push_output(&mut self, channel: u8, bytes: &[u8]) {
        if let Some(output) = &mut self.output {
            output.push(channel, bytes.to_vec().into());
        }
    }

    /// Whether the command must wait until the client has written earlier output.
    pub(super) fn is_behind(&self) -> bool {
        self.output.as_ref().is_some_and(SendWindow::is_full)
    }

    /// Returns the events after which [`Self::exchange`] has work.
    pub(super) fn watched(&self) -> impl Iterator<Item = PollFd<'_>> {
        let connection = self.connection.iter().map(|connection| {
            let mut events = PollFlags::IN;
            events.set(PollFlags::OUT, connection.is_blocked);
            PollFd::new(&connection.socket, events)
        });
        let input = self.input.iter().filter_map(CommandInput::watched);
        connection
            .chain(input)
            .chain([PollFd::new(&self.listener, PollFlags::IN)])
    }

    /// Returns when [`Self::exchange`] has work without any event.
    pub(super) fn timeout(&self, now_ms: u64) -> Option<Duration> {
        let gone_ms = self.gone_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
        let check_ms = self.input.as_ref().and_then(CommandInput::check_after_ms);
        let first_ms = gone_ms.into_iter().chain(check_ms).min();
        first_ms.map(Duration::from_millis)
    }

    /// Does all that is possible without blocking.
    pub(super) fn exchange(&mut self, now_ms: u64) {
        // A new connection replaces the old one, whose end the agent may not have noticed.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        if let Ok(socket) = accept_with(&self.listener, flags) {
            self.connection = Some(ClientConnection::new(socket));
            self.gone_at_ms = None;
            self.output.iter_mut().for_each(SendWindow::resend);
        }
        let received = self.receive();

        self.gone_at_ms.take_if(|at_ms| *at_ms <= now_ms);
        let is_gone = self.connection.is_none() && self.gone_at_ms.is_none();
        if let Some(input) = &mut self.input {
            input.feed(is_gone);
        }
        if (is_gone && self.is_behind()) || self.is_input_lost() {
            self.output = None;
        }

        if received.and_then(|()| self.send()).is_err() {
            self.connection = None;
            self.gone_at_ms = Some(now_ms.saturating_add(self.timeout.ms()));
        }
    }

    /// Fails if the connection has ended.
    fn receive(&mut self) -> io::Result<()> {
        let Some(connection) = &self.connection else {
            return Ok(());
        };
        for _ in 0..RECEIVES_MAX {
            let count = match recv(&connection.socket, &mut self.buffer[..], RecvFlags::empty()) {
                Ok((0, _)) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok((count, _)) => count,
                Err(Errno::AGAIN | Errno::INTR) => break,
                Err(error) => return Err(error.into()),
            };
            let message = PipeMessage::parse(self.buffer[..count].to_vec().into());
            match (message, &mut self.input, &mut self.output) {
                (Some(PipeMessage::Ack(offset)), _, Some(output)) => output.acknowledge(offset),
                (Some(PipeMessage::Data(chunk)), Some(input), _) => input.receive(&chunk)?,
                (Some(PipeMessage::End(length)), Some(input), _) => input.end_at(length),
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails if the connection has ended.
    fn send(&mut self) -> io::Result<()> {
        let read_bytes = self.read_bytes();
        let gap = self.output.is_none().then(|| self.gap());
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        connection.is_blocked = false;
        if read_bytes > connection.acknowledged && connection.send(&PipeMessage::Ack(read_bytes))? {
            connection.acknowledged = read_bytes;
        }
        if let Some(gap) = gap.filter(|_| !connection.is_gap_sent) {
            connection.is_gap_sent = connection.send(&gap)?;
        }
        while let Some(output) = &mut self.output
            && let Some(message) = output.unsent()
            && connection.send(&message)?
        {
            output.mark_sent();
        }
        Ok(())
    }

    fn read_bytes(&self) -> u64 {
        self.input.as_ref().map_or(0, CommandInput::read_bytes)
    }

    fn gap(&self) -> PipeMessage {
        PipeMessage::Gap(format!(
            "the run gave up its client, which was not connected for {}",
            self.timeout
        ))
    }

    /// Leaves the rest of the output to the agent. Call it after the command has exited.
    pub(super) fn finish(mut self) {
        self.exchange(clock::now_ms());
        let mut messages = vec![PipeMessage::Ack(self.read_bytes())];
        let is_all_sent = self.output.iter().all(|output| output.unsent().is_none());
        let last = match &mut self.output {
            Some(output) => {
                output.resend();
                while let Some(message) = output.unsent() {
                    messages.push(message);
                    output.mark_sent();
                }
                PipeMessage::End(output.length())
            }
            None => self.gap(),
        };
        let frames = messages.iter().chain([&last]);
        let frames: Vec<_> = frames.map(PipeMessage::encode_framed).collect();

        // On a full disk, a client that has kept up still gets its end. Any other notices the gap.
        if write_private(&remainder_path(&self.dir), &frames.concat()).is_err()
            && is_all_sent
            && let Some(connection) = &mut self.connection
        {
            let _best_effort = connection.send(&last);
        }
        let _harmless = fs::remove_file(self.dir.path().join(SOCKET_FILE));
    }
}

impl ClientConnection {
    const fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            acknowledged: 0,
            is_gap_sent: false,
            is_blocked: false,
        }
    }

    /// Returns false if the socket has no space.
    fn send(&mut self, message: &PipeMessage) -> io::Result<bool> {
        match send(&self.socket, &message.encode(), SendFlags::NOSIGNAL) {
            Ok(_whole) => Ok(true),
            Err(Errno::AGAIN | Errno::INTR) => {
                self.is_blocked = true;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Connects to a run's supervisor. The socket keeps the boundaries of messages, and does not block.
pub fn connect(dir: &RunDir) -> io::Result<OwnedFd> {
    Ok(with_address(dir, Socket::connect)?.into())
}

/// Returns the framed messages that the supervisor has left. Call it once the run has exited.
pub fn read_remainder(dir: &RunDir) -> io::Result<Vec<u8>> {
    fs::read(remainder_path(dir))
}

/// Removes those messages, after the client has received them.
pub fn remove_remainder(dir: &RunDir) -> io::Result<()> {
    fs::remove_file(remainder_path(dir))
}

fn remainder_path(dir: &RunDir) -> PathBuf {
    dir.path().join(REMAINDER_FILE)
}

/// Binds or connects a new socket. The directory's own path may be too long for an address.
fn with_address(
    dir: &RunDir,
    call: fn(&Socket, &SockAddr) -> io::Result<()>,
) -> io::Result<Socket> {
    let dir = File::open(dir.path())?;
    let address = SockAddr::unix(format!("/proc/self/fd/{}/{SOCKET_FILE}", dir.as_raw_fd()))?;
    let socket = Socket::new(Domain::UNIX, Type::from(nix::libc::SOCK_SEQPACKET), None)?;
    socket.set_nonblocking(true)?;
    call(&socket, &address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests;
