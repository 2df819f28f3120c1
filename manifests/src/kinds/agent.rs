//! `Agent`: one machine.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kubernetes;
use crate::condition::Condition;
use crate::duration::Span;
use crate::resources::ResourceList;

/// Condition of an agent whose disk is nearly full: while it is True, the agent gets no new tasks.
pub const DISK_PRESSURE: &str = "DiskPressure";

/// Condition of an agent that is being emptied: False while tasks are left, with what keeps them.
pub const DRAINED: &str = "Drained";

/// Condition of a silent agent whose tasks should run elsewhere by now: it is False while something holds
/// them back, and absent otherwise.
pub const TASKS_REPLACED: &str = "TasksReplaced";

/// One machine. Created by the agent process when it registers.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Agent",
    plural = "agents",
    singular = "agent",
    shortname = "ag",
    category = "stoa",
    status = "AgentStatus",
    derive = "PartialEq",
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(
        name = "CPUs",
        type_ = "string",
        json_path = ".status.allocatable.cpus"
    ),
    printcolumn(name = "Mem", type_ = "string", json_path = ".status.allocatable.mem"),
    printcolumn(
        name = "Cordoned",
        type_ = "boolean",
        json_path = ".spec.unschedulable",
        priority = 1
    ),
    printcolumn(
        name = "Address",
        type_ = "string",
        json_path = ".status.address",
        priority = 1
    ),
    printcolumn(
        name = "Version",
        type_ = "string",
        json_path = ".status.version",
        priority = 1
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct AgentSpec {
    /// True: no new tasks are placed here (cordon).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unschedulable: bool,
    /// Attributes as the agent was started with, e.g. `rack: r1`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// Keep tasks away that do not tolerate them, as of a Node: `NoSchedule`, `PreferNoSchedule`, or `NoExecute`,
    /// which also stops those that run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Taint>")]
    pub taints: Vec<Taint>,
    /// The agent is being emptied. `stoa drain` writes it, and `stoa uncordon` takes it away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// When the machine will be away. Tasks that are expected to last longer are not placed here before, and the agent
    /// is drained when the time comes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub maintenance: Vec<Maintenance>,
    /// Held for pools from the start of the agent on (`stoa agent --reserve`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<Reserved>,
}

/// How an agent is emptied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Drain {
    /// When it began. The controllers write it, and cordon the agent with it. An agent that is uncordoned after that is
    /// drained no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// After this, disruption budgets count no more. Absent: they always do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Span>,
    /// A sentence for people and for the tasks' events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What follows the maintenance for which the controllers drain the agent. Absent where a person drains it: that lasts
    /// until `stoa uncordon`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub afterwards: Option<Afterwards>,
}

/// What becomes of an agent after its maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Afterwards {
    /// It takes tasks again.
    Uncordon,
    /// It stays cordoned, as it was before.
    StayCordoned,
}

/// A time at which a machine is away.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Maintenance {
    /// When it begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Time>,
    /// When it is over. Absent: until the window is taken away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Time>,
}

impl Maintenance {
    /// The window that begins first among those that are not over.
    #[must_use]
    pub fn next(windows: &[Self], now_ms: u64) -> Option<&Self> {
        let is_ahead = |until: &Time| i128::from(until.0.as_millisecond()) > i128::from(now_ms);
        let left = windows.iter();
        let left = left.filter(|window| window.until.as_ref().is_none_or(is_ahead));
        left.min_by_key(|window| window.from.as_ref().map(|from| from.0))
    }
}

/// Resources of one agent held for a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reserved {
    /// The pool (and those below it) that may use them.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// How much.
    pub resources: ResourceList,
}

/// Whether the servers hear from the machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AgentPhase {
    /// Registered; the servers wait for its first heartbeat.
    #[default]
    Registering,
    /// The servers have heard from it lately.
    Ready,
    /// Silent for longer than the agent timeout.
    Unreachable,
}

/// What the cluster knows of a machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AgentStatus {
    /// Whether the servers hear from the machine.
    #[serde(default)]
    pub phase: AgentPhase,
    /// Everything the machine has.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub capacity: ResourceList,
    /// What tasks may use.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub allocatable: ResourceList,
    /// `host:port` of the agent's own HTTPS endpoint (logs).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Version of the agent program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// New with each start of the agent process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// The cluster (its id) to which the agent has told all its runs. After a restore this is another one
    /// until the agent has spoken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Limits this machine cannot enforce, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// What the agent can do for tasks: `Images`, `Mounts`, `Users`, `Seccomp`, `UserNamespaces`, `NamespaceUser`. A
    /// task is placed only where it has what it needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abilities: Option<Vec<String>>,
    /// When the machine entered this phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// `Ready` for `kubectl wait`, and `DiskPressure`: True while no new tasks are placed here,
    /// because the disk is nearly full. `TasksReplaced` is False while something keeps tasks on a
    /// silent agent that should run elsewhere by now. `Drained` says how far a drain is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
