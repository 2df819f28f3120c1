//! Pseudoterminals (PTYs) for interactive exec sessions.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, fchown, fstat, major, minor, open};
use rustix::process::Uid;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use stoa_runtime::edge::kernel;
use tokio::net::unix::pipe;

/// Major and minor number of the `ptmx` device.
const PTMX_DEVICE: (u32, u32) = (5, 2);

/// One side of a PTY.
#[derive(Debug)]
pub(super) struct Terminal(OwnedFd);

impl Terminal {
    /// Allocates a PTY and returns its master and slave sides. Prefers the devpts instance of
    /// `process`, so that the `tty` command can resolve the terminal's name in the container.
    pub(super) fn open(process: Option<i32>) -> io::Result<(Self, OwnedFd)> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let own = process.and_then(|pid| open_container_ptmx(pid).ok());
        let master = own.map_or_else(|| openpt(flags), Ok)?;
        unlockpt(&master)?;
        // Open the slave side with TIOCGPTPEER instead of by path, because the path differs if the
        // container has its own devpts.
        let slave = ioctl_tiocgptpeer(&master, flags)?;
        if let Some(owner) = process.and_then(process_uid) {
            // Give the terminal to the container's user. Programs reopen their terminal by name,
            // and they may run as a different user than the agent.
            let _already_is = fchown(&slave, Some(owner), None);
        }
        Ok((Self(master), slave))
    }

    /// Opens the terminal of a Pod's container in order to resize it. Its supervisor holds the
    /// master side.
    pub(super) fn open_slave(path: &str) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        Ok(Self(open(path, flags, Mode::empty())?))
    }

    /// Sets the terminal's window size.
    pub(super) fn resize(&self, (columns, rows): (u16, u16)) -> io::Result<()> {
        let size = Winsize {
            ws_row: rows,
            ws_col: columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        Ok(tcsetwinsize(&self.0, size)?)
    }

    /// Returns async read and write halves. Tokio's pipe types accept any pollable file descriptor
    /// (see `kernel/ready.rs`).
    pub(super) fn split(&self) -> io::Result<(pipe::Receiver, pipe::Sender)> {
        let copy = || self.0.try_clone();
        let read = copy()?;
        let write = copy()?;
        rustix::io::ioctl_fionbio(&read, true)?;
        Ok((
            pipe::Receiver::from_owned_fd_unchecked(read)?,
            pipe::Sender::from_owned_fd_unchecked(write)?,
        ))
    }
}

/// Returns the UID of a process.
fn process_uid(pid: i32) -> Option<Uid> {
    let process = std::fs::metadata(format!("/proc/{pid}")).ok()?;
    Some(Uid::from_raw(process.uid()))
}

/// Opens `/dev/pts/ptmx` in a process's root directory. The process may have replaced that file,
/// and opening another device can have side effects. Symlinks are therefore not followed, and the
/// device number is verified before the device is opened.
fn open_container_ptmx(pid: i32) -> io::Result<OwnedFd> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_SYMLINKS;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let found = kernel::resolve::open(root.as_fd(), "dev/pts/ptmx".as_ref(), flags, resolve)?;
    let status = fstat(&found)?;
    let device = (major(status.st_rdev), minor(status.st_rdev));
    if FileType::from_raw_mode(status.st_mode) != FileType::CharacterDevice || device != PTMX_DEVICE
    {
        return Err(io::Error::other("dev/pts/ptmx is not the ptmx device"));
    }
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    Ok(open(path, flags, Mode::empty())?)
}
