//! The next status patch of an `ExecutorTask`: a pending update, or a transition inferred from the
//! state of its executor.

use serde_json::Value;
use stoa_manifests::lifecycle::{KILL_REQUESTED, TaskEvent};

use super::{ExecutorLiveness, ExecutorTask, LaunchLoss, WriteDue, is_terminal_status};
use crate::executor::call::string_at;
use crate::executor::context::EventTime;
use crate::executor::status::{self, InferredTransition, exited};

/// How long a task waits for its executor's Task object. Both are bound to the agent in one write,
/// but their watch events may arrive this far apart.
const EXECUTOR_ARRIVAL_TIMEOUT_MS: u64 = 10_000;

impl ExecutorTask {
    /// Returns the status patch to write, if any.
    pub(in crate::executor) fn next_patch(
        &self,
        liveness: &ExecutorLiveness,
        agent: &str,
        now: EventTime,
    ) -> WriteDue<Value> {
        let current = self.object.status();
        if current.state.is_terminal() {
            return WriteDue::Nothing;
        }
        if let Some(at_ms) = self.backoff.blocked_until(self.object.version, now.ms) {
            return WriteDue::Later(at_ms);
        }
        if let Some(next) = self.pending.front() {
            // If the Task object has no space for the update, wait for the framework's
            // acknowledgements. They arrive as a new version of the object.
            let is_ending = !matches!(
                liveness,
                ExecutorLiveness::Alive | ExecutorLiveness::Unknown
            ) || self
                .pending
                .back()
                .is_some_and(|last| is_terminal_status(&last.status));
            return if status::has_space(&current.updates, next.bytes, is_ending, self.budget_bytes)
            {
                WriteDue::Now(status::patch_from_update(current, agent, &next.status, now))
            } else {
                WriteDue::Nothing
            };
        }
        match self.infer_transition(liveness, now.ms) {
            WriteDue::Now(ending) => {
                WriteDue::Now(status::patch_from_transition(current, agent, &ending, now))
            }
            WriteDue::Later(at_ms) => WriteDue::Later(at_ms),
            WriteDue::Nothing => WriteDue::Nothing,
        }
    }

    /// Derives the task's state change from the state of its executor.
    fn infer_transition(
        &self,
        liveness: &ExecutorLiveness,
        now_ms: u64,
    ) -> WriteDue<InferredTransition> {
        let is_stopped = self.object.should_stop();
        if let Some(ending) = self.transition_if_unknown(is_stopped) {
            return WriteDue::Now(ending);
        }
        match liveness {
            ExecutorLiveness::Alive => {
                let back = self.reconnect_event();
                let ending = |event| {
                    InferredTransition::new(event, "AgentReregistered", "the agent has reconnected")
                };
                return back.map_or(WriteDue::Nothing, |event| WriteDue::Now(ending(event)));
            }
            ExecutorLiveness::Unknown => return WriteDue::Nothing,
            ExecutorLiveness::TimedOut => {
                let message = "its executor did not subscribe within a minute of its start";
                let event = exited(Some(1), is_stopped);
                return WriteDue::Now(InferredTransition::new(
                    event,
                    "ExecutorRegistrationTimeout",
                    message,
                ));
            }
            ExecutorLiveness::Terminated(end) => {
                let event = if self.is_launched || end.has_failed_to_start {
                    exited(Some(1), is_stopped)
                } else {
                    TaskEvent::Refused
                };
                return WriteDue::Now(InferredTransition::new(event, end.reason, &end.message));
            }
            ExecutorLiveness::Missing => {}
        }
        let message = "its executor has ended: there is no such executor on this agent";
        let at_ms = self.first_seen_ms + EXECUTOR_ARRIVAL_TIMEOUT_MS;
        let event = if self.is_launched {
            exited(Some(1), is_stopped)
        } else if now_ms < at_ms {
            return WriteDue::Later(at_ms);
        } else {
            TaskEvent::Refused
        };
        WriteDue::Now(InferredTransition::new(
            event,
            "ExecutorTerminated",
            message,
        ))
    }

    /// Returns the terminal transition for a task that is unknown to its executor and will not be
    /// sent to that executor.
    fn transition_if_unknown(&self, is_stopped: bool) -> Option<InferredTransition> {
        let killed = exited(None, true);
        if is_stopped && !self.is_launched {
            let message = "stopped on request before it was sent to its executor";
            return Some(InferredTransition::new(killed, KILL_REQUESTED, message));
        }
        Some(match self.loss? {
            LaunchLoss::NotDelivered => {
                let message =
                    "its executor never received it: the connection broke during the launch";
                let event = if is_stopped {
                    killed
                } else {
                    TaskEvent::Refused
                };
                InferredTransition::new(event, "AgentRestarted", message)
            }
            LaunchLoss::GroupKilled => {
                let message = "a task of its group was killed before the group was launched";
                InferredTransition::new(killed, KILL_REQUESTED, message)
            }
            LaunchLoss::ExecutorRestarted => {
                let message =
                    "its executor has ended, and the executor's next run does not know the task";
                let event = exited(Some(1), is_stopped);
                InferredTransition::new(event, "ExecutorTerminated", message)
            }
        })
    }

    /// Returns the event that restores an unreachable task to the state that its executor last
    /// reported.
    fn reconnect_event(&self) -> Option<TaskEvent> {
        if !self.object.is_unreachable() || !self.has_updates() {
            return None;
        }

        let last = self.object.status().report.as_ref()?;
        Some(if string_at(last, "/state") == Some("TASK_STARTING") {
            TaskEvent::AgentStarting
        } else {
            TaskEvent::AgentRunning
        })
    }
}
