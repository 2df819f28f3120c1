//! The task lifecycle: states, events and the table of legal transitions.

mod changes;
mod dropped;
mod end;
mod evicted;
mod lost;
#[doc(hidden)]
pub mod migrations;
mod process;
mod progress;
mod retry;
mod transitions;

#[doc(hidden)]
pub use changes::{CHANGES, Effect, SpecChangeRule, restarting_fields};
#[doc(hidden)]
pub use dropped::{AWAITS_OTHER_AGENT, HOST_FAILED, POD_DROPPED, avoided_agents, is_start_failure};
#[doc(hidden)]
pub use end::{
    AGENT_REBOOTED, AGENT_STOPPED, KILL_REQUESTED, OOM_KILLED, REQUEUED, SPEC_CHANGED, is_success,
    terminal_conditions,
};
#[doc(hidden)]
pub use evicted::is_evicted;
#[doc(hidden)]
pub use lost::{AGENT_LOST, MOST_AGENTS_SILENT, UnreachableTimeout, retry_count_start};
#[doc(hidden)]
pub use process::{is_outdated, outdated_process, process_at_bind};
#[doc(hidden)]
pub use progress::{
    RECONCILING, RESTARTING, STALLED, is_waiting, progress_condition, task_progress,
};
#[doc(hidden)]
pub use retry::{ended_ms, not_before, overlong_backoff, should_retry};
#[doc(hidden)]
pub use transitions::{TaskEvent, next_state};

pub use crate::task_state::TaskState;
