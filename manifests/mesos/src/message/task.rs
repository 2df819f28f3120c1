//! Tasks, executors and status updates.

use std::collections::BTreeMap;

use serde_json::Value;

use super::container::{CheckInfo, CommandInfo, ContainerInfo, HealthCheckInfo, NetworkRequest};
use super::field::{MesosId, messages};

messages! {
    struct TaskInfo {
        task_id: MesosId,
        agent_id: MesosId,
        resources: Value,
        limits: BTreeMap<String, MesosScalar>,
        executor: Option<Box<ExecutorInfo>>,
        command: Option<CommandInfo>,
        container: Option<Box<ContainerInfo>>,
        health_check: Option<Box<HealthCheckInfo>>,
        check: Option<Box<CheckInfo>>,
        kill_policy: KillPolicyInfo,
        max_completion_time: Option<DurationInfo>,
        labels: MesosLabels,
    }

    struct ExecutorInfo {
        type_: String,
        executor_id: MesosId,
        framework_id: Option<MesosId>,
        name: Option<String>,
        data: Option<String>,
        resources: Value,
        command: Option<CommandInfo>,
        container: Option<Box<ContainerInfo>>,
        shutdown_grace_period: Option<DurationInfo>,
        labels: MesosLabels,
    }

    /// `TaskStatus`.
    struct MesosTaskStatus {
        task_id: Option<MesosId>,
        agent_id: Option<MesosId>,
        executor_id: Option<MesosId>,
        state: String,
        source: String,
        reason: Option<String>,
        message: Option<String>,
        timestamp: Option<f64>,
        unreachable_time: Option<Value>,
        uuid: Option<String>,
        data: Option<String>,
        healthy: Option<bool>,
        labels: Option<MesosLabels>,
        check_status: Option<Value>,
        container_status: Option<MesosContainerStatus>,
    }

    struct MesosContainerStatus { container_id: Value, network_infos: Vec<NetworkRequest> }

    struct KillPolicyInfo { grace_period: Option<DurationInfo> }

    struct DurationInfo { nanoseconds: i64 }

    struct MesosScalar { value: f64 }

    struct MesosLabels { labels: Vec<MesosLabel> }

    struct MesosLabel { key: String, value: String }
}

impl ExecutorInfo {
    /// Returns true for the default executor of task groups.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.type_ == "DEFAULT"
    }
}
