//! `Framework`: a scheduler of tasks, for one pool.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::constraint::Constraint;
use super::mesos::Connection;
use super::pool::QueuePolicy;
use crate::condition::Condition;
use crate::duration::Span;
use crate::resources::ResourceList;

/// A scheduler of tasks, built in or external, for one pool.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Framework",
    plural = "frameworks",
    singular = "framework",
    shortname = "fw",
    category = "stoa",
    namespaced,
    status = "FrameworkStatus",
    derive = "PartialEq",
    selectable = ".spec.pool",
    validation = kube::core::Rule::new("self.spec.pool == oldSelf.spec.pool")
        .message("pool is immutable; create another framework instead"),
    printcolumn(name = "Pool", type_ = "string", json_path = ".spec.pool"),
    printcolumn(name = "Scheduler", type_ = "string", json_path = ".spec.scheduler"),
    printcolumn(name = "Running", type_ = "integer", json_path = ".status.running"),
    printcolumn(name = "Waiting", type_ = "integer", json_path = ".status.waiting"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct FrameworkSpec {
    /// The ResourcePool that is charged for the tasks.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// Further pools that it works for. An external framework gets offers for each, and a task is charged to the
    /// pool of the offer that launched it. A task of a built-in one is charged to the pool with most room for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
    /// Who decides what runs where. Default Builtin.
    #[serde(default)]
    pub scheduler: Scheduler,
    /// For a framework that speaks Mesos's API: how long its tasks outlive a scheduler that went away. Others'
    /// tasks always do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_timeout: Option<Span>,
    /// For a built-in framework: the order of its tasks, in place of its pool's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<QueuePolicy>,
    /// For an external framework: how long an offer stands before it expires. Default 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offer_timeout: Option<Span>,
    /// For an external framework: which offers it wants. Absent: whatever is free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<Demand>,
    /// For a framework that speaks Mesos's API: how it described itself (`FrameworkInfo`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub mesos: Option<Value>,
}

/// Who decides what runs where.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Scheduler {
    /// Stoa's own scheduler places the framework's tasks.
    #[default]
    Builtin,
    /// A program watches the framework's Offers and accepts or declines them.
    External,
}

/// What an external framework asks for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Demand {
    /// No offers are made while true (Mesos: SUPPRESS).
    #[serde(default)]
    pub suppressed: bool,
    /// Pools for which no offers are made, of a framework that has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suppressed_pools: Vec<String>,
    /// A higher number asks for offers anew, whatever was declined before (Mesos: REVIVE).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revived: i64,
    /// An offer smaller than this is not worth making.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub minimum: ResourceList,
    /// Total outstanding offers are not grown beyond this.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub total: ResourceList,
    /// The framework shares its offers with the others of its namespace and pool that say so, and may accept theirs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// Which agents it wants offers of, by pool (Mesos: offer constraints). A pool that is not named here
    /// wants any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<OfferConstraints>,
}

/// The agents of which a framework wants offers for one of its pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OfferConstraints {
    /// The pool.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// An agent will do if it meets all constraints of one group.
    #[schemars(length(min = 1))]
    pub groups: Vec<Vec<Constraint>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands a reference")]
const fn is_zero(n: &i64) -> bool {
    *n == 0
}

/// What the cluster knows of the framework.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FrameworkStatus {
    /// Tasks placed and not ended.
    #[serde(default)]
    pub running: i64,
    /// Tasks waiting for resources.
    #[serde(default)]
    pub waiting: i64,
    /// Since when the one waits that has waited longest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<Time>,
    /// What its placed tasks hold together, offers left out.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub used: ResourceList,
    /// For a framework that speaks Mesos's API: its stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<Connection>,
    /// When the framework ended for good: it was torn down, or stayed away for longer than
    /// `failoverTimeout`. Its tasks are stopped, and it cannot subscribe again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<MicroTime>,
    /// `Ready` is False while the pool does not exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
