//! The agent's pure core: which runs exist, what each run does next, and which statuses go to the
//! servers. Every decision depends only on events and the current time. The `edge` module performs
//! the effects.

mod containers_report;
mod mesos;
mod observed;
mod pilot;
mod recover;
mod run;
mod run_entry;
mod status;
mod task_manager;

#[cfg(test)]
mod tests;

pub use containers_report::{ContainersReport, Readiness};
pub use mesos::MesosEnvironment;
pub use observed::ObservedTask;
pub use recover::recover;
pub use run::{RunEvent, RunState};
pub use run_entry::{ReportResponse, StatusReport};
pub use status::RunNote;
pub use stoa_runtime::{ExitCause, LogRotation, RunExit, RunId, Started, container_spec};
pub use task_manager::{Effect, Event, TaskManager, TaskManagerSettings};
pub(crate) use task_manager::{LAUNCHES_MAX, RunFailure};
