//! The task state machine: events and the transition for each state.
//!
//! `table.txt` next to this file lists every state and event, and a test checks it against the
//! code.

use super::TaskState;

/// An event in a task's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskEvent {
    /// The task was bound to an agent, by the scheduler or by accepting an offer.
    Bind,
    /// The binding was undone before the agent reported on the task.
    Unbind,
    /// The agent reports that it is preparing the task.
    AgentStarting,
    /// The agent reports that the command is running.
    AgentRunning,
    /// A stop was requested.
    KillRequested,
    /// The agent reports that the command exited.
    Exited {
        /// Exit code, unless a signal ended it.
        code: Option<i32>,
        /// The signal that ended it.
        signal: Option<i32>,
        /// True if the agent was stopping it on request.
        on_request: bool,
    },
    /// The agent could not start the command. Another agent or a retry might succeed.
    LaunchFailed,
    /// The agent rejected the task, so it never started.
    Refused,
    /// The agent is reachable but does not know the task.
    Forgotten,
    /// The agent became unreachable.
    AgentLost,
    /// The agent has been unreachable for longer than the task's timeout, so the run is replaced.
    GivenUp,
    /// The agent is reachable again. Its report on the task follows.
    AgentBack,
    /// The agent is known to be gone: its host came back without it.
    AgentGone,
    /// An operator marked the agent as permanently gone.
    OperatorGone,
    /// The task cannot run on any agent as specified.
    Invalid,
    /// A new run is due.
    Retry,
}

/// An event that is not allowed in the current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the event {event:?} is not allowed for a task that is {state}")]
pub struct IllegalTaskTransition {
    /// The current state, which is unchanged.
    pub state: TaskState,
    /// The rejected event.
    pub event: TaskEvent,
}

/// Returns the state after an event.
///
/// Only [`TaskEvent::Retry`] leaves a terminal state. Anything may have happened while an agent was
/// unreachable, so every report from the agent is accepted in that state.
///
/// # Errors
/// The event is not allowed in this state.
pub fn next_state(state: TaskState, event: &TaskEvent) -> Result<TaskState, IllegalTaskTransition> {
    let to = if state.is_terminal() {
        from_terminal(event)
    } else {
        from_non_terminal(state, event)
    };
    to.ok_or(IllegalTaskTransition {
        state,
        event: *event,
    })
}

/// Finished, Failed, Killed, Error, Lost, Dropped, Gone, GoneByOperator → Pending, by Retry.
fn from_terminal(event: &TaskEvent) -> Option<TaskState> {
    (*event == TaskEvent::Retry).then_some(TaskState::Pending)
}

fn from_non_terminal(state: TaskState, event: &TaskEvent) -> Option<TaskState> {
    use TaskEvent as E;
    use TaskState as S;
    // The agent's earlier reports may have been missed.
    let is_out_of_contact = matches!(state, S::Unreachable | S::Unknown);
    let placed = state.is_active() || is_out_of_contact;
    match *event {
        // Pending → Staging
        E::Bind => (state == S::Pending).then_some(S::Staging),
        // Staging → Pending
        E::Unbind => (state == S::Staging).then_some(S::Pending),
        // Staging, Starting → Starting; a task that is being stopped stays Killing
        E::AgentStarting if state == S::Killing => Some(S::Killing),
        E::AgentStarting => (placed && state != S::Running).then_some(S::Starting),
        // Staging, Starting, Running → Running; a task that is being stopped stays Killing
        E::AgentRunning if state == S::Killing => Some(S::Killing),
        E::AgentRunning => placed.then_some(S::Running),
        // Pending → Killed; Staging, Starting, Running, Killing → Killing
        E::KillRequested if state == S::Pending => Some(S::Killed),
        // The request is kept in `spec.killed` until the agent returns.
        E::KillRequested if is_out_of_contact => Some(state),
        E::KillRequested => placed.then_some(S::Killing),
        // Staging, Starting, Running, Killing → Finished, Failed, Killed
        // A task can be Killing although its command had exited before the signal.
        E::Exited {
            code, on_request, ..
        } => placed.then(|| state_after_exit(code, on_request)),
        // Staging, Starting → Failed; Killing → Killed
        E::LaunchFailed if state == S::Killing => Some(S::Killed),
        E::LaunchFailed => (placed && state != S::Running).then_some(S::Failed),
        // Staging, Starting → Dropped; Killing → Killed
        E::Refused if state == S::Killing => Some(S::Killed),
        E::Refused => (placed && state != S::Running).then_some(S::Dropped),
        // Staging → Dropped, because an agent records a task before starting it; later states →
        // Lost
        E::Forgotten if state == S::Staging => Some(S::Dropped),
        E::Forgotten => placed.then_some(S::Lost),
        // Staging, Starting, Running, Killing → Unreachable
        E::AgentLost => placed.then_some(S::Unreachable),
        // Unreachable → Lost
        E::GivenUp => (state == S::Unreachable).then_some(S::Lost),
        // No transition: the agent's own reports decide.
        E::AgentBack => placed.then_some(state),
        // Staging, Starting, Running, Killing → Gone
        E::AgentGone => placed.then_some(S::Gone),
        // Staging, Starting, Running, Killing → GoneByOperator
        E::OperatorGone => placed.then_some(S::GoneByOperator),
        // Pending, Staging, Starting → Error
        E::Invalid => (!matches!(state, S::Running | S::Killing)).then_some(S::Error),
        E::Retry => None,
    }
}

const fn state_after_exit(code: Option<i32>, on_request: bool) -> TaskState {
    match (code, on_request) {
        (_, true) => TaskState::Killed,
        (Some(0), false) => TaskState::Finished,
        (Some(_) | None, false) => TaskState::Failed,
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;

    fn exited(code: Option<i32>, on_request: bool) -> TaskEvent {
        TaskEvent::Exited {
            code,
            signal: None,
            on_request,
        }
    }

    fn events() -> Vec<(&'static str, TaskEvent)> {
        vec![
            ("Bind", TaskEvent::Bind),
            ("Unbind", TaskEvent::Unbind),
            ("AgentStarting", TaskEvent::AgentStarting),
            ("AgentRunning", TaskEvent::AgentRunning),
            ("KillRequested", TaskEvent::KillRequested),
            ("Exited(0)", exited(Some(0), false)),
            ("Exited(1)", exited(Some(1), false)),
            ("Exited(kill)", exited(None, true)),
            ("LaunchFailed", TaskEvent::LaunchFailed),
            ("Refused", TaskEvent::Refused),
            ("Forgotten", TaskEvent::Forgotten),
            ("AgentLost", TaskEvent::AgentLost),
            ("GivenUp", TaskEvent::GivenUp),
            ("AgentBack", TaskEvent::AgentBack),
            ("AgentGone", TaskEvent::AgentGone),
            ("OperatorGone", TaskEvent::OperatorGone),
            ("Invalid", TaskEvent::Invalid),
            ("Retry", TaskEvent::Retry),
        ]
    }

    /// Renders one block per event, with one line per state in which it is allowed.
    fn table() -> String {
        let mut table = String::new();
        for (name, event) in events() {
            writeln!(table, "{name}").unwrap();
            for state in TaskState::ALL {
                if let Ok(to) = next_state(state, &event) {
                    writeln!(table, "  {state:<14} -> {to}").unwrap();
                }
            }
        }
        table
    }

    #[test]
    fn transitions_match_the_checked_in_table() {
        let written: Vec<&str> = include_str!("table.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
            .collect();
        let real = table();
        let real: Vec<&str> = real.lines().collect();
        assert_eq!(real, written, "\n{}", real.join("\n"));
    }

    #[test]
    fn only_retry_leaves_a_terminal_state() {
        for (name, event) in events() {
            for state in TaskState::ALL
                .into_iter()
                .filter(|state| state.is_terminal())
            {
                let expected = (name == "Retry").then_some(TaskState::Pending);
                assert_eq!(next_state(state, &event).ok(), expected, "{state} {name}");
            }
        }
    }

    #[test]
    fn a_state_is_spelled_the_same_everywhere() {
        for state in TaskState::ALL {
            assert_eq!(serde_json::to_value(state).unwrap(), state.to_string());
            assert!(!(state.is_active() && state.is_terminal()));
        }
    }
}
