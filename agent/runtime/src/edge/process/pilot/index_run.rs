//! The state of the index that a pilot runs: how far its processes are, and when they must stop.

use rustix::process::Signal;

use crate::StopReason;
use crate::edge::process::container::ContainerTermination;
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::run_meter::{ProcessUsage, RunMeter};
use crate::pilot::IndexRunId;
use crate::program::NOT_EXECUTABLE;

/// The status of a process that got SIGKILL.
pub(super) const KILLED: ProcessExit = ProcessExit::Signaled(Signal::KILL.as_raw());

/// One run of an index. Times in milliseconds are on the monotonic clock.
#[derive(Debug)]
pub(super) struct IndexRun {
    pub(super) id: IndexRunId,
    pub(super) started_us: i64,
    pub(super) started_ms: u64,
    /// The process that has executed the command.
    pub(super) pid: Option<i32>,
    /// Why the command could not be executed.
    pub(super) launch_error: Option<String>,
    /// How the command has exited.
    pub(super) status: Option<ProcessExit>,
    /// Set once all processes have exited.
    pub(super) usage: Option<ProcessUsage>,
    pub(super) meter: RunMeter,
    /// Whether the launcher, or the container's first process, was killed.
    pub(super) is_lost: bool,
    /// When to check the time limit.
    pub(super) limit_at_ms: Option<u64>,
    /// When to record the command's process, so that exec finds it.
    pub(super) record_at_ms: Option<u64>,
    pub(super) stop: Option<IndexStop>,
    /// When SIGKILL was first sent, and when it is sent again.
    pub(super) killing_ms: Option<(u64, u64)>,
}

/// A stop that began while the command ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexStop {
    /// `None` for a script's own request, and for a shutdown without the agent.
    pub(super) reason: Option<StopReason>,
    /// When to send the stop signal, until it has been sent.
    pub(super) signal_at_ms: Option<u64>,
    /// The end of the grace period.
    pub(super) kill_at_ms: u64,
}

impl IndexRun {
    pub(super) const fn new(id: IndexRunId, started_us: i64, started_ms: u64) -> Self {
        Self {
            id,
            started_us,
            started_ms,
            pid: None,
            launch_error: None,
            status: None,
            usage: None,
            meter: RunMeter::new(started_ms),
            is_lost: false,
            limit_at_ms: None,
            record_at_ms: None,
            stop: None,
            killing_ms: None,
        }
    }

    /// Ends a run for which no process has been created.
    pub(super) fn fail_launch(&mut self, message: String) {
        self.launch_error = Some(message);
        self.status = Some(ProcessExit::Exited(NOT_EXECUTABLE.into()));
        self.usage = Some(ProcessUsage::default());
    }

    /// Begins a stop, unless the command has exited by itself. A second stop sends no second signal.
    /// As with a Task, it can shorten the grace period, and the more final reason counts.
    pub(super) fn stop(&mut self, wanted: IndexStop) {
        if let Some(stop) = &mut self.stop {
            stop.reason = stop.reason.into_iter().chain(wanted.reason).min();
            stop.kill_at_ms = stop.kill_at_ms.min(wanted.kill_at_ms);
        } else if self.status.is_none_or(|status| status == KILLED) {
            self.stop = Some(wanted);
        }
    }

    /// Returns when to send the stop signal. A command that is still being launched gets it afterwards.
    pub(super) fn signal_at_ms(&self) -> Option<u64> {
        self.pid.and(self.stop?.signal_at_ms)
    }

    /// Returns when to send SIGKILL. What a command leaves is killed at once, unless it was stopped: a
    /// shell dies of the stop signal while its programs still save their state.
    pub(super) fn kill_at_ms(&self) -> Option<u64> {
        if let Some((_, again_ms)) = self.killing_ms {
            return Some(again_ms);
        }
        match self.stop {
            Some(stop) if self.status != Some(KILLED) => Some(stop.kill_at_ms),
            Some(_) | None => self.status.map(|_| 0),
        }
    }

    pub(super) fn wake_ms(&self) -> Option<u64> {
        let record_at_ms = self.pid.and(self.record_at_ms);
        let times = [
            self.limit_at_ms,
            record_at_ms,
            self.signal_at_ms(),
            self.kill_at_ms(),
        ];
        times.into_iter().flatten().min()
    }

    /// Returns how the command has ended. One whose status is unknown has got SIGKILL.
    pub(super) fn termination(&self) -> ContainerTermination {
        ContainerTermination::new(self.status.unwrap_or(KILLED), self.launch_error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running() -> IndexRun {
        IndexRun {
            pid: Some(7),
            ..IndexRun::new(IndexRunId { index: 0, run: 0 }, 0, 0)
        }
    }

    fn stop(reason: StopReason, kill_at_ms: u64) -> IndexStop {
        IndexStop {
            reason: Some(reason),
            signal_at_ms: Some(10),
            kill_at_ms,
        }
    }

    #[test]
    fn a_stop_after_the_exit_changes_nothing() {
        let mut run = running();
        assert_eq!(run.wake_ms(), None);
        run.status = Some(ProcessExit::Exited(0));
        run.stop(stop(StopReason::Requested, 500));
        assert_eq!((run.stop, run.kill_at_ms()), (None, Some(0)));
    }

    #[test]
    fn what_a_stopped_command_leaves_gets_the_grace_period() {
        let mut run = running();
        run.stop(stop(StopReason::DeadlineExceeded, 500));
        run.status = Some(ProcessExit::Exited(0));
        run.stop(stop(StopReason::Requested, 900));
        assert_eq!(run.stop, Some(stop(StopReason::Requested, 500)));
        assert_eq!(run.kill_at_ms(), Some(500));
    }
}
