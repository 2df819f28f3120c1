//! Signals to this process, read one by one instead of interrupting it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::sys::signal::{self, SigHandler, SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::raw;

/// The highest signal number of Linux.
const SIGNAL_MAX: i32 = 64;

/// Restores the default action of every signal but `kept`, and unblocks all.
///
/// Ignored and blocked signals survive `execve`: a shell ignores SIGINT and SIGQUIT in what it starts with `&`, and
/// `nohup` ignores SIGHUP.
pub(crate) fn reset(kept: &[Signal]) -> io::Result<()> {
    let skipped = || kept.iter().chain(&[Signal::SIGKILL, Signal::SIGSTOP]);
    (1..=SIGNAL_MAX)
        .filter(|number| skipped().all(|signal| *signal as i32 != *number))
        .try_for_each(raw::restore_default_action)?;
    Ok(SigSet::empty().thread_set_mask()?)
}

/// Lets this process receive signals and wait for its children, whatever its parent blocked or ignored. SIGHUP stays
/// ignored under `nohup`. Call it before any thread is started.
pub fn unblock_signals() {
    // Neither call can fail with these arguments.
    on_end_of_child(SigHandler::SigDfl).ok();
    SigSet::empty().thread_set_mask().ok();
}

/// A signal that a supervisor heeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// Stop: a machine or service that is shut down says so to all of its processes.
    Stop,
    /// A child has ended.
    Child,
}

/// The signals of this process.
#[derive(Debug)]
pub(crate) struct Signals(SignalFd);

impl Signals {
    /// From now on these signals wait to be read. Threads and programs that are started later inherit
    /// that, so a program has to be given its signals back (`kernel/exec.rs`).
    pub(crate) fn take() -> io::Result<Self> {
        // The kernel tells nobody of a child's end while that signal is ignored.
        on_end_of_child(SigHandler::SigDfl)?;
        let mut heeded = SigSet::empty();
        for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD] {
            heeded.add(signal);
        }
        heeded.thread_block()?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        Ok(Self(SignalFd::with_flags(&heeded, flags)?))
    }

    /// The next signal, if one comes within this time; without a time it waits for as long as it
    /// takes.
    pub(crate) fn next(&self, within: Option<Duration>) -> io::Result<Option<Call>> {
        let within = within.map(|time| Timespec {
            tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: time.subsec_nanos().into(),
        });
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], within.as_ref()) {
            // The process was stopped and goes on: its owner looks around, and asks again.
            Ok(_) | Err(Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
        self.read()
    }

    /// The next signal, if one has come.
    pub(crate) fn read(&self) -> io::Result<Option<Call>> {
        let signal = self.0.read_signal()?;
        Ok(signal.map(|signal| {
            if signal.ssi_signo == Signal::SIGCHLD as u32 {
                Call::Child
            } else {
                Call::Stop
            }
        }))
    }
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// From now on the kernel itself clears away children that have ended, and tells nobody.
pub(crate) fn forget_children() -> io::Result<()> {
    on_end_of_child(SigHandler::SigIgn)
}

fn on_end_of_child(handler: SigHandler) -> io::Result<()> {
    #[expect(
        unsafe_code,
        reason = "no code runs on this signal, which whoever started the agent may have ignored"
    )]
    let _before = unsafe { signal::signal(Signal::SIGCHLD, handler) }?;
    Ok(())
}

/// Every signal of this process, for one that passes them on.
#[derive(Debug)]
pub(crate) struct Relay(SignalFd);

impl Relay {
    /// From now on all signals wait to be read, but for those that no process can hold back.
    pub(crate) fn take() -> io::Result<Self> {
        let all = SigSet::all();
        all.thread_block()?;
        Ok(Self(SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC)?))
    }

    /// Waits for the next signal, and answers with its number; `None` when a child has ended.
    pub(crate) fn next(&self) -> io::Result<Option<i32>> {
        loop {
            match self.0.read_signal() {
                Ok(Some(signal)) if signal.ssi_signo == Signal::SIGCHLD as u32 => return Ok(None),
                Ok(Some(signal)) => return Ok(i32::try_from(signal.ssi_signo).ok()),
                Ok(None) | Err(nix::errno::Errno::EINTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
    }
}
