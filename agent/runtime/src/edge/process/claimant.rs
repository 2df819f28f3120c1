//! Finds and signals the supervisor that has claimed a run.

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::edge::files::run::{RunClaim, RunDir};
use crate::edge::kernel::procs;

/// Opens a pidfd for the supervisor that claimed the run, if that supervisor is alive.
///
/// Liveness is tested twice. The first test skips a PID that now belongs to a thread or to another
/// user, because `pidfd_open` would fail for it. The second test, after the open, guards against
/// PID reuse.
pub(super) fn claimant_pidfd(claim: &RunClaim) -> io::Result<Option<OwnedFd>> {
    if !claim.names_supervisor() {
        return Ok(None);
    }
    let Some(pid) = Pid::from_raw(claim.pid) else {
        return Ok(None);
    };

    if !procs::is_alive(claim.pid, claim.ticks)? {
        return Ok(None);
    }
    let descriptor = match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(descriptor) => descriptor,
        // Depending on the kernel, a process that is being reaped gives ESRCH, EINVAL or ENOENT.
        Err(Errno::SRCH) => return Ok(None),
        Err(_) if !procs::is_alive(claim.pid, claim.ticks)? => return Ok(None),
        // An error such as EMFILE does not mean that the supervisor has exited.
        Err(e) => return Err(e.into()),
    };
    let is_alive = procs::is_alive(claim.pid, claim.ticks)?;
    Ok(is_alive.then_some(descriptor))
}

/// The signal is sent before the supervisor can release the run, so it never reaches another run.
pub(super) fn signal_supervisor(dir: &RunDir, signal: Signal) -> io::Result<()> {
    dir.while_unchanged(|| {
        let claim = dir.read_claim()?;
        let descriptor = claim.as_ref().map(claimant_pidfd).transpose()?.flatten();
        match descriptor.map(|descriptor| pidfd_send_signal(&descriptor, signal)) {
            None | Some(Ok(()) | Err(Errno::SRCH)) => Ok(()),
            Some(Err(e)) => Err(e.into()),
        }
    })
}
