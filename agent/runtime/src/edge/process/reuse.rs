//! Lets a supervisor take another run once its own has ended. A new supervisor spends most of a
//! short run on page faults.
//!
//! The supervisor releases its claim, sends a byte to the agent, and waits for a request on that
//! socket. It exits when none comes, or when the agent is gone.
//!
//! A supervisor's memory keeps parts of earlier runs, and a fork of it can be visible inside a
//! container. So supervisors are shared only among runs that nothing isolates from each other.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::net::{SendFlags, Shutdown, send, shutdown};
use tokio::io::AsyncReadExt;

use super::spawn::is_unconfined;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::signals::{SupervisorSignal, SupervisorSignals};
use crate::{IsolationStep, RunSpec};

/// How long a supervisor waits for another run. With fewer starts than that, their cost is negligible.
const IDLE_TIMEOUT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// The most supervisors that wait. It is the number of launches that an agent runs at a time.
const IDLE_MAX: usize = 16;

/// Whether the run may get the supervisor of an earlier run, and leave it to a later one.
pub(super) fn may_share_supervisor(dir: &RunDir, spec: &RunSpec) -> io::Result<bool> {
    let Some(run) = &spec.container_spec else {
        // Root's Mesos task has its own mounts, which only open its sandbox to other users.
        let is_shareable = |step| is_unconfined(step) || matches!(step, IsolationStep::Root(_));
        return Ok(!dir.has_plans()? && spec.steps.iter().all(is_shareable));
    };
    if run.is_pilot {
        return Ok(false);
    }
    // Without cgroups, the processes of containers are found through their supervisor.
    if run.containers.len() != 1 || spec.cgroups.is_empty() {
        return Ok(false);
    }
    let plans = dir.plans()?.unwrap_or_default();
    Ok(
        matches!(&plans[..], [plan] if !plan.has_pid_namespace() && plan.steps.iter().all(is_unconfined)),
    )
}

/// The agent's socket to a supervisor that waits for a request.
#[derive(Debug)]
pub struct IdleSupervisor(pub(super) OwnedFd);

impl IdleSupervisor {
    /// Waits until the supervisor is idle. Returns `None` if it exits instead.
    pub(super) async fn wait_for(socket: OwnedFd) -> io::Result<Option<Self>> {
        let socket = UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(socket)?;
        if socket.read(&mut [0]).await? == 0 {
            return Ok(None);
        }
        Ok(Some(Self(socket.into_std()?.into())))
    }
}

/// An agent's idle supervisors. Some may have exited since they were added.
#[derive(Debug, Default)]
pub struct IdleSupervisors(Mutex<Vec<IdleSupervisor>>);

impl IdleSupervisors {
    /// Adds a supervisor. If there are too many, the one that has waited longest exits.
    pub fn push(&self, supervisor: IdleSupervisor) {
        let mut all = self.lock();
        if all.len() == IDLE_MAX {
            all.remove(0);
        }
        all.push(supervisor);
    }

    pub(super) fn pop(&self) -> Option<IdleSupervisor> {
        self.lock().pop()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<IdleSupervisor>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports to the agent that this supervisor is idle, and waits. Returns false if it must exit.
/// Otherwise, the next read from `socket` returns a request or EOF without blocking.
pub(super) fn wait_while_idle(socket: &OwnedFd) -> io::Result<bool> {
    let signals = SupervisorSignals::block()?;
    if send(socket, &[0], SendFlags::NOSIGNAL).is_err() {
        return Ok(false);
    }
    loop {
        let mut watched = [socket.as_fd(), signals.as_fd()]
            .map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN));
        let is_late = retry_on_intr(|| poll(&mut watched, Some(&IDLE_TIMEOUT)))? == 0;
        // A stop signal for the previous run must not stop the next one. If a request is lost
        // here, the agent repeats it.
        while let Some(signal) = signals.read()? {
            if signal == SupervisorSignal::Stop {
                return Ok(false);
            }
        }
        if is_late || !watched[0].revents().is_empty() {
            // From now on, the agent's request fails at once instead of getting lost.
            shutdown(socket, Shutdown::Read)?;
            return Ok(true);
        }
    }
}
