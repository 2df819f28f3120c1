//! `ResourcePool`: a node of the fairness tree, what Mesos calls a role.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::condition::Condition;
use crate::duration::Span;
use crate::resources::ResourceList;

/// Annotation of a Namespace that confines it to some pools and those below them: their names, separated by commas.
pub const POOLS_ANNOTATION: &str = "stoa.dev/pools";

/// A node of the fairness tree. Dotted names nest: `eng.batch` is a child of `eng`.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "ResourcePool",
    plural = "resourcepools",
    singular = "resourcepool",
    shortname = "pool",
    shortname = "pools",
    category = "stoa",
    status = "ResourcePoolStatus",
    derive = "PartialEq",
    printcolumn(name = "Weight", type_ = "number", json_path = ".spec.weight"),
    printcolumn(name = "Policy", type_ = "string", json_path = ".spec.policy"),
    printcolumn(name = "Share", type_ = "string", json_path = ".status.dominantShare"),
    printcolumn(name = "Running", type_ = "integer", json_path = ".status.running"),
    printcolumn(name = "Waiting", type_ = "integer", json_path = ".status.waiting"),
    printcolumn(
        name = "Priority",
        type_ = "integer",
        json_path = ".spec.priority",
        priority = 1
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct ResourcePoolSpec {
    /// Share of the parent relative to its siblings. Default 1.
    #[serde(default = "one")]
    #[schemars(range(min = 0.001, max = 1_000_000.0))]
    pub weight: f64,
    /// Order among pools that are equally entitled; higher goes first. Default 0.
    #[serde(default)]
    pub priority: i32,
    /// Order in which the tasks of built-in frameworks leave the queue. Default Fifo.
    #[serde(default)]
    pub policy: QueuePolicy,
    /// How much waiting makes up for a place further back, so that nobody waits for ever. `Priority`: one level of
    /// priority. `ShortestJobFirst`: a task that has waited so long goes before all that come later, and until then
    /// each second of waiting counts as one second less to run. Absent: waiting counts for nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ageing: Option<Span>,
    /// With the policy LimitedPrice: a task that bids less is not placed in this pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.0))]
    pub reserve_price: Option<f64>,
    /// Which of the agents with room a task gets. Default Spread.
    #[serde(default)]
    pub placement: Strategy,
    /// Whose tasks may be stopped for one that waits. Default Never.
    #[serde(default)]
    pub preemption: Preemption,
    /// True: tasks of this pool, and of those below it, may be stopped and run again on other agents, so that a larger
    /// one of any pool fits. Disruption budgets are kept, and tasks that would not run again stay. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defragment: bool,
    /// The resources that the pool is guaranteed, and those that it and its children may never
    /// exceed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// The namespaces that may use this pool and those below it. Empty: those that the nearest pool above it names,
    /// or every namespace if none does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
}

fn one() -> f64 {
    1.0
}

/// How a queue of waiting tasks is ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Hash)]
pub enum QueuePolicy {
    /// Oldest first.
    #[default]
    Fifo,
    /// Highest `spec.priority` first, then oldest.
    Priority,
    /// Shortest `spec.expectedDuration` first. Tasks that do not say are last, the oldest first.
    ShortestJobFirst,
    /// Tasks bid for resources (`spec.bid`). The one that asks for least of what it needs most, for its bid, goes
    /// first, and gets the pool with most room among those that its framework may use.
    LimitedPrice,
}

/// Which of the agents with room a task gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Hash)]
pub enum Strategy {
    /// The one that is left least loaded.
    #[default]
    Spread,
    /// The one that is left most loaded, so that others stay free for large tasks.
    Pack,
}

/// Whose tasks may be stopped for one that waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Hash)]
pub enum Preemption {
    /// Nobody's.
    #[default]
    Never,
    /// Those of a lower `spec.priority` in this pool and in the pools below it.
    LowerPriority,
}

/// Guarantees and limits of a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Quota {
    /// Resources held back for the pool even while it does not use them.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub guarantees: ResourceList,
    /// Resources the pool and its children may not exceed together.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub limits: ResourceList,
    /// True: others may use what the pool is guaranteed and does not use. Their tasks are stopped when it asks for its
    /// own. Default false: it stays free.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lend: bool,
    /// True: the guarantee is accepted though all agents together do not have what is guaranteed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// What the allocator last computed for the pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResourcePoolStatus {
    /// Resources used or offered in the pool and its children.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub allocated: ResourceList,
    /// Largest fraction of any resource of the cluster held by the pool, e.g. `0.250`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dominant_share: Option<String>,
    /// Tasks placed and not ended.
    #[serde(default)]
    pub running: i64,
    /// Tasks waiting for resources.
    #[serde(default)]
    pub waiting: i64,
    /// `Guaranteed` is False while the pool wants what it is guaranteed and cannot have it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
