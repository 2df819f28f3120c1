//! A run's resource requests and priority.

use manifests::kinds::Task;
use manifests::resources::{CPUS, DISK, GPUS, MEM, Resources};
use serde::{Deserialize, Serialize};

/// A run's resource requests and priority, which the agent uses under resource pressure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunRequests {
    /// `spec.priority` of the task at the start of the run.
    pub priority: i32,
    /// Millicores.
    pub cpu: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Disk space in bytes.
    pub disk: u64,
    /// Whole GPUs.
    #[serde(default)]
    pub gpus: u64,
    /// Whether the run is a Mesos executor. It hosts other tasks, so it is never frozen or evicted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_executor: bool,
}

impl RunRequests {
    /// Builds the requests of a run. `request` holds the exact amounts of the resources that the
    /// task requests.
    pub(crate) fn new(task: &Task, request: &Resources) -> Self {
        let mesos = task.spec.mesos.as_ref();
        Self {
            priority: task.spec.priority,
            cpu: u64::try_from(request.get(CPUS).get()).unwrap_or(0),
            memory: request.get(MEM).floor(),
            disk: request.get(DISK).floor(),
            gpus: request.get(GPUS).floor(),
            is_executor: mesos.is_some_and(|mesos| mesos.executor.is_some()),
        }
    }
}
