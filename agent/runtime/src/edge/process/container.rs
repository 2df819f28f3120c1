//! The supervisor's state for one container (process) of a run.

use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, Read};
use std::mem;

use rustix::process::{Pid, kill_process_group};

use super::cgroup::OomWatch;
use super::exit_status::ProcessExit;
use super::{cgroup, kill, program};
use crate::container_spec::{ProcessPlan, ProcessRecord};
use crate::edge::kernel::procs;
use crate::edge::kernel::signals;
use crate::program::{NOT_EXECUTABLE, NOT_FOUND};
use crate::script::ScriptRequest;
use crate::{ExitCause, IsolationStep, OomScope};

/// One container of a run, across restarts.
#[derive(Debug)]
pub(super) struct SupervisedContainer {
    pub(super) plan: ProcessPlan,
    pub(super) record: ProcessRecord,
    /// The current process, while it is alive.
    pub(super) process: Option<ContainerProcess>,
    /// How the last process terminated.
    pub(super) termination: Option<ContainerTermination>,
}

/// A live process of a container.
#[derive(Debug)]
pub(super) struct ContainerProcess {
    /// The supervisor's child: the command itself, or the init process of its PID namespace.
    pub(super) pid: Pid,
    /// Time of the fork, in Unix microseconds.
    pub(super) started_us: i64,
    /// The pipe for launch errors. It stays open until the process has executed the command or
    /// reported an error.
    pub(super) error_pipe: Option<PipeReader>,
    /// The error message read from `error_pipe`.
    pub(super) message: Vec<u8>,
    /// The pipe on which the init process reports the command's exit status.
    pub(super) status_pipe: Option<PipeReader>,
    /// The lifecycle hook that is currently running, if any.
    pub(super) hook: Option<(Pid, HookKind)>,
    /// The reason why the container's start counts as failed, even though its process was created.
    pub(super) start_error: Option<String>,
    /// How the command has exited, while its children still use the grace period.
    pub(super) deferred_exit: Option<ProcessExit>,
    /// Its mount and IPC namespaces. They keep its shared memory after its exit, so that the cgroup
    /// still shows whether that has caused an OOM kill.
    pub(super) namespaces: Vec<File>,
}

/// The kind of a lifecycle hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HookKind {
    /// The postStart hook.
    PostStart,
    /// The preStop hook.
    PreStop,
}

/// How a container's process terminated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ContainerTermination {
    /// The process could not be created.
    SpawnFailed(String),
    /// The process failed to start the command, with this exit code and message.
    StartFailed(i32, String),
    /// The command ran and terminated.
    Terminated(ProcessExit),
}

impl SupervisedContainer {
    pub(super) fn new(plan: ProcessPlan) -> Self {
        Self {
            plan,
            record: ProcessRecord::default(),
            process: None,
            termination: None,
        }
    }

    /// Cleans up after the container's process has exited: removes the container's own cgroups, with
    /// any processes left in them. Returns true if the process had an OOM kill.
    ///
    /// The containers of a task share their cgroups, so only OOM kills since the previous exit count.
    /// `run_oom_kills` holds the count at that exit.
    pub(super) fn release_cgroups(
        &self,
        run_oom_kills: &mut u64,
        watch: Option<&OomWatch>,
    ) -> bool {
        let groups = self.plan.cgroups();
        let memory = cgroup::memory_cgroup(&groups);
        let oom_kills = memory.map_or(0, cgroup::oom_kills);
        if self.plan.limits.is_some() {
            cgroup::destroy(&groups);
            return oom_kills > 0;
        }
        mem::replace(run_oom_kills, oom_kills) < oom_kills
            && memory.and_then(|memory| cgroup::oom_cause(memory, watch)) == Some(OomScope::Limit)
    }

    /// Sends the container's stop signal.
    pub(super) fn request_stop(&self) {
        let signal = signals::from_number(self.plan.stop_signal);
        let Some(command) = self.record.running else {
            return self.kill();
        };
        // In an image, signal only the command and let it stop its children, as other container
        // runtimes do. Otherwise signal the whole process group.
        let is_container = self.plan.own_pids || self.plan.has_image();
        if !is_container
            && let Some(group) = Pid::from_raw(command.0)
            && kill_process_group(group, signal).is_ok()
        {
            return;
        }
        let _has_ended = kill::signal_process(command, signal);
    }

    /// Sends SIGKILL, which also kills everything in the container's PID namespace.
    pub(super) fn kill(&self) {
        if let Some(process) = &self.process {
            procs::kill_all(&[process.pid.as_raw_nonzero().get()]);
        }
    }
}

impl ContainerProcess {
    /// Describes a child that has just been created. `error_pipe` must not block.
    pub(super) const fn new(
        pid: Pid,
        started_us: i64,
        error_pipe: PipeReader,
        status_pipe: Option<PipeReader>,
    ) -> Self {
        Self {
            pid,
            started_us,
            error_pipe: Some(error_pipe),
            message: Vec::new(),
            status_pipe,
            hook: None,
            start_error: None,
            deferred_exit: None,
            namespaces: Vec::new(),
        }
    }

    /// Call it once the process is isolated. One that has exited by then has no namespaces.
    pub(super) fn hold_namespaces(&mut self, plan: &ProcessPlan) {
        let has_mounts = |step: &IsolationStep| matches!(step, IsolationStep::Root(_));
        if plan.steps.iter().any(has_mounts) {
            let pid = self.pid.as_raw_pid();
            let open = |kind| File::open(format!("/proc/{pid}/ns/{kind}")).ok();
            self.namespaces = ["mnt", "ipc"].into_iter().filter_map(open).collect();
        }
    }

    /// Reads the launch error pipe. Returns true at EOF, which means that the process has either
    /// executed the command or reported an error.
    pub(super) fn poll_launch(&mut self) -> bool {
        let Some(failure) = &mut self.error_pipe else {
            return false;
        };
        let mut buffer = [0; 512];
        loop {
            match failure.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => self.message.extend_from_slice(&buffer[..count]),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return false,
                Err(_broken) => break,
            }
        }
        self.error_pipe = None;
        true
    }

    /// Returns how the container terminated, given the wait status of the supervisor's child.
    pub(super) fn termination(&mut self, status: ProcessExit) -> ContainerTermination {
        let reported = self
            .status_pipe
            .as_mut()
            .and_then(|status_pipe| read_exit_status(status_pipe).ok());
        ContainerTermination::new(reported.unwrap_or(status), self.start_error.take())
    }
}

fn read_exit_status(status_pipe: &mut PipeReader) -> io::Result<ProcessExit> {
    let mut bytes = [0; 2];
    status_pipe.read_exact(&mut bytes)?;
    Ok(ProcessExit::from_bytes(bytes))
}

impl ContainerTermination {
    /// Returns the termination of a process with this status, which may have reported a start error.
    pub(super) fn new(status: ProcessExit, start_error: Option<String>) -> Self {
        match (start_error, status) {
            (None, status) => Self::Terminated(status),
            (Some(reason), ProcessExit::Exited(code)) if code != 0 => {
                Self::StartFailed(code, reason)
            }
            (Some(reason), ProcessExit::Exited(_) | ProcessExit::Signaled(_)) => {
                Self::StartFailed(NOT_EXECUTABLE.into(), reason)
            }
        }
    }

    /// Returns the termination of a script that one of Slurm's commands has stopped.
    pub(super) fn requested(request: &ScriptRequest, stop_signal: i32) -> Self {
        match request {
            ScriptRequest::Fail(message) => Self::StartFailed(NOT_FOUND.into(), message.clone()),
            // The script has not done its work yet, even if it has exited with 0.
            ScriptRequest::Requeue => Self::Terminated(ProcessExit::Signaled(stop_signal)),
        }
    }

    /// Returns true if the command exited with code 0.
    pub(super) fn is_success(&self) -> bool {
        *self == Self::Terminated(ProcessExit::Exited(0))
    }

    /// Returns the exit code that a shell would report.
    pub(super) fn code(&self) -> i32 {
        match self {
            Self::SpawnFailed(_) => NOT_EXECUTABLE.into(),
            Self::StartFailed(code, _) => *code,
            Self::Terminated(status) => status.code(),
        }
    }

    /// Returns the error message if the process failed to start.
    pub(super) fn start_error(&self) -> Option<&str> {
        match self {
            Self::SpawnFailed(reason) | Self::StartFailed(_, reason) => Some(reason),
            Self::Terminated(_) => None,
        }
    }

    /// Converts this termination to the exit cause of the run, for the case that this container
    /// ended the run.
    pub(super) fn cause(&self, out_of_memory: bool) -> ExitCause {
        match self {
            Self::SpawnFailed(message) => ExitCause::NotPrepared {
                message: message.clone(),
            },
            Self::StartFailed(code, message) => ExitCause::NotLaunched {
                code: *code,
                message: message.clone(),
            },
            &Self::Terminated(ProcessExit::Signaled(signal)) => ExitCause::Signaled {
                signal,
                out_of_memory,
            },
            &Self::Terminated(ProcessExit::Exited(code)) => ExitCause::Exited {
                code,
                out_of_memory,
            },
        }
    }

    /// Turns exit code 127 (command not found) into a start error, if inspecting the command's
    /// script file reveals the actual cause.
    pub(super) fn diagnosed(self, plan: &ProcessPlan) -> Self {
        if self != Self::Terminated(ProcessExit::Exited(NOT_FOUND.into())) {
            return self;
        }
        match program::diagnose_not_found(plan) {
            Some(message) => Self::StartFailed(NOT_FOUND.into(), message),
            None => self,
        }
    }
}
