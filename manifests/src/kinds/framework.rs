//! `Framework`: a scheduler of tasks, charged to a pool.

use k8s_openapi::api::core::v1::Toleration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::constraint::Constraint;
use super::demand::{DemandStatus, TaskDemand};
use super::kubernetes;
use super::mesos::Connection;
use super::pool::QueuePolicy;
use crate::condition::Condition;
use crate::duration::Span;
use crate::resources::ResourceList;

/// With the name of a Framework after it, the name of the Lease that its scheduler may hold.
pub const SCHEDULER_LEASE_PREFIX: &str = "scheduler-";

/// The annotation of that Lease which says why its holder has released it: a [`ReleaseReason`], a space, and
/// the `renewTime` of the release. It has no meaning once the Lease has another `renewTime`.
pub const RELEASE_ANNOTATION: &str = "stoa.dev/released";

/// Why a scheduler has released its Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseReason {
    /// It has done its work.
    Finished,
    /// It was asked to stop, as in an upgrade.
    Stopped,
    /// It has raised an error, or hangs.
    Failed,
}

impl ReleaseReason {
    /// Returns the value of [`RELEASE_ANNOTATION`] for a release that writes this `renewTime`.
    #[must_use]
    pub fn annotation(self, renewed: &MicroTime) -> String {
        format!("{self:?} {:.6}", renewed.0)
    }

    /// Returns the reason in the annotation, if that was written with this `renewTime`.
    #[must_use]
    pub fn parse(annotation: &str, renewed: &MicroTime) -> Option<Self> {
        let (name, time) = annotation.split_once(' ')?;
        let written: jiff::Timestamp = time.parse().ok()?;
        if written.as_microsecond() != renewed.0.as_microsecond() {
            return None;
        }
        match name {
            "Finished" => Some(Self::Finished),
            "Stopped" => Some(Self::Stopped),
            "Failed" => Some(Self::Failed),
            _ => None,
        }
    }
}

/// A built-in or external scheduler whose tasks are charged to a pool.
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
        .field_path(".spec.pool")
        .message("pool is immutable; create another framework instead"),
    printcolumn(name = "Pool", type_ = "string", json_path = ".spec.pool"),
    printcolumn(name = "Scheduler", type_ = "string", json_path = ".spec.scheduler"),
    printcolumn(name = "Running", type_ = "integer", json_path = ".status.running"),
    printcolumn(name = "Waiting", type_ = "integer", json_path = ".status.waiting"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type=='Ready')].status"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct FrameworkSpec {
    /// The ResourcePool that is charged for the tasks.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// Additional pools. An external framework gets offers for each pool, and a task is charged to
    /// the pool of the offer that launched it. A task of a built-in framework is charged to the
    /// pool with the most free capacity for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
    /// Which scheduler places the framework's tasks. Default Builtin.
    #[serde(default)]
    pub scheduler: Scheduler,
    /// For a Mesos framework, or with `failoverTeardown`: how long its tasks keep running without a
    /// scheduler. Tasks of other frameworks keep running indefinitely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_timeout: Option<Span>,
    /// For an external framework whose scheduler holds the Lease `scheduler-NAME`: if true, the framework
    /// ends permanently and its tasks are killed once that Lease has been expired for `failoverTimeout`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover_teardown: bool,
    /// The `ttlAfterFinished` of its tasks that have none, except those of Pods. If unset, they do not
    /// expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_ttl_after_finished: Option<Span>,
    /// The queue order of its pending tasks. Overrides the pool's policy. A Mesos framework has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<QueuePolicy>,
    /// For an external framework: how long an offer is outstanding before it expires. Default 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offer_timeout: Option<Span>,
    /// For an external framework: which offers it wants. If unset, it is offered any free
    /// resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<Demand>,
    /// Agent taints that all of the framework's tasks tolerate, besides those that its pool
    /// tolerates. An external framework gets offers only from agents whose taints it tolerates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Toleration>")]
    pub tolerations: Vec<Toleration>,
    /// For a Mesos framework: the `FrameworkInfo` that it subscribed with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub mesos: Option<Value>,
}

/// Which scheduler places a framework's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Scheduler {
    /// Stoa's own scheduler places the framework's tasks.
    #[default]
    Builtin,
    /// An external program watches the framework's Offers and accepts or declines them.
    External,
}

/// The offers that an external framework wants.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Demand {
    /// No offers are made while true (Mesos: SUPPRESS).
    #[serde(default)]
    pub suppressed: bool,
    /// If true, the framework's pending tasks wait for capacity even while it is `suppressed`, because its
    /// scheduler chooses their agents. It then gets an offer only for a task that has to compete for capacity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub chooses_agents: bool,
    /// For a framework with several pools: the pools for which no offers are made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suppressed_pools: Vec<String>,
    /// Increase this number to clear the filters set by earlier declines (Mesos: REVIVE).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revived: i64,
    /// The minimum size of an offer.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub minimum: ResourceList,
    /// Replaces `minimum` for single pools (Mesos: `offer_filters`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool_minimums: Vec<OfferMinimum>,
    /// The tasks that the framework wants to run. Capacity is held and reclaimed for them as for
    /// pending tasks. Overrides the pool's `frameworkDemand`. If neither is set, the allocator
    /// infers the demand from what the framework launches and declines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<TaskDemand>,
    /// Tasks that the framework wants in addition to those that it runs (Mesos: REQUEST). The
    /// request ends once the framework has launched that many, or declines an offer that fits one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<TaskDemand>,
    /// The maximum total of the framework's outstanding offers.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub total: ResourceList,
    /// If true, the framework shares offers with the other frameworks in its namespace and pool
    /// that also set this. Any of them may accept a shared offer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// Restricts offers to matching agents, per pool (Mesos: offer constraints). Pools that are not
    /// listed get offers from any agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<OfferConstraints>,
}

/// The minimum size of a framework's offers for one of its pools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OfferMinimum {
    /// The pool that the minimum applies to.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// An offer must contain at least one of these.
    #[schemars(length(min = 1))]
    pub any_of: Vec<ResourceList>,
}

/// The agents from which a framework wants offers for one of its pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OfferConstraints {
    /// The pool that the constraints apply to.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// An agent matches if it satisfies all constraints of at least one group.
    #[schemars(length(min = 1))]
    pub groups: Vec<Vec<Constraint>>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
const fn is_zero(n: &i64) -> bool {
    *n == 0
}

/// The observed state of a framework.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FrameworkStatus {
    /// Number of tasks that are placed and have not ended.
    #[serde(default)]
    pub running: i64,
    /// Number of tasks waiting for resources.
    #[serde(default)]
    pub waiting: i64,
    /// When the longest-waiting task started to wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<Time>,
    /// Total resources of its placed tasks, excluding offers.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub used: ResourceList,
    /// For an external framework: what it waits for, its latest offers, and what blocks the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<DemandStatus>,
    /// For a Mesos framework: the state of its connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<Connection>,
    /// For another external framework: when the Lease `scheduler-NAME` expired, by the leader's clock.
    /// Unset once a scheduler renews the Lease or responds to an offer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduler_lost_at: Option<MicroTime>,
    /// For a Mesos framework: it has acknowledged the `status.updates` of each task whose resourceVersion
    /// is at most this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged_revision: Option<u64>,
    /// For a Mesos framework: the results of its offer operations (`OperationStatus`) that it has not
    /// acknowledged yet, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::schema::any_objects")]
    pub operations: Vec<Value>,
    /// When the framework ended permanently, because it was torn down or disconnected for longer
    /// than `failoverTimeout`. Its tasks are stopped, and it cannot subscribe again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<MicroTime>,
    /// `Ready` is False while a pool is missing or forbidden, or the scheduler is lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
