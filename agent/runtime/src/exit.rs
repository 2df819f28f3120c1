//! The ways in which a run can end, and the terminal task state that results from each.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::lifecycle::{OOM_KILLED, TaskState, is_start_failure};

use super::disk_space::format_bytes;
use super::limits::OomScope;
use super::start_blocker::StartBlocker;
use super::stop::StopReason;

/// How a run ended: the content of its `exit` file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunExit {
    /// What ended the run.
    pub cause: ExitCause,
    /// Set if the command was stopped by something other than this agent, as part of a host-wide
    /// shutdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<StopReason>,
    /// Whether the supervisor saw the command end before any stop had begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub before_stop: bool,
    /// Whether the OOM killer killed one of the run's processes because the host ran out of memory,
    /// although the run was within its own memory limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "machineOutOfMemory")]
    pub host_out_of_memory: bool,
    /// The time at which the command started, in Unix microseconds. `None` if it never started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<i64>,
    /// The time at which the run ended, in Unix microseconds.
    pub finished_us: i64,
    /// The most memory that the run has used, without its page cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak_memory_bytes: Option<i64>,
    /// The CPU time of its processes, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_us: Option<u64>,
    /// How much of the output the logs could not take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_output_bytes: Option<NonZeroU64>,
    /// Set if the run, its namespace or its agent reached a limit on process ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork_refusal: Option<ForkRefusal>,
    /// How much was in a tmpfs or in shared memory, if that has contributed to an OOM kill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_memory_bytes: Option<u64>,
}

/// Whether a run was refused a process, and at which limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ForkRefusal {
    /// It was, at a limit that it shares with other runs.
    Certain,
    /// It was, at its own limit of this many.
    OwnLimit(u64),
    /// The kernel does not say which run, or which limit.
    Possible,
}

/// What ended a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    tag = "type",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
pub enum ExitCause {
    /// The command exited.
    Exited {
        /// The exit code.
        code: i32,
        /// Whether one of the run's processes was OOM-killed because the run reached its memory
        /// limit.
        out_of_memory: bool,
    },
    /// The command was killed by a signal.
    Signaled {
        /// The signal number.
        signal: i32,
        /// Whether the command was OOM-killed because the run reached its memory limit.
        out_of_memory: bool,
    },
    /// The command could not be started.
    NotLaunched {
        /// 127 if the program does not exist, otherwise 126, as in shells.
        code: i32,
        /// The program and the OS error.
        message: String,
    },
    /// The run was stopped before the command started.
    KilledBeforeStart {
        /// Why the run was stopped.
        #[serde(default)]
        stop: StopReason,
    },
    /// The supervisor died, so the command's exit status is unknown.
    SupervisorLost,
    /// The command needed more input from a client that was gone.
    InputLost,
    /// The host rebooted during the run.
    AgentRebooted,
    /// The servers refer to a run of which the agent has no record.
    Forgotten,
    /// The task's spec cannot be run.
    Invalid {
        /// What is wrong.
        message: String,
    },
    /// The agent could not prepare the run.
    NotPrepared {
        /// What went wrong.
        message: String,
    },
    /// A file that the command needs could not be fetched.
    NotFetched {
        /// A message that names the file, the cause and the remedy.
        message: String,
    },
    /// Another prerequisite, such as an image, could not be provided.
    #[serde(rename = "notGathered")]
    NotProvisioned {
        /// The kind of failure.
        obstacle: StartBlocker,
        /// A message that names the prerequisite, the cause and the remedy.
        message: String,
    },
    /// The agent's disk has no space for the run.
    #[serde(rename = "noRoom")]
    DiskFull {
        /// The OS error.
        message: String,
    },
}

/// The task's terminal state, and its explanation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TerminalStatus {
    /// The terminal state.
    pub state: TaskState,
    /// The reason, as one CamelCase word.
    pub reason: Option<&'static str>,
    /// A human-readable message.
    pub message: Option<String>,
    /// Exit code, 128 + n for signal n.
    pub exit_code: Option<i32>,
    /// Signal that ended the command.
    pub signal: Option<i32>,
}

impl TerminalStatus {
    fn add_fork_refusal(&mut self, refusal: ForkRefusal) {
        let has_failed = matches!(self.reason, Some(COMMAND_FAILED | COMMAND_SIGNALED));
        let is_cause = match refusal {
            ForkRefusal::Certain => {
                self.add_note(
                    "it was refused a process or thread, because its namespace or its agent had reached the limit on process ids",
                );
                // A script may go on without the process, and exit with 0 although it has not done its work.
                has_failed || self.state == TaskState::Finished
            }
            ForkRefusal::OwnLimit(limit) => {
                self.add_note(&format!(
                    "it was refused a process or thread at its pids limit of {limit}; start fewer, or raise limits.pids"
                ));
                // That happens on every agent, so the program's author decides whether it is a failure.
                has_failed
            }
            ForkRefusal::Possible => {
                self.add_note(
                    "a limit on process ids was reached while it ran, so it may have been refused a process or thread",
                );
                false
            }
        };
        if is_cause {
            self.state = TaskState::Failed;
            self.reason = Some("ProcessLimit");
        }
    }

    fn add_note(&mut self, note: &str) {
        self.message = Some(match self.message.take() {
            Some(message) => format!("{message}; {note}"),
            None => note.to_owned(),
        });
    }
}

/// The interruptions after which exit code 0 is still a success for a task. By default there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ToleratedInterruptions {
    oom_kill: bool,
    stop_request: bool,
}

impl ToleratedInterruptions {
    /// Returns what a task with this spec tolerates.
    #[must_use]
    pub fn of(spec: &TaskSpec) -> Self {
        Self {
            oom_kill: spec.expect_oom_kills,
            // A Mesos executor has no result of its own, and a request is its normal way to end.
            stop_request: spec
                .mesos
                .as_ref()
                .is_some_and(|mesos| mesos.executor.is_some()),
        }
    }
}

const COMMAND_FAILED: &str = "CommandFailed";
const COMMAND_SIGNALED: &str = "CommandSignaled";
const MEMORY_LIMIT: &str = "MemoryLimit";

/// Added to a signal's number in an exit code, as shells do.
const SIGNAL_BASE: i32 = 128;

/// The signal with which a seccomp filter kills a process.
const SIGSYS: i32 = 31;

impl RunExit {
    /// Creates an exit with this cause, for a run that was affected by neither a host shutdown nor
    /// a host-wide OOM kill.
    #[must_use]
    pub const fn new(cause: ExitCause, started_us: Option<i64>, now_us: i64) -> Self {
        Self {
            cause,
            stopped: None,
            before_stop: false,
            host_out_of_memory: false,
            started_us,
            finished_us: now_us,
            peak_memory_bytes: None,
            cpu_us: None,
            lost_output_bytes: None,
            fork_refusal: None,
            shared_memory_bytes: None,
        }
    }

    /// Creates the exit of a command that never started.
    #[must_use]
    pub const fn without_start(cause: ExitCause, now_us: i64) -> Self {
        Self::new(cause, None, now_us)
    }

    /// Whether the command exited with 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        matches!(self.cause, ExitCause::Exited { code: 0, .. })
    }

    /// Decides the result of a run, for every kind of task. If this agent stopped the run, `killed`
    /// holds the reason.
    #[must_use]
    pub fn terminal_status(
        &self,
        killed: Option<StopReason>,
        tolerated: ToleratedInterruptions,
    ) -> TerminalStatus {
        let mut status = self.command_status(killed, tolerated);
        if let Some(refusal) = self.fork_refusal {
            status.add_fork_refusal(refusal);
        }
        if let Some(bytes) = self.shared_memory_bytes
            && status.reason == Some(MEMORY_LIMIT)
        {
            status.add_note(&format!(
                "{} of its memory were shared memory, or files in a tmpfs such as /dev/shm; write large files to the sandbox, or request more memory",
                format_bytes(bytes)
            ));
        }
        if let Some(bytes) = self.lost_output_bytes {
            status.add_note(&format!(
                "{bytes} bytes of the output are missing from the log: the agent's disk was full or failed"
            ));
        }
        status
    }

    /// A program that saves a checkpoint on SIGTERM exits with 0, and so does a script whose program was
    /// killed for memory. Neither has done its work, so why a run was stopped outranks its exit code.
    fn command_status(
        &self,
        killed: Option<StopReason>,
        tolerated: ToleratedInterruptions,
    ) -> TerminalStatus {
        let status = self
            .cause
            .terminal_status(self.host_out_of_memory, tolerated);
        let Some(stop) = self.effective_stop(killed) else {
            return status;
        };
        let state = if stop.is_failure() {
            TaskState::Failed
        } else if stop == StopReason::Requested && tolerated.stop_request && self.is_success() {
            TaskState::Finished
        } else {
            TaskState::Killed
        };
        let message = if matches!(self.cause, ExitCause::KilledBeforeStart { .. }) {
            stop.message_before_start()
        } else {
            stop.message()
        };
        TerminalStatus {
            state,
            reason: Some(stop.reason()),
            message: Some(message.to_owned()),
            ..status
        }
    }

    /// Returns the stop that has ended the run. One that came after the command's exit changes nothing.
    #[must_use]
    pub fn effective_stop(&self, killed: Option<StopReason>) -> Option<StopReason> {
        // Scripts requeue themselves when they get SIGTERM for their time limit or a preemption. Only a
        // user's request is final.
        if self.stopped == Some(StopReason::Requeued) && killed != Some(StopReason::Requested) {
            return self.stopped;
        }
        // In a shutdown, the init system may signal the command before the supervisor knows of any stop.
        let has_effect = |stop: &StopReason| !self.before_stop || *stop == StopReason::AgentStopped;
        killed.filter(has_effect).or_else(|| self.stop_reason())
    }

    /// Returns why the run was stopped, as far as the exit record shows.
    pub const fn stop_reason(&self) -> Option<StopReason> {
        match self.cause {
            ExitCause::KilledBeforeStart { stop } => Some(stop),
            ExitCause::AgentRebooted => Some(StopReason::AgentRebooted),
            ExitCause::Exited { .. }
            | ExitCause::Signaled { .. }
            | ExitCause::NotLaunched { .. }
            | ExitCause::SupervisorLost
            | ExitCause::InputLost
            | ExitCause::Forgotten
            | ExitCause::Invalid { .. }
            | ExitCause::NotPrepared { .. }
            | ExitCause::NotFetched { .. }
            | ExitCause::NotProvisioned { .. }
            | ExitCause::DiskFull { .. } => self.stopped,
        }
    }

    /// Whether the command failed to start for a reason on the agent's side: a full disk, an agent
    /// shutdown or a missing executor. Another agent or a later attempt may be able to start it.
    pub const fn is_refusal(&self) -> bool {
        matches!(
            self.cause,
            ExitCause::DiskFull { .. }
                | ExitCause::KilledBeforeStart {
                    stop: StopReason::AgentStopped | StopReason::ExecutorTerminated
                }
        )
    }
}

impl ExitCause {
    /// Returns the cause for a run that any working host would have tried to start.
    #[must_use]
    pub const fn host_fault(message: String) -> Self {
        Self::NotProvisioned {
            obstacle: StartBlocker::Host,
            message,
        }
    }

    /// Whether this is a [`Self::host_fault`].
    #[must_use]
    pub const fn is_host_fault(&self) -> bool {
        matches!(
            self,
            Self::NotProvisioned {
                obstacle: StartBlocker::Host,
                ..
            }
        )
    }

    /// Returns the message of a failed start, if the task or its host may be the cause.
    #[must_use]
    pub fn start_failure(&self) -> Option<String> {
        let status = self.terminal_status(false, ToleratedInterruptions::default());
        let is_start = matches!(self, Self::DiskFull { .. }) || is_start_failure(status.reason);
        status.message.filter(|_| is_start)
    }

    fn terminal_status(
        &self,
        host_out_of_memory: bool,
        tolerated: ToleratedInterruptions,
    ) -> TerminalStatus {
        let host_scope = host_out_of_memory.then_some(OomScope::Host);
        let scope = |limit: bool| limit.then_some(OomScope::Limit).or(host_scope);
        match self {
            Self::Exited {
                code: 0,
                out_of_memory,
            } => exited_with_zero(scope(*out_of_memory), tolerated),
            Self::Exited {
                code,
                out_of_memory,
            } => exited(*code, scope(*out_of_memory)),
            Self::Signaled {
                signal,
                out_of_memory,
            } => signaled(*signal, scope(*out_of_memory)),
            Self::NotLaunched { code, message } => TerminalStatus {
                exit_code: Some(*code),
                ..failed("LaunchFailed", message)
            },
            Self::KilledBeforeStart { stop } => failed(stop.reason(), stop.message_before_start()),
            Self::SupervisorLost => failed(
                "SupervisorLost",
                "the supervisor of the run died; how the command ended is not known",
            ),
            Self::InputLost => failed(
                "InputLost",
                "the command reads its standard input, and the `stoa run` that provided it is gone",
            ),
            Self::AgentRebooted => failed(
                StopReason::AgentRebooted.reason(),
                StopReason::AgentRebooted.message(),
            ),
            Self::Forgotten => TerminalStatus {
                state: TaskState::Lost,
                ..failed("TaskUnknown", "the agent has no record of this run")
            },
            Self::Invalid { message } => TerminalStatus {
                state: TaskState::Error,
                ..failed("TaskInvalid", message)
            },
            Self::NotPrepared { message } => failed("LaunchFailed", message),
            Self::NotFetched { message } => failed("FetchFailed", message),
            Self::NotProvisioned { obstacle, message } => failed(obstacle.reason(), message),
            Self::DiskFull { message } => failed("DiskFull", message),
        }
    }
}

/// Builds the status of a failed command. `how` completes the sentence "the command ...".
fn command_failure(
    how: &str,
    oom_scope: Option<OomScope>,
    default_reason: &'static str,
) -> TerminalStatus {
    match oom_scope {
        None => failed(default_reason, &format!("the command {how}")),
        Some(OomScope::Limit) => failed(
            MEMORY_LIMIT,
            &format!("used more memory than its limit; the command {how}"),
        ),
        Some(OomScope::Host) => failed(
            "MachineOutOfMemory",
            &format!(
                "the host ran out of memory for tasks, though the task was within its limit; the command {how}"
            ),
        ),
    }
}

fn failed(reason: &'static str, message: &str) -> TerminalStatus {
    TerminalStatus {
        state: TaskState::Failed,
        reason: Some(reason),
        message: Some(message.to_owned()),
        ..TerminalStatus::default()
    }
}

fn exited_with_zero(
    oom_scope: Option<OomScope>,
    tolerated: ToleratedInterruptions,
) -> TerminalStatus {
    let mut status = TerminalStatus {
        state: TaskState::Finished,
        ..TerminalStatus::default()
    };
    if oom_scope.is_some() {
        status = command_failure(
            "exited with code 0, but one of its processes was killed",
            oom_scope,
            OOM_KILLED,
        );
        if tolerated.oom_kill {
            status.state = TaskState::Finished;
            status.reason = Some(OOM_KILLED);
        }
    }
    TerminalStatus {
        exit_code: Some(0),
        ..status
    }
}

fn exited(code: i32, oom_scope: Option<OomScope>) -> TerminalStatus {
    let how = format!("exited with code {code}");
    TerminalStatus {
        exit_code: Some(code),
        ..command_failure(&how, oom_scope, COMMAND_FAILED)
    }
}

fn signaled(signal: i32, oom_scope: Option<OomScope>) -> TerminalStatus {
    let hint = if signal == SIGSYS {
        ", which the seccomp profile sends for a forbidden system call or architecture; a 32-bit program needs \
         an x86-64 host, and SCMP_ARCH_X86 if its profile is of the type Localhost"
    } else {
        ""
    };
    let how = format!("was ended by signal {signal}{hint}");
    TerminalStatus {
        exit_code: Some(SIGNAL_BASE + signal),
        signal: Some(signal),
        ..command_failure(&how, oom_scope, COMMAND_SIGNALED)
    }
}
