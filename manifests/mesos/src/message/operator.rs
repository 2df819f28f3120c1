//! Calls and responses of the operator API.

use std::collections::BTreeMap;

use serde_json::Value;

use super::field::{MesosId, messages};
use super::framework::MesosCapability;
use super::task::{MesosLabels, MesosScalar};

messages! {
    struct MasterInfo {
        id: String,
        pid: String,
        hostname: String,
        port: u32,
        address: MesosAddress,
        domain: Value,
        capabilities: Vec<MesosCapability>,
    }

    struct MesosAddress { ip: String, port: u32 }

    /// `Task`.
    struct OperatorTask {
        name: Option<String>,
        task_id: MesosId,
        framework_id: MesosId,
        agent_id: MesosId,
        executor_id: Option<MesosId>,
        state: String,
        resources: Value,
        limits: BTreeMap<String, MesosScalar>,
        statuses: Vec<Value>,
        labels: MesosLabels,
        user: Value,
        discovery: Value,
        container: Value,
        health_check: Value,
    }

    struct UpdateQuotaCall { quota_configs: Vec<QuotaConfig>, force: bool }

    struct QuotaConfig { role: String, guarantees: Value, limits: Value }

    struct SetQuotaRequest { role: String, guarantee: Value, force: bool }

    struct WeightInfo { role: String, weight: f64 }

    struct MesosSchedule { windows: Vec<MesosWindow> }

    struct MesosWindow { machine_ids: Value, unavailability: Value }
}
