//! The standard streams of a Pod's container that has `tty` or `stdinOnce`, and of a Mesos task
//! that has `tty_info`.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::io::ioctl_fionbio;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::container_spec::{ContainerDirective, ProcessPlan};
use crate::edge::files::output::pump::LogPump;

/// Read buffer size: the capacity of a terminal's buffer.
const CHUNK_BYTES: usize = 4_096;

/// Maximum number of reads from a terminal before other events are handled. It is enough to drain
/// the terminal of a container that has exited.
const READS_MAX: usize = 32;

/// What the supervisor holds of the standard streams of a container's instance.
#[derive(Debug)]
pub(super) enum ContainerStdio {
    /// Nothing: the container reads its FIFO or `/dev/null`, and writes to its log pipes.
    Plain,
    /// Both ends of the stdin FIFO. The container reaches EOF when the last writer closes it.
    StdinOnce { _writer: File, reader: File },
    /// The container's streams are a terminal.
    Terminal(TerminalRelay),
}

/// Copies the stdin FIFO to a terminal, and the terminal's output to the container's log.
#[derive(Debug)]
pub(super) struct TerminalRelay {
    master: File,
    /// The supervisor keeps this side open, so that the master never reports a hangup.
    slave: OwnedFd,
    fifo: Option<File>,
    /// Input that the terminal has not accepted yet.
    pending: Vec<u8>,
}

/// The descriptors that replace a container's default streams.
#[derive(Debug, Default)]
pub(super) struct StdioOverride {
    pub(super) stdin: Option<OwnedFd>,
    pub(super) outputs: Option<[OwnedFd; 2]>,
}

/// A FIFO that is open for writing can be opened for reading without blocking.
fn open_fifo(fifo: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(fifo)
}

fn open_optional(fifo: &Path) -> io::Result<Option<File>> {
    match open_fifo(fifo) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

impl ContainerStdio {
    pub(super) fn open(directive: &ContainerDirective, fifo: &Path) -> io::Result<Self> {
        if directive.has_terminal {
            return TerminalRelay::open(open_optional(fifo)?).map(Self::Terminal);
        }
        if !directive.stdin_once {
            return Ok(Self::Plain);
        }
        let _writer = open_fifo(fifo)?;
        let reader = File::open(fifo)?;
        Ok(Self::StdinOnce { _writer, reader })
    }

    /// Opens the terminal of a run whose only process has one in its plan.
    pub(super) fn for_mesos(
        plans: &[ProcessPlan],
        dir: &crate::edge::files::run::RunDir,
    ) -> io::Result<Self> {
        let [
            ProcessPlan {
                terminal: Some(size),
                name,
                ..
            },
        ] = plans
        else {
            return Ok(Self::Plain);
        };
        let relay = TerminalRelay::open(open_optional(&dir.stdin_fifo(name))?)?;
        let size = Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&relay.master, size)?;
        Ok(Self::Terminal(relay))
    }

    /// Returns the descriptors for the container's process.
    pub(super) fn for_child(&self) -> io::Result<StdioOverride> {
        Ok(match self {
            Self::Plain => StdioOverride::default(),
            Self::StdinOnce { reader, .. } => StdioOverride {
                stdin: Some(reader.try_clone()?.into()),
                outputs: None,
            },
            Self::Terminal(TerminalRelay { slave, .. }) => StdioOverride {
                stdin: Some(slave.try_clone()?),
                outputs: Some([slave.try_clone()?, slave.try_clone()?]),
            },
        })
    }

    /// Leaves the stdin FIFO to the client that has attached.
    pub(super) fn release_stdin(&mut self) {
        if let Self::StdinOnce { .. } = self {
            *self = Self::Plain;
        }
    }

    pub(super) fn terminal_path(&self) -> Option<String> {
        let name = ptsname(&self.relay()?.master, Vec::new()).ok()?;
        name.into_string().ok()
    }

    /// Returns the descriptors to wait for.
    pub(super) fn watched(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let master = self.relay().map(|relay| relay.master.as_fd());
        let relay = self.relay().filter(|relay| relay.pending.is_empty());
        let fifo = relay.and_then(|relay| relay.fifo.as_ref());
        master.into_iter().chain(fifo.map(AsFd::as_fd))
    }

    /// Whether input is waiting for the container to read what the terminal already holds.
    pub(super) fn has_pending_input(&self) -> bool {
        self.relay().is_some_and(|relay| !relay.pending.is_empty())
    }

    /// Copies what is available, without blocking. `index` identifies the container's log.
    pub(super) fn copy(&mut self, pump: &mut LogPump, index: usize) {
        let Self::Terminal(relay) = self else { return };
        let mut buffer = [0; CHUNK_BYTES];
        if relay.pending.is_empty()
            && let Some(fifo) = &mut relay.fifo
            && let Ok(count) = fifo.read(&mut buffer)
        {
            relay.pending.extend_from_slice(&buffer[..count]);
        }
        if let Ok(count) = relay.master.write(&relay.pending) {
            relay.pending.drain(..count);
        }
        for _ in 0..READS_MAX {
            let Ok(count @ 1..) = relay.master.read(&mut buffer) else {
                break;
            };
            pump.append_stdout(index, &buffer[..count]);
        }
    }

    const fn relay(&self) -> Option<&TerminalRelay> {
        match self {
            Self::Terminal(relay) => Some(relay),
            Self::Plain | Self::StdinOnce { .. } => None,
        }
    }
}

impl TerminalRelay {
    fn open(fifo: Option<File>) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = File::from(openpt(flags)?);
        unlockpt(&master)?;
        for file in fifo.iter().chain([&master]) {
            ioctl_fionbio(file, true)?;
        }
        Ok(Self {
            slave: ioctl_tiocgptpeer(&master, flags)?,
            master,
            fifo,
            pending: Vec::new(),
        })
    }
}
