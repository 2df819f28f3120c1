//! `CachedReservation`: a parsed Reservation, and what it holds on an agent.

use std::collections::BTreeMap;

use stoa_manifests::kinds::ReservationStatus;
use stoa_manifests::resources::Resources;

use super::{CachedMeta, ObjectKey, ObjectName, Period, is_within};
use crate::time::UnixMillis;

/// A parsed Reservation.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedReservation {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The pool that may use the reserved resources.
    pub pool: ObjectName,
    /// The only framework that may use them, if it names one.
    pub framework: Option<ObjectKey>,
    /// The task that it belongs to, if it names one.
    pub task: Option<ObjectKey>,
    /// Whether other tasks may use it while that task does not wait.
    pub lends: bool,
    /// Number of agents on which to reserve resources.
    pub count: usize,
    /// Whether tasks of other pools are kept off the reservation's agents.
    pub exclusive: bool,
    /// Whether tasks that already run on the reservation's agents are evicted.
    pub drain: bool,
    /// The parent reservation, if this reservation is nested in another.
    pub parent: Option<ObjectKey>,
    /// Start time.
    pub starts_at: Option<UnixMillis>,
    /// Expiry time, without an extension that has not been granted.
    pub expires_at: Option<UnixMillis>,
    /// `spec.expiresAt`.
    pub requested_end: Option<UnixMillis>,
    /// Attributes an agent must have.
    pub attributes: BTreeMap<String, String>,
    /// Resources held on each agent.
    pub resources: Resources,
    /// `metadata.generation`.
    pub generation: i64,
    /// `spec.mesos`.
    pub mesos: Vec<serde_json::Value>,
    /// Status as stored. `agents` lists the chosen agents.
    pub status: ReservationStatus,
}

impl CachedReservation {
    /// The reason of the condition `Confirmed` while agent groups may start hosts for it.
    pub(crate) const WAITING_FOR_HOSTS: &str = "WaitingForHosts";

    /// Whether it takes its resources from a static reservation of an ancestor pool.
    #[must_use]
    pub(crate) fn refines_static(&self) -> bool {
        matches!(self.mesos.as_slice(), [first, _] if first["type"] == "STATIC")
    }

    /// Returns the time during which it holds its resources.
    #[must_use]
    pub(crate) fn period(&self) -> Period {
        Period {
            start: self.starts_at.unwrap_or(UnixMillis::EPOCH),
            end: self.expires_at.unwrap_or(UnixMillis::NEVER),
        }
    }

    pub(crate) fn has_expired(&self, now: UnixMillis) -> bool {
        self.period().end <= now
    }

    /// Returns the agents that keep resources free for it, and that it does not hold yet.
    pub(crate) fn booked_agents(&self) -> impl Iterator<Item = &str> {
        let planned = self.status.planned.iter().map(|agent| &*agent.name);
        planned.filter(|agent| !self.is_on(agent))
    }

    /// Returns the agents that it holds, or will hold at its start.
    pub(crate) fn all_agents(&self) -> impl Iterator<Item = &str> {
        let held = self.status.agents.iter().map(String::as_str);
        held.chain(self.booked_agents())
    }

    /// Whether it has yet to start, and agent groups may start the hosts that it lacks.
    #[must_use]
    pub(crate) fn awaits_hosts(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        self.status.is_ahead()
            && conditions
                .any(|condition| condition.reason.as_deref() == Some(Self::WAITING_FOR_HOSTS))
    }

    /// Whether a framework may use it for this pool.
    pub(crate) fn serves(&self, pool: &str, framework: Option<&ObjectKey>) -> bool {
        is_within(pool, &self.pool)
            && (self.framework.is_none() || self.framework.as_ref() == framework)
    }

    /// Whether the agent was chosen for this reservation.
    #[must_use]
    pub(crate) fn is_on(&self, agent: &str) -> bool {
        self.status.agents.iter().any(|name| name == agent)
    }

    /// False for nested reservations and those of the Mesos API, which take what their pool has already.
    pub(crate) fn takes_new_resources(&self) -> bool {
        self.parent.is_none() && self.mesos.is_empty()
    }
}

/// What a reservation holds on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReservationHold {
    /// The pool that may use the resources.
    pub pool: ObjectName,
    /// The only framework of the pool that may use them, if there is one.
    pub framework: Option<ObjectKey>,
    /// The only task that may use them now, if there is one.
    pub task: Option<ObjectKey>,
    /// The reserved resources.
    pub resources: Resources,
    /// Whether tasks of other pools are also kept off the agent's unreserved resources.
    pub exclusive: bool,
    /// For a nomination, by when its unit would be gone. `EPOCH` for other holds.
    pub nominee_leaves_at: UnixMillis,
}

impl ReservationHold {
    /// Returns a hold that no pool can use as its reservation.
    pub(crate) fn for_no_pool(resources: Resources) -> Self {
        Self {
            pool: "".into(),
            framework: None,
            task: None,
            resources,
            exclusive: false,
            nominee_leaves_at: UnixMillis::EPOCH,
        }
    }

    /// Whether a framework may use the resources for this pool.
    pub(crate) fn serves(&self, pool: &str, framework: Option<&ObjectKey>) -> bool {
        is_within(pool, &self.pool)
            && (self.framework.is_none() || self.framework.as_ref() == framework)
    }
}

/// The part of a task or offer that each reservation provides.
pub(crate) type ReservedParts = BTreeMap<ObjectKey, Resources>;
