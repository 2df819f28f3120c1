//! A run's resource requests and priority.

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::gpu::GpuDemand;
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, Resources};
use stoa_manifests::sizes::limits_of;
use stoa_manifests::workload::INDEX_FAILURES_KEY;

/// A run's resource requests and priority, which the agent uses under resource pressure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunRequests {
    /// `spec.priority` of the task at the start of the run.
    pub priority: i32,
    /// The pool that is charged. Priorities are compared only within a pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Whether the run is a critical Pod, which is evicted last.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_critical: bool,
    /// Millicores.
    pub cpu: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Disk space in bytes.
    pub disk: u64,
    /// The bytes of files above which the run is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_limit: Option<u64>,
    /// Whole GPUs.
    #[serde(default)]
    pub gpus: u64,
    /// Which GPUs will do, unless any will.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_demand: Option<GpuDemand>,
    /// Whether the run is a Mesos executor. It hosts other tasks, so it is never frozen or evicted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_executor: bool,
}

impl RunRequests {
    /// Builds the requests of a run from the task's exact requests and limits.
    pub(crate) fn new(task: &Task, request: &Resources, limits: &Resources) -> Self {
        let spec = &task.spec;
        let is_executor = spec
            .mesos
            .as_ref()
            .is_some_and(|mesos| mesos.executor.is_some());
        // As in Kubernetes, a Pod's limit is the sum of its containers', and a request is no limit.
        let containers = spec.init_containers.iter().chain(&spec.containers);
        let of_containers = containers.map(|one| limits_of(one).get(DISK).floor());
        let disk_limits = [
            limits.get(DISK).floor(),
            of_containers.fold(0, u64::saturating_add),
            if spec.pod.is_some() {
                0
            } else {
                request.get(DISK).floor()
            },
        ];
        Self {
            priority: spec.priority,
            pool: spec.pool.clone(),
            is_critical: spec.pod.as_ref().is_some_and(|pod| pod.critical),
            cpu: u64::try_from(request.get(CPUS).get()).unwrap_or(0),
            memory: request.get(MEM).floor(),
            disk: request.get(DISK).floor(),
            disk_limit: disk_limits
                .into_iter()
                .find(|bytes| *bytes > 0 && !is_executor),
            gpus: request.get(GPUS).floor(),
            gpu_demand: gpu_demand(task, request).filter(GpuDemand::is_selective),
            is_executor,
        }
    }
}

/// A pilot holds no index when it is placed, so an annotation says whether it is for a retry.
fn gpu_demand(task: &Task, request: &Resources) -> Option<GpuDemand> {
    let mut demand = GpuDemand::of(task, request)?;
    let annotations = task.metadata.annotations.as_ref();
    demand.is_retry |= task.spec.pilot.is_some()
        && annotations.is_some_and(|all| all.contains_key(INDEX_FAILURES_KEY));
    Some(demand)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_task_is_limited_to_its_disk_request() {
        let limited = json!({"name": "a", "resources": {"limits": {"ephemeral-storage": "5"}}});
        let pod = json!({"uid": "u"});
        for (spec, wanted) in [
            (json!({}), None),
            (json!({"resources": {"disk": 3}}), Some(3)),
            (
                json!({"resources": {"disk": 3}, "limits": {"disk": 4}}),
                Some(4),
            ),
            (json!({"resources": {"disk": 3}, "pod": pod}), None),
            (
                json!({"containers": [limited, limited], "pod": pod}),
                Some(10),
            ),
        ] {
            let mut task = json!({"metadata": {}, "spec": spec});
            task["spec"]["framework"] = json!("f");
            let task: Task = serde_json::from_value(task).unwrap();
            let [request, limits] =
                [&task.spec.resources, &task.spec.limits].map(|it| it.exact().unwrap());
            assert_eq!(
                RunRequests::new(&task, &request, &limits).disk_limit,
                wanted,
                "{spec}"
            );
        }
    }
}
