//! Synchronous signal handling with signalfd.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::sys::signal::{self, SigHandler, SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::raw;

/// The highest signal number on Linux.
const SIGNAL_MAX: i32 = 64;

/// Restores the default action of every signal except `kept`, and unblocks all signals.
///
/// Ignored and blocked signals survive `execve`: a shell ignores SIGINT and SIGQUIT in background
/// jobs, and `nohup` ignores SIGHUP.
pub(crate) fn reset(kept: &[Signal]) -> io::Result<()> {
    let skipped = || kept.iter().chain(&[Signal::SIGKILL, Signal::SIGSTOP]);
    (1..=SIGNAL_MAX)
        .filter(|number| skipped().all(|signal| *signal as i32 != *number))
        .try_for_each(raw::restore_default_action)?;
    Ok(SigSet::empty().thread_set_mask()?)
}

/// Like [`reset`] without exceptions, in a child of a supervisor. A supervisor has reset all signals
/// but SIGPIPE when it started.
pub(super) fn reset_for_exec() -> io::Result<()> {
    raw::restore_default_action(Signal::SIGPIPE as i32)?;
    Ok(SigSet::empty().thread_set_mask()?)
}

/// Returns the signal with this number, which may be a real-time signal. An invalid number yields
/// SIGTERM.
pub fn from_number(number: i32) -> rustix::process::Signal {
    if !(1..=SIGNAL_MAX).contains(&number) {
        return rustix::process::Signal::TERM;
    }
    #[expect(
        unsafe_code,
        reason = "the number is valid, and the signal goes to other processes, so it cannot disturb \
                  the real-time signals that this process's C library reserves"
    )]
    unsafe {
        rustix::process::Signal::from_raw_unchecked(number)
    }
}

/// Unblocks all signals and restores the default action of SIGCHLD, regardless of what this process
/// inherited. SIGHUP stays ignored under `nohup`. Call this before starting any thread.
pub fn unblock_signals() {
    // Neither call can fail with these arguments.
    set_sigchld_action(SigHandler::SigDfl).ok();
    SigSet::empty().thread_set_mask().ok();
}

/// A signal that a supervisor handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SupervisorSignal {
    /// SIGTERM or SIGINT, which all processes receive when the host or the service shuts down.
    Stop,
    /// SIGCHLD: a child exited, or the agent is freezing the run.
    Child,
    /// SIGUSR1: the agent has changed the directives or plans.
    Reload,
}

/// A signalfd for the signals that a supervisor handles.
#[derive(Debug)]
pub(crate) struct SupervisorSignals(SignalFd);

impl SupervisorSignals {
    /// Blocks the signals that a supervisor handles, so that they can be read from the signalfd. New
    /// threads and programs inherit the signal mask, so the mask must be reset before exec
    /// (`kernel/exec.rs`).
    pub(crate) fn block() -> io::Result<Self> {
        // The kernel does not report child exits while SIGCHLD is ignored.
        set_sigchld_action(SigHandler::SigDfl)?;
        let mut handled = SigSet::empty();
        for signal in [
            Signal::SIGTERM,
            Signal::SIGINT,
            Signal::SIGCHLD,
            Signal::SIGUSR1,
        ] {
            handled.add(signal);
        }
        handled.thread_block()?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        Ok(Self(SignalFd::with_flags(&handled, flags)?))
    }

    /// Waits for the next signal, up to `timeout` or indefinitely if that is `None`.
    pub(crate) fn next(&self, timeout: Option<Duration>) -> io::Result<Option<SupervisorSignal>> {
        let timeout = timeout.map(|time| Timespec {
            tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: time.subsec_nanos().into(),
        });
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], timeout.as_ref()) {
            // EINTR: the process was stopped and continued. The caller rechecks its state and calls
            // again.
            Ok(_) | Err(Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
        self.read()
    }

    /// Returns the next pending signal without blocking.
    pub(crate) fn read(&self) -> io::Result<Option<SupervisorSignal>> {
        let signal = self.0.read_signal()?;
        Ok(signal.map(|signal| {
            if signal.ssi_signo == Signal::SIGCHLD as u32 {
                SupervisorSignal::Child
            } else if signal.ssi_signo == Signal::SIGUSR1 as u32 {
                SupervisorSignal::Reload
            } else {
                SupervisorSignal::Stop
            }
        }))
    }
}

impl AsFd for SupervisorSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Ignores SIGCHLD, so that the kernel reaps exited children automatically.
pub(crate) fn auto_reap_children() -> io::Result<()> {
    set_sigchld_action(SigHandler::SigIgn)
}

fn set_sigchld_action(handler: SigHandler) -> io::Result<()> {
    #[expect(
        unsafe_code,
        reason = "installs no handler; only resets a disposition that the agent may have inherited"
    )]
    let _before = unsafe { signal::signal(Signal::SIGCHLD, handler) }?;
    Ok(())
}

/// A signalfd for all signals, used by a process that forwards them.
#[derive(Debug)]
pub(crate) struct SignalRelay(SignalFd);

impl SignalRelay {
    /// Blocks all blockable signals, so that they can be read from the signalfd.
    pub(crate) fn block() -> io::Result<Self> {
        let all = SigSet::all();
        all.thread_block()?;
        Ok(Self(SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC)?))
    }

    /// Waits for the next signal and returns its number, or `None` for SIGCHLD.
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

impl AsFd for SignalRelay {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
