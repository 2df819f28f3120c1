//! The agent's pure core: which runs exist, what each run does next, and which statuses go to the
//! servers. Every decision depends only on events and the current time. The `edge` module performs
//! the effects.

mod confine;
pub mod container_spec;
mod containers_report;
mod disk_state;
mod exit;
mod id;
pub mod isolate;
mod limits;
mod mesos;
mod observed;
mod process_set;
pub(crate) mod program;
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

pub use confine::{HostFeatures, IsolationStep};
pub(crate) use confine::{
    ProcessIdentity, RlimitResource, UnsharedNamespace, capability, rootfs, seccomp,
};
pub use containers_report::{ContainersReport, Readiness};
pub(crate) use disk_state::{DowntimeCause, RunDiskState, reinterpret_exit};
pub use disk_state::{Started, lost_exit};
pub use exit::{ExitCause, RunExit};
pub use id::RunId;
pub use limits::settings;
pub(crate) use limits::{
    CONTAINER_CGROUP_PREFIX, CgroupController, CgroupLimits, CgroupSetting, CgroupVersion,
    DeviceRule, EbpfInstruction, OomScope, device_filter, oom_scope,
};
pub use mesos::MesosEnvironment;
pub use observed::ObservedTask;
pub(crate) use process_set::{ProcessAction, ProcessSet};
pub use recover::recover;
pub(crate) use requests::RunRequests;
pub use run::{RunEvent, RunState};
pub use run_entry::{ReportResponse, StatusReport};
pub(crate) use spec::{FetchSpec, HostAccount, NamespaceUser, parent_volumes};
pub use spec::{LogRotation, RunSpec};
pub(crate) use start_blocker::StartBlocker;
pub use status::RunNote;
pub(crate) use stop::DEFAULT_GRACE_MS;
pub use stop::{Kill, StopReason};
pub use task_manager::{Effect, Event, TaskManager, TaskManagerSettings};
pub(crate) use task_manager::{LAUNCHES_MAX, RunFailure};
