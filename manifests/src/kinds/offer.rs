//! `Offer`: resources of one agent offered to one framework until it expires.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::agent::Maintenance;
use super::task::TaskSpec;
use super::volume::VolumeSpec;
use crate::resources::ResourceList;

/// Resources of one agent, offered to one framework until the offer expires. Only the allocator
/// creates offers.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Offer",
    plural = "offers",
    singular = "offer",
    shortname = "of",
    category = "stoa",
    namespaced,
    status = "OfferStatus",
    derive = "PartialEq",
    selectable = ".spec.framework",
    selectable = ".spec.agent",
    selectable = ".spec.pool",
    validation = kube::core::Rule::new("self.spec == oldSelf.spec")
        .field_path(".spec")
        .message("an offer is immutable; accept or decline it to get a new one"),
    printcolumn(name = "Framework", type_ = "string", json_path = ".spec.framework"),
    printcolumn(name = "Agent", type_ = "string", json_path = ".spec.agent"),
    printcolumn(name = "CPUs", type_ = "string", json_path = ".spec.resources.cpus"),
    printcolumn(name = "Mem", type_ = "string", json_path = ".spec.resources.mem"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct OfferSpec {
    /// The framework that may accept it.
    pub framework: String,
    /// Other frameworks that may accept it. The first acceptance wins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_with: Vec<String>,
    /// The pool that is charged.
    pub pool: String,
    /// The agent whose resources are offered.
    pub agent: String,
    /// The offered resources.
    pub resources: ResourceList,
    /// True if the offered CPUs are revocable. Tasks that use them run at idle priority, and are
    /// preempted first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revocable: bool,
    /// The agent's attributes, so that a framework can choose placements without reading Agents.
    // Schedulers rely on the field even if it is empty. The schema needs no default for that.
    #[serde(default)]
    #[schemars(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// The labels of the agent's Node, which constraints and node affinity also match. Not for a
    /// Mesos framework.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The features that the agent lacks, such as `Images`. Not for a Mesos framework.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_abilities: Vec<String>,
    /// The reservation (`namespace/name`) these resources come from, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// The only task that may use the resources, if their reservation is kept for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_for: Option<String>,
    /// For a Mesos framework: the part of `resources` that each reservation provides. The rest is
    /// unreserved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<OfferedReservation>,
    /// For a Mesos framework: the Volumes that its tasks may mount. `resources` excludes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<OfferedVolume>,
    /// The agent's next maintenance window, or the time of the next reservation that is planned on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
    /// The pool's time limits, which apply to the tasks that are launched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_time: Option<super::RunTime>,
    /// The allocator withdraws the offer after this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<MicroTime>,
}

/// The part of an offer that comes from one reservation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OfferedReservation {
    /// The reservation, as `namespace/name`. An agent's static reservation has no namespace.
    pub reservation: String,
    /// The reservation's pool.
    pub pool: String,
    /// The offered resources.
    pub resources: ResourceList,
    /// The reservation's `spec.mesos`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::schema::any_objects")]
    pub mesos: Vec<Value>,
}

/// A Volume in an offer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OfferedVolume {
    /// The Volume's name, in the offer's namespace.
    pub name: String,
    /// The Volume's spec.
    pub spec: VolumeSpec,
    /// Whether a task has mounted it. Only a shared volume is offered while it is in use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_use: bool,
}

/// A Reservation or Volume that was created or enlarged from the resources of an offer. The
/// allocator keeps them charged until it has observed this generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Conversion {
    /// `Reservation` or `Volume`.
    pub kind: String,
    /// The object's name, in the offer's namespace.
    pub name: String,
    /// The object's `metadata.generation`. The server sets it.
    #[serde(default)]
    pub generation: i64,
}

/// The outcome of an offer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OfferStatus {
    /// Open, Accepted or Declined.
    #[serde(default)]
    pub phase: OfferPhase,
    /// The tasks that were launched when the offer was accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub launched: Vec<Launched>,
    /// The Reservations and Volumes that took resources of the offer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conversions: Vec<Conversion>,
    /// The framework that accepted it, if that is one of `spec.sharedWith`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_by: Option<String>,
    /// The total accepted resources, if other offers were accepted together with this one.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub accepted: ResourceList,
    /// The offer that this one was accepted together with. That offer lists the tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_with: Option<String>,
    /// How long declined or unused resources are not offered to the framework again, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refuse_seconds: Option<f64>,
}

/// A task launched with an offer. The allocator keeps the offer's resources charged until it has
/// observed every such task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Launched {
    /// The task's name, in the offer's namespace.
    pub name: String,
    /// The task's uid.
    pub uid: String,
    /// `status.attempt` of the run.
    #[serde(default)]
    pub attempt: u32,
}

/// The phase of an offer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OfferPhase {
    /// Outstanding until it expires.
    #[default]
    Open,
    /// Tasks were launched with it. The allocator accounts for them and removes the offer.
    Accepted,
    /// Declined by the framework. The allocator removes it and does not offer the same resources
    /// for a while.
    Declined,
}

/// Body of `POST .../offers/NAME/accept`: the tasks to launch atomically on the offer's resources.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Acceptance {
    /// `stoa.dev/v1`. Optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_version: Option<String>,
    /// `OfferAcceptance`. Optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The accepting framework, if it is one of the offer's `spec.sharedWith`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub framework: Option<String>,
    /// The tasks to launch. Each is either the name of a Pending task or a complete new task.
    #[serde(default)]
    pub tasks: Vec<AcceptedTask>,
    /// Additional open offers for the same framework, agent and pool, reserved or not. The tasks may
    /// use their combined resources, and take the reserved ones first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offers: Vec<String>,
    /// Reservations and Volumes that earlier operations of the same transaction have created or
    /// enlarged. They take their resources from the offers, with immediate effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conversions: Vec<Conversion>,
    /// Entries to append to the framework's `status.operations`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::schema::any_objects")]
    pub operations: Vec<Value>,
    /// How long the unused resources are not offered again, in seconds. Default 5, as in Mesos.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refuse_seconds: Option<f64>,
}

/// A task to launch: an existing one by name, or a new one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AcceptedTask {
    /// Name of an existing Pending task of the framework.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// With `name`: the acceptance fails unless the task has this resourceVersion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    /// For a new task: its metadata (name or generateName, labels, ...).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub metadata: Option<ObjectMeta>,
    /// For a new task: its spec. `framework` is optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub spec: Option<TaskSpec>,
    /// The part of the task's resources that each reservation (`namespace/name`) provides.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved: BTreeMap<String, ResourceList>,
}

/// Body of `POST .../offers/NAME/decline`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Refusal {
    /// How long the resources are not offered again, in seconds. Default 5; a negative value also
    /// means 5. At most 365 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refuse_seconds: Option<f64>,
}
