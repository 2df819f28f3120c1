//! The lifecycle state machine of one run: its states, events and transitions.

mod enter;
mod interrupted;
mod reported;

use stoa_runtime::stop::KillStage;
use stoa_runtime::{ExitCause, Kill, RunExit, Started, StopReason};

pub(super) use self::enter::LAUNCH_TIMEOUT_MS;
use self::enter::{abort, fetch, force_kill, launch, terminate};

/// The state of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Waiting for a launch slot. A kill takes effect at once.
    Waiting {
        /// Whether the run's checkpoint is already on disk.
        checkpointed: bool,
    },
    /// The run's checkpoint is being written.
    Accepted {
        /// Set if a kill arrived while the checkpoint was being written. The run will then not
        /// start.
        kill: Option<StopReason>,
    },
    /// The run was found on disk after an agent restart, and has not started, or it is a Pod that
    /// was interrupted. It waits for the servers to confirm that its task is still bound to this
    /// agent.
    Held,
    /// The run is checkpointed, and its files, images, volumes and network are being prepared.
    /// Preparation may take hours, and does not block other runs.
    Fetching {
        /// The time at which fetching started, in milliseconds.
        since_ms: u64,
    },
    /// The run is checkpointed, and its supervisor is being started.
    Launching {
        /// The time at which the launch started, in milliseconds.
        since_ms: u64,
        /// A kill that arrived during the launch.
        kill: Option<Kill>,
    },
    /// The run will not be started, and this decision is being written to disk.
    Aborting {
        /// The stop reason. It is used if a supervisor has started the command anyway.
        stop: StopReason,
    },
    /// The command is running.
    Running {
        /// The command's process.
        started: Started,
    },
    /// The command has been sent its stop signal.
    Killing {
        /// The command's process.
        started: Started,
        /// The stop reason, and the deadline for SIGKILL.
        kill: Kill,
        /// The progress of the kill.
        stage: KillStage,
    },
    /// The run has ended, but the servers may not have stored its terminal status yet.
    Ended {
        /// How the run ended.
        end: RunExit,
        /// The stop reason, if the run was stopped.
        killed: Option<StopReason>,
    },
    /// The run has ended, and the servers have stored its terminal status or no longer need it.
    Reported {
        /// How the run ended. `None` if the only file left is the marker that says the run was
        /// reported.
        end: Option<RunExit>,
        /// The stop reason, if the run was stopped.
        killed: Option<StopReason>,
    },
}

/// An event in a run's lifecycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunEvent {
    /// A launch slot is free.
    SlotGranted,
    /// The checkpoint is on disk.
    Checkpointed {
        /// Whether files must be fetched before the command starts.
        needs_fetch: bool,
    },
    /// The servers have confirmed that a run in the `Held` state should still run on this agent.
    Confirmed {
        /// Whether files must be fetched before the command starts. It is unknown how far the
        /// previous agent process got, so all files are fetched again.
        needs_fetch: bool,
    },
    /// All of the run's files have been fetched.
    Fetched,
    /// The supervisor has started the command.
    Started(Started),
    /// The run has ended, and its exit record is on disk.
    Ended(RunExit),
    /// A Pod's processes are gone although it has not ended, and its records allow another start.
    Interrupted,
    /// A stop was requested.
    Kill {
        /// The grace period, in milliseconds.
        grace_ms: u64,
        /// The reason.
        stop: StopReason,
    },
    /// The command exited before it could be signalled.
    TooLate,
    /// The time set by [`RunAction::WakeAt`] has been reached.
    Tick,
    /// The servers have stored the run's terminal state, or do not need it.
    Acknowledged,
    /// The servers were restored from a snapshot and have lost the run's terminal state.
    Reopened,
}

/// An action that a state transition requires. The I/O layer has one function for each action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunAction {
    /// Write the checkpoint. Reply with `Checkpointed`, or with `Ended` on failure.
    Checkpoint,
    /// Fetch the run's files. Reply with `Fetched`, or with `Ended` on failure.
    Fetch,
    /// Start the supervisor. Reply with `Started` and later `Ended`.
    Spawn,
    /// Cancel any fetch, and record on disk that the run has ended without starting. Reply with
    /// `Ended`.
    Abort(ExitCause),
    /// Record the kill on disk, then send every process its stop signal. Reply with `TooLate` if
    /// the command has exited before any signal.
    Terminate(Kill),
    /// Kill every process of the run. If the run has no processes, kill its supervisor.
    Destroy(StopReason),
    /// Send Tick at this time, in milliseconds.
    WakeAt(u64),
    /// Record on disk that the servers have the terminal status.
    MarkReported,
}

impl RunState {
    /// Applies an event. Returns the next state and the actions to perform.
    #[must_use]
    pub fn step(self, event: RunEvent, now_ms: u64) -> (Self, Vec<RunAction>) {
        match event {
            RunEvent::SlotGranted => self.on_slot_granted(now_ms),
            RunEvent::Checkpointed { needs_fetch } => self.on_checkpointed(needs_fetch, now_ms),
            RunEvent::Confirmed { needs_fetch } => self.on_confirmed(needs_fetch, now_ms),
            RunEvent::Fetched => self.on_fetched(),
            RunEvent::Started(started) => self.on_started(started, now_ms),
            RunEvent::Ended(end) => self.on_ended(end),
            RunEvent::Interrupted => self.on_interrupted(),
            RunEvent::Kill { grace_ms, stop } => {
                let deadline_ms = now_ms.saturating_add(grace_ms);
                self.on_kill(Kill { deadline_ms, stop })
            }
            RunEvent::TooLate => self.on_too_late(),
            RunEvent::Tick => self.on_tick(now_ms),
            RunEvent::Acknowledged => self.on_acknowledged(),
            RunEvent::Reopened => self.on_reopened(),
        }
    }

    /// Whether the run has ended, so that none of its processes exists or will start.
    #[must_use]
    pub(crate) const fn is_over(&self) -> bool {
        match self {
            Self::Ended { .. } | Self::Reported { .. } => true,
            Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. } => false,
        }
    }

    fn on_slot_granted(self, now_ms: u64) -> (Self, Vec<RunAction>) {
        match self {
            // Waiting → Accepted
            Self::Waiting {
                checkpointed: false,
            } => (Self::Accepted { kill: None }, vec![RunAction::Checkpoint]),
            // Waiting → Launching
            Self::Waiting { checkpointed: true } => launch(now_ms),
            // No longer waiting.
            Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_checkpointed(self, needs_fetch: bool, now_ms: u64) -> (Self, Vec<RunAction>) {
        match self {
            // Accepted → Fetching
            Self::Accepted { kill: None } if needs_fetch => fetch(now_ms),
            // Accepted → Launching
            Self::Accepted { kill: None } => launch(now_ms),
            // Accepted → Aborting
            Self::Accepted { kill: Some(stop) } => abort(stop),
            // A stale event.
            Self::Waiting { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_confirmed(self, needs_fetch: bool, now_ms: u64) -> (Self, Vec<RunAction>) {
        match self {
            // Held → Fetching
            Self::Held if needs_fetch => fetch(now_ms),
            // Held → Waiting
            Self::Held => (Self::Waiting { checkpointed: true }, vec![]),
            // Already confirmed or started.
            Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_fetched(self) -> (Self, Vec<RunAction>) {
        match self {
            // Fetching → Waiting
            Self::Fetching { .. } => (Self::Waiting { checkpointed: true }, vec![]),
            // A kill arrived first.
            Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_started(self, started: Started, now_ms: u64) -> (Self, Vec<RunAction>) {
        match self {
            // Launching → Running
            Self::Launching { kill: None, .. } => (Self::Running { started }, vec![]),
            // Launching → Killing
            Self::Launching {
                kill: Some(kill), ..
            } => terminate(started, kill),
            // Aborting, Accepted → Killing: a supervisor from an earlier agent process has already
            // started the command.
            Self::Aborting { stop } | Self::Accepted { kill: Some(stop) } => {
                let deadline_ms = now_ms;
                terminate(started, Kill { deadline_ms, stop })
            }
            // → Running: the command's process exists, whatever the previous state was.
            Self::Waiting { .. }
            | Self::Accepted { kill: None }
            | Self::Held
            | Self::Fetching { .. } => (Self::Running { started }, vec![]),
            // A duplicate event.
            Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_ended(self, end: RunExit) -> (Self, Vec<RunAction>) {
        let killed = match &self {
            Self::Accepted { kill } => *kill,
            Self::Launching { kill, .. } => kill.map(|kill| kill.stop),
            // The command succeeded before it could be signalled, so the run does not count as
            // stopped.
            Self::Killing {
                stage: KillStage::TooLate,
                ..
            } if end.is_success() => None,
            Self::Killing { kill, .. } => Some(kill.stop),
            Self::Waiting { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. } => None,
            // A run ends only once.
            Self::Ended { .. } | Self::Reported { .. } => return (self, vec![]),
        };
        // → Ended
        (Self::Ended { end, killed }, vec![])
    }

    fn on_kill(self, requested: Kill) -> (Self, Vec<RunAction>) {
        match self {
            // Accepted: the run is killed as soon as its checkpoint is written.
            Self::Accepted { kill } => {
                let stop = kill.map_or(requested.stop, |earlier| earlier.min(requested.stop));
                (Self::Accepted { kill: Some(stop) }, vec![])
            }
            // Waiting, Held, Fetching → Aborting
            Self::Waiting { .. } | Self::Held | Self::Fetching { .. } => abort(requested.stop),
            // Launching: the run is killed as soon as it has a process, or when the launch hangs.
            Self::Launching { since_ms, kill } => {
                let kill = kill.map_or(requested, |earlier| earlier.merge(requested));
                let hung_at_ms = kill.deadline_ms.max(since_ms + LAUNCH_TIMEOUT_MS);
                let kill = Some(kill);
                let run = Self::Launching { since_ms, kill };
                (run, vec![RunAction::WakeAt(hung_at_ms)])
            }
            // Running → Killing
            Self::Running { started } => terminate(started, requested),
            // Killing: shorten the grace period or change the reason.
            Self::Killing {
                started,
                kill,
                stage: stage @ (KillStage::Signaled | KillStage::TooLate),
            } if kill.merge(requested) != kill => {
                let kill = kill.merge(requested);
                let run = Self::Killing {
                    started,
                    kill,
                    stage,
                };
                (run, vec![RunAction::WakeAt(kill.deadline_ms)])
            }
            // Already stopping or ended.
            Self::Killing { .. }
            | Self::Aborting { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_too_late(self) -> (Self, Vec<RunAction>) {
        match self {
            // Killing: the signal came too late.
            Self::Killing {
                started,
                kill,
                stage: KillStage::Signaled,
            } => {
                let stage = KillStage::TooLate;
                let run = Self::Killing {
                    started,
                    kill,
                    stage,
                };
                (run, vec![])
            }
            // The exit or SIGKILL came before this event.
            Self::Killing { .. }
            | Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    fn on_tick(self, now_ms: u64) -> (Self, Vec<RunAction>) {
        match self {
            // Killing: send SIGKILL, and repeat every second in case a process was forked
            // meanwhile.
            Self::Killing {
                started,
                kill,
                stage,
            } if now_ms >= kill.deadline_ms => {
                let (kill, actions) = force_kill(kill, now_ms);
                let stage = stage.forced();
                let run = Self::Killing {
                    started,
                    kill,
                    stage,
                };
                (run, actions)
            }
            // Launching: the launch has hung, so kill the run's supervisor.
            Self::Launching {
                since_ms,
                kill: Some(kill),
            } if now_ms >= kill.deadline_ms.max(since_ms + LAUNCH_TIMEOUT_MS) => {
                let (kill, actions) = force_kill(kill, now_ms);
                let kill = Some(kill);
                (Self::Launching { since_ms, kill }, actions)
            }
            // No deadline is due.
            Self::Killing { .. }
            | Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }
}
