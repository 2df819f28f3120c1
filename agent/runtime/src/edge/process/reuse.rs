//! Lets a supervisor take another run once its own has ended. A new supervisor spends most of a
//! short run on page faults.
//!
//! The supervisor releases its claim, sends a byte to the agent, and waits for a request on that
//! socket. It exits when none comes, or when the agent is gone.
//!
//! A supervisor's memory keeps parts of earlier runs, and a fork of it can be visible inside a
//! container. So supervisors are shared only within a [`SupervisorGroup`].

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

/// The runs that may share supervisors, because nothing isolates them from each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SupervisorGroup {
    /// Commands with the agent's user and privileges.
    Unconfined,
    /// Commands that run as one unprivileged user of one namespace, in the host's PID namespace. Each
    /// can already read the environment of the others.
    User { namespace: String, uid: u32 },
}

impl SupervisorGroup {
    /// Returns `None` if the run needs a supervisor of its own.
    pub(super) fn of(dir: &RunDir, spec: &RunSpec) -> io::Result<Option<Self>> {
        let Some(run) = &spec.container_spec else {
            if dir.has_plans()? {
                return Ok(None);
            }
            // Root's Mesos task has its own mounts, which only open its sandbox to other users.
            let is_shareable = |step| is_unconfined(step) || matches!(step, IsolationStep::Root(_));
            if spec.steps.iter().all(is_shareable) {
                return Ok(Some(Self::Unconfined));
            }
            return Ok(Self::of_user(spec));
        };
        // Without cgroups, the processes of containers are found through their supervisor.
        if run.is_pilot || run.containers.len() != 1 || spec.cgroups.is_empty() {
            return Ok(None);
        }
        let plans = dir.plans()?.unwrap_or_default();
        let [plan] = &plans[..] else {
            return Ok(None);
        };
        if plan.has_pid_namespace() || plan.has_image() {
            return Ok(None);
        }
        if plan.steps.iter().all(is_unconfined) {
            return Ok(Some(Self::Unconfined));
        }
        // The supervisor of a Pod enters the Pod's namespaces itself.
        if !run.policy().plans_together || plan.steps.contains(&IsolationStep::Users) {
            return Ok(None);
        }
        Ok(Self::of_user(spec))
    }

    fn of_user(spec: &RunSpec) -> Option<Self> {
        let (uid, _) = spec.namespace_user.as_ref()?.ids()?;
        let namespace = spec.namespace.clone();
        Some(Self::User { namespace, uid })
    }
}

/// A supervisor that waits for a request.
#[derive(Debug)]
pub struct IdleSupervisor {
    socket: OwnedFd,
    group: SupervisorGroup,
}

impl IdleSupervisor {
    /// Waits until the supervisor is idle. Returns `None` if it exits instead.
    pub(super) async fn wait_for(
        socket: OwnedFd,
        group: Option<SupervisorGroup>,
    ) -> io::Result<Option<Self>> {
        let socket = UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(socket)?;
        if socket.read(&mut [0]).await? == 0 {
            return Ok(None);
        }
        let socket = socket.into_std()?.into();
        Ok(group.map(|group| Self { socket, group }))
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

    /// Removes the group's newest supervisor, and returns the agent's socket to it.
    pub(super) fn pop(&self, group: &SupervisorGroup) -> Option<OwnedFd> {
        let mut all = self.lock();
        let position = all.iter().rposition(|idle| idle.group == *group)?;
        Some(all.remove(position).socket)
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
