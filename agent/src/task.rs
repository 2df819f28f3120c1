//! The agent's pure core: which runs exist, what each does next, and which statuses go to the
//! servers. These are functions of events and `now`; `edge` performs the effects.

mod confine;
pub mod container_spec;
mod containers_report;
mod exit;
mod id;
pub mod isolate;
mod limits;
mod mesos;
mod observed;
mod process_set;
pub mod program;
mod recover;
mod requests;
mod run;
mod run_entry;
mod spec;
mod start_blocker;
mod status;
mod stop;
mod task_manager;

#[cfg(test)]
mod tests;

pub use confine::{
    HostFeatures, IsolationStep, ProcessIdentity, RlimitResource, UnsharedNamespace, rootfs,
    seccomp,
};
pub use containers_report::{ContainersReport, Readiness};
pub use exit::{ExitCause, RunExit, TerminalStatus};
pub use id::RunId;
pub use limits::{
    CgroupController, CgroupLimits, CgroupSetting, CgroupVersion, OomScope, oom_scope, settings,
};
pub use mesos::MesosEnvironment;
pub use observed::ObservedTask;
pub use process_set::{ProcessAction, ProcessSet};
pub use recover::{DowntimeCause, RunDiskState, lost, recover, reinterpret_exit};
pub use requests::RunRequests;
pub use run::{RunAction, RunEvent, RunState, Started};
pub use run_entry::{ReportResponse, StatusReport};
pub use spec::{FetchSpec, LogRotation, NamespaceUser, RunSpec};
pub use start_blocker::StartBlocker;
pub use status::RunNote;
pub use stop::{Kill, KillStage, StopReason};
pub use task_manager::{Effect, Event, LAUNCHES_MAX, RunFailure, TaskManager, TaskManagerSettings};
