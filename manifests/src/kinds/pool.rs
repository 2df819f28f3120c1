//! `ResourcePool`: a node in the fair-share hierarchy, equivalent to a Mesos role.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Toleration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::demand::TaskDemand;
use super::kubernetes;
use super::run_time::RunTime;
use crate::condition::Condition;
use crate::duration::Span;
use crate::resources::ResourceList;

/// The Namespace annotation that restricts a namespace to a comma-separated list of pools and their
/// descendants.
pub const POOLS_ANNOTATION: &str = "stoa.dev/pools";

/// The pool of Pods that name none, of `stoa run`, and of the Mesos role `*`.
pub const DEFAULT_POOL: &str = "default";

/// A node in the fair-share hierarchy. Dots in the name denote nesting: `eng.batch` is a child of
/// `eng`.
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
    /// The pool's share of its parent, relative to its siblings. Default 1.
    #[serde(default = "one")]
    #[schemars(range(min = 0.001, max = 1_000_000.0))]
    pub weight: f64,
    /// If set, the weight follows the pool's past usage within these bounds. It falls if the pool has
    /// used more than its part beside its busy siblings, and rises if it has used less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight_range: Option<WeightRange>,
    /// Breaks ties between pools with equal entitlement; higher goes first. Default 0.
    #[serde(default)]
    pub priority: i32,
    /// The queue order for tasks of built-in frameworks. Default Fifo, and Priority in the pool
    /// `default`.
    #[serde(default)]
    pub policy: QueuePolicy,
    /// Moves waiting tasks up the queue so that none starves. With `Priority`, a task gains one
    /// priority level per this interval. With `ShortestJobFirst`, a task that has waited this long
    /// goes before all later ones; until then, each second of waiting is subtracted from its
    /// expected duration. If unset, waiting does not change the order. Capacity is held for the
    /// first task in the queue once it has waited this long, or ten minutes if that is shorter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ageing: Option<Span>,
    /// With the LimitedPrice policy: the minimum bid. Tasks that bid less are not placed in this
    /// pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.0))]
    pub reserve_price: Option<f64>,
    /// With the LimitedPrice policy: what each namespace may spend in this pool. The pool's frameworks
    /// then compete by their bids, and a running task costs its bid each hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<BidBudget>,
    /// Time limits for each run of a task in this pool and its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_time: Option<RunTime>,
    /// The maximum number of tasks that run at a time in this pool and its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_running: Option<u32>,
    /// How a task's agent is chosen among those with enough free capacity. Default Spread.
    #[serde(default)]
    pub placement: Strategy,
    /// Which tasks may be preempted for a waiting task. Default Never, and LowerPriority in the
    /// pool `default`.
    #[serde(default)]
    pub preemption: Preemption,
    /// If true, a waiting task of this pool or a descendant may preempt tasks of other pools, as
    /// long as those keep at least as large a weighted share. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fair_share_preemption: bool,
    /// How fast the pool's past usage is forgotten. Of two pools whose shares differ by less than
    /// one task, the one that has used less goes first. `0s` forgets at once. Default 24h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage_half_life: Option<Span>,
    /// If true, tasks of this pool and its descendants may be restarted on other agents so that a
    /// larger task of any pool fits. Disruption budgets are respected, and tasks that would not
    /// restart are not moved. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defragment: bool,
    /// If true, a Job of this pool or its descendants replaces a Pod that was preempted, evicted or lost
    /// with its host, and counts no failure. A matching rule of its `podFailurePolicy` goes first.
    /// Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_disruptions: bool,
    /// If true, all tasks and offers of this pool may get revocable CPUs when no others fit.
    /// Descendants do not inherit this. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revocable: bool,
    /// The pool's guaranteed resources, and the limits for it and its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// Agent taints that all tasks and offers of this pool tolerate. Descendants do not inherit them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Toleration>")]
    pub tolerations: Vec<Toleration>,
    /// The tasks that each external framework of this pool wants to run, unless the framework sets
    /// `demand.tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub framework_demand: Option<TaskDemand>,
    /// The namespaces that may use this pool and its descendants. If empty, the list is inherited
    /// from the nearest ancestor that has one; if none does, every namespace may.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
}

impl ResourcePool {
    /// Returns the weight that applies now. With a `weightRange`, it follows the pool's past usage,
    /// and the status has the current value.
    #[must_use]
    pub fn current_weight(&self) -> f64 {
        let adjusted = self.status.as_ref().and_then(|status| status.weight);
        let adjusted = self.spec.weight_range.and(adjusted);
        adjusted.unwrap_or(self.spec.weight)
    }
}

impl ResourcePoolSpec {
    /// Returns the spec of a pool that sets no field. The pool `default` honours priorities, because
    /// the users of Kubernetes expect a PriorityClass to work without further settings.
    #[must_use]
    pub fn defaults_for(name: &str) -> Self {
        let (policy, preemption) = match name {
            DEFAULT_POOL => (QueuePolicy::Priority, Preemption::LowerPriority),
            _ => Default::default(),
        };
        Self {
            weight: one(),
            policy,
            preemption,
            ..Self::default()
        }
    }
}

fn one() -> f64 {
    1.0
}

/// The bounds of a weight that follows past usage.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WeightRange {
    /// The lowest weight.
    #[schemars(range(min = 0.001, max = 1_000_000.0))]
    pub min: f64,
    /// The highest weight.
    #[schemars(range(min = 0.001, max = 1_000_000.0))]
    pub max: f64,
}

/// What a namespace may spend on bids.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BidBudget {
    /// The amount for each period. Once it is spent, the namespace's tasks compete at the reserve price.
    /// What is spent beyond it counts in the next period.
    #[schemars(range(min = 0.0))]
    pub amount: f64,
    /// The length of a period. Periods count from 1970, so those of `24h` start at midnight UTC.
    pub period: Span,
}

/// How a queue of waiting tasks is ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Hash)]
pub enum QueuePolicy {
    /// Oldest first.
    #[default]
    Fifo,
    /// Highest `spec.priority` first, then oldest.
    Priority,
    /// Shortest `spec.expectedDuration` first. Tasks without one come last, oldest first.
    ShortestJobFirst,
    /// Tasks bid for resources (`spec.bid`). The task with the smallest dominant resource request
    /// relative to its bid goes first. It is charged to whichever of its framework's pools has the
    /// most free capacity.
    LimitedPrice,
}

/// How a task's agent is chosen among those with enough free capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Hash)]
pub enum Strategy {
    /// Choose the agent that is least loaded after the placement.
    #[default]
    Spread,
    /// Choose the agent that is most loaded after the placement, so that others stay free for large
    /// tasks.
    Pack,
}

/// Which tasks may be preempted for a waiting task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Hash)]
pub enum Preemption {
    /// No task is preempted because of its priority.
    #[default]
    Never,
    /// Tasks with a lower `spec.priority` in this pool and its descendants.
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
    /// If true, other pools may borrow the unused part of the guarantee. Their tasks are preempted
    /// when this pool needs it. Default false: the unused part stays free.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lend: bool,
    /// If true, the guarantee is accepted even if the total of all guarantees exceeds the cluster's
    /// capacity.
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
    /// The part of `allocated` that is in outstanding offers.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub offered: ResourceList,
    /// The pool's dominant share (DRF): the largest fraction of any cluster resource that it holds,
    /// e.g. `0.250`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dominant_share: Option<String>,
    /// Number of tasks that are placed and have not ended.
    #[serde(default)]
    pub running: i64,
    /// Number of tasks waiting for resources.
    #[serde(default)]
    pub waiting: i64,
    /// What the pool and its children have used, weighted by `spec.usageHalfLife`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub past_usage: Option<PastUsage>,
    /// With `spec.weightRange`: the weight that applies now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    /// With `spec.budget`: what the namespaces have spent in the current period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spending: Option<Spending>,
    /// `Guaranteed` is False while a task, framework or reservation waits for resources that fit
    /// within the pool's guarantee.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// What has been spent on bids in one period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Spending {
    /// When the period started.
    pub since: Time,
    /// The amount that each namespace has spent, with its overdraft from earlier periods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub namespaces: BTreeMap<String, f64>,
}

/// A pool's exponentially decayed usage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastUsage {
    /// When the averages were computed.
    pub at: MicroTime,
    /// The average of each resource that the pool has used.
    #[serde(default)]
    pub resources: Vec<AverageUsage>,
}

/// The decayed average usage of one resource.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AverageUsage {
    /// The resource, e.g. `cpus`.
    pub name: String,
    /// The average amount, in the resource's unit: CPUs, bytes or devices.
    pub average: f64,
}
