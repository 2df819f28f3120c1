//! `Reservation`: resources reserved for a pool on selected agents.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::condition::Condition;
use crate::explain::Explanation;
use crate::resources::ResourceList;

/// Resources reserved for a pool on selected agents.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Reservation",
    plural = "reservations",
    singular = "reservation",
    shortname = "rsv",
    category = "stoa",
    namespaced,
    status = "ReservationStatus",
    derive = "PartialEq",
    selectable = ".spec.pool",
    validation = kube::core::Rule::new("self.spec.pool == oldSelf.spec.pool")
        .field_path(".spec.pool")
        .message("pool is immutable; create another reservation instead"),
    validation = kube::core::Rule::new(
        "has(self.spec.framework) == has(oldSelf.spec.framework) && (!has(self.spec.framework) || self.spec.framework == oldSelf.spec.framework)"
    )
    .field_path(".spec.framework")
    .message("framework is immutable; create another reservation instead"),
    printcolumn(name = "Pool", type_ = "string", json_path = ".spec.pool"),
    printcolumn(name = "Count", type_ = "integer", json_path = ".spec.count"),
    printcolumn(name = "Bound", type_ = "integer", json_path = ".status.bound"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Starts", type_ = "string", json_path = ".spec.startsAt", priority = 1),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct ReservationSpec {
    /// The pool (and its children) that may use the resources.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// The only framework that may use the resources, in the reservation's namespace. Immutable. If
    /// unset, every framework of the pool may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub framework: Option<String>,
    /// The only task that may use the resources, in the reservation's namespace, in all of its runs. If
    /// unset, every task may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub task: Option<String>,
    /// With `task`: if true, the resources are kept for that task only while it waits to start or to
    /// restart. Otherwise other tasks may use what is free, and are not evicted for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lend: bool,
    /// The number of agents to reserve on. Default 1.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 10_000))]
    pub count: u32,
    /// If true, no tasks of other pools run on the chosen agents. Default false.
    #[serde(default)]
    pub exclusive: bool,
    /// With `exclusive`: if true, tasks of other pools are evicted and restarted elsewhere, within
    /// disruption budgets. Default false: they run until they end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drain: bool,
    /// The parent reservation (`name` or `namespace/name`) from which this one takes its resources.
    /// This reservation's pool must be a descendant of the parent's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// When the reservation starts to hold its resources. Until then its agents run other work that ends
    /// in time or can be evicted. If unset, it starts at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_at: Option<Time>,
    /// When the reservation is deleted. Tasks that use it keep running. With `startsAt`, a later time
    /// applies once nothing conflicts: see `status.endsAt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    /// Which agents may be chosen. If empty, any agent may.
    #[serde(default, skip_serializing_if = "AgentSelector::is_empty")]
    pub agent_selector: AgentSelector,
    /// The resources to reserve on each chosen agent.
    pub resources: ResourceList,
    /// For a reservation that was made through the Mesos API: its `ReservationInfo`, after those
    /// that it refines. Offers return them unchanged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::schema::any_objects")]
    pub mesos: Vec<serde_json::Value>,
}

impl Reservation {
    /// Returns when it ends, without an extension that has not been granted.
    #[must_use]
    pub fn ends_at(&self) -> Option<&Time> {
        let granted = self.status.as_ref().and_then(|it| it.ends_at.as_ref());
        granted.or(self.spec.expires_at.as_ref())
    }
}

fn one() -> u32 {
    1
}

/// Which Reservations a task may use. A name is that of a Reservation in the task's namespace, or
/// `namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReservationAffinity {
    /// The task runs only in this Reservation, and waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub only: Option<String>,
    /// The Reservations that the task does not use. `*` stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<String>,
}

impl ReservationAffinity {
    /// The entry of `except` that stands for all Reservations, and for the static ones of agents.
    pub const ALL: &str = "*";

    /// Returns the namespace and name of the only Reservation of a task of this namespace.
    #[must_use]
    pub fn required<'a>(&'a self, namespace: &'a str) -> Option<(&'a str, &'a str)> {
        Some(qualify(self.only.as_ref()?, namespace))
    }

    /// Whether a task of this namespace may use the Reservation with this namespace and name.
    #[must_use]
    pub fn allows(&self, namespace: &str, reservation: (&str, &str)) -> bool {
        let is_named = |reference: &String| qualify(reference, namespace) == reservation;
        let is_refused = |entry: &String| entry == Self::ALL || is_named(entry);
        self.only.iter().all(is_named) && !self.except.iter().any(is_refused)
    }
}

fn qualify<'a>(reference: &'a str, namespace: &'a str) -> (&'a str, &'a str) {
    reference.split_once('/').unwrap_or((namespace, reference))
}

/// Selects agents by attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AgentSelector {
    /// Attributes that must have exactly these values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub match_attributes: BTreeMap<String, String>,
}

impl AgentSelector {
    /// Returns true if the selector matches every agent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.match_attributes.is_empty()
    }
}

/// The observed state of a reservation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReservationStatus {
    /// Pending (waiting for agents), Bound, or Degraded (a chosen agent is gone, or does not yet
    /// have the free capacity that the reservation now requires). Before `spec.startsAt` it is Confirmed
    /// (all agents are planned) or Unconfirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Number of agents chosen so far.
    #[serde(default)]
    pub bound: u32,
    /// The chosen agents, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<String>,
    /// With `spec.startsAt`: the agents that keep the resources free for that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub planned: Vec<PlannedAgent>,
    /// With `spec.startsAt`: when it ends. That is before `spec.expiresAt` while an extension conflicts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<Time>,
    /// While it is Unconfirmed: the earliest start at which it would fit, for as long, if one is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earliest_start: Option<Time>,
    /// A human-readable reason why the reservation is not bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// While the reservation waits for capacity: why, in the terms of a pending task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Explanation>,
    /// `Bound`, and with `spec.startsAt` also `Confirmed`, for `kubectl wait`. `Extended` says whether a
    /// later `spec.expiresAt` was granted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

impl ReservationStatus {
    /// The phase before the start, once all agents are planned. Also the type of a condition.
    pub const CONFIRMED: &str = "Confirmed";
    /// The phase before the start, while agents are missing.
    pub const UNCONFIRMED: &str = "Unconfirmed";

    /// Whether the reservation has yet to start.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        matches!(
            self.phase.as_deref(),
            Some(Self::CONFIRMED | Self::UNCONFIRMED)
        )
    }
}

/// An agent that keeps the resources of a reservation free for its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedAgent {
    /// The agent's name.
    pub name: String,
    /// When it was chosen. Tasks that start later are evicted if they are in the way at the start.
    pub since: Time,
}
