//! The parsed objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use manifests::condition::Condition;
use manifests::kinds::agent::DISK_PRESSURE;
use manifests::kinds::{
    AgentPhase, Drain, Eviction, GroupPlacement, Launched, Maintenance, OfferPhase, Preemption,
    QueuePolicy, ReservationStatus, Strategy, TaskGroupSpec, TaskGroupStatus,
};
use manifests::lifecycle::{TaskState, UnreachableTimeout};
use manifests::resources::Resources;

use super::{HasMeta, ObjectKey, ObjectName, TaskShape};

/// Reason on an agent's `Ready` condition when the agent shuts down and stops its tasks.
const STOPPED_REASON: &str = "Stopped";

/// The metadata that all cached objects have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CachedMeta {
    /// `metadata.uid`.
    pub uid: String,
    /// `resourceVersion`. Stoa's API server uses a single increasing counter.
    pub version: u64,
    /// Creation time in Unix milliseconds.
    pub created_ms: u64,
    /// Whether `deletionTimestamp` is set.
    pub deleting: bool,
    /// `metadata.finalizers`.
    pub finalizers: Vec<String>,
    /// `metadata.ownerReferences`.
    pub owners: Vec<OwnerReference>,
}

impl CachedMeta {
    /// Whether the object with this uid is one of the owners.
    #[must_use]
    pub(crate) fn is_owned_by(&self, uid: &str) -> bool {
        self.owners.iter().any(|owner| owner.uid == uid)
    }
}

/// A parsed ResourcePool.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedPool {
    /// Dotted name.
    pub name: ObjectName,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Weight in thousandths.
    pub weight_milli: u64,
    /// Breaks ties between siblings with equal shares.
    pub priority: i32,
    /// Queue ordering policy.
    pub policy: QueuePolicy,
    /// A pending task moves up one step of queue rank each time it has waited this long. `None`
    /// disables ageing.
    pub ageing_ms: Option<u64>,
    /// Minimum bid, if the pool orders tasks by bid.
    pub reserve_price: f64,
    /// How to choose among the agents that fit.
    pub placement: Strategy,
    /// Preemption policy.
    pub preemption: Preemption,
    /// Whether tasks of this pool and its descendants may be moved for defragmentation.
    pub defragments: bool,
    /// Whether other pools may borrow the unused part of the guarantee.
    pub lends: bool,
    /// Guaranteed resources.
    pub guarantees: Resources,
    /// Limits by resource, in thousandths. Zero is a valid limit.
    pub limits: BTreeMap<String, i64>,
    /// The namespaces that may use this pool and its descendants. Empty if the pool lists none.
    pub namespaces: Vec<String>,
    /// Status as stored.
    pub status: manifests::kinds::ResourcePoolStatus,
}

/// A parsed Task.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedTask {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The framework that the task belongs to.
    pub framework: ObjectKey,
    /// The task's inputs to placement. The cache shares one instance among tasks with equal inputs.
    pub shape: Arc<TaskShape>,
    /// The resources charged for the current or last run, if the spec has changed since.
    pub bound_resources: Option<Resources>,
    /// When the task was submitted, in Unix microseconds.
    pub queued_us: i64,
    /// Higher values go first in a `Priority` queue.
    pub priority: i32,
    /// The price that the task bids for its resources.
    pub bid: f64,
    /// Expected duration of a run, if specified.
    pub expected_ms: Option<u64>,
    /// Labels, matched by disruption budgets and inter-task affinity.
    pub labels: Arc<BTreeMap<String, String>>,
    /// Whether the task restarts when its run is stopped for a reason other than its own failure,
    /// such as an eviction.
    pub restarts: bool,
    /// Whether the status records the spec digest and charged resources of the current or last run.
    pub has_process_status: bool,
    /// Readiness. True unless reported as false.
    pub ready: bool,
    /// The current or last eviction.
    pub eviction: Option<Eviction>,
    /// The task group that the task starts together with, if any.
    pub group: Option<ObjectKey>,
    /// The agent that the task is bound to, if any.
    pub agent: Option<ObjectName>,
    /// The reservation that the task uses, if any.
    pub reservation: Option<ObjectKey>,
    /// The pool that is charged. `None` means the framework's default pool. It is `None` while the
    /// task is pending, or if a Stoa release up to cc235a3 bound the task to its agent.
    pub pool: Option<ObjectName>,
    /// Lifecycle state.
    pub state: TaskState,
    /// Number of earlier attempts.
    pub attempt: u32,
    /// Earliest time at which the task may be placed.
    pub not_before_ms: u64,
    /// The time at which the current retry backoff should end. Set only if that backoff is longer
    /// than the spec allows.
    pub capped_backoff_end_ms: Option<u64>,
    /// Whether the last run was started from an older spec.
    pub outdated: bool,
    /// Whether `spec.killed` is set.
    pub killed: bool,
    /// When to retry, if the run has ended and another follows.
    pub retry_at_ms: Option<u64>,
    /// How long the task tolerates an unreachable agent.
    pub unreachable_timeout: UnreachableTimeout,
    /// The attempt number from which the `retry` policy starts counting. Set only if the last run
    /// was lost together with its agent.
    pub retry_base_attempt: Option<u32>,
    /// Whether the run just ended and is retried immediately. If so, the task's resources stay
    /// charged until it is pending again.
    pub retries_now: bool,
    /// Hash of the explanation in `status.waiting`.
    pub explanation_hash: Option<u64>,
    /// The error message, if the task's resource request is invalid.
    pub request_error: Option<String>,
    /// The status message of the current or last run, or else its reason.
    pub status_text: Option<String>,
    /// Exit code of the last run.
    pub exit_code: Option<i32>,
    /// The acknowledgement state, which determines when the task can be removed. Set only for a
    /// task of a Mesos framework.
    pub mesos: Option<MesosAckState>,
}

/// Whether a Mesos framework has acknowledged a task's status updates, and when the task finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MesosAckState {
    /// Whether the framework has acknowledged every status update.
    pub all_acked: bool,
    /// When the task finished, in Unix milliseconds, or 0 if unknown.
    pub finished_ms: u64,
}

impl CachedTask {
    /// Whether the task holds resources on an agent.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.agent.is_some() && self.state.is_active()
    }

    /// Returns the resources that the task holds on its agent. A spec change only affects the next
    /// run.
    #[must_use]
    pub fn charged_resources(&self) -> &Resources {
        self.bound_resources
            .as_ref()
            .unwrap_or(&self.shape.resources)
    }

    /// Whether the task is pending and eligible for placement.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.state == TaskState::Pending && !self.meta.deleting && !self.killed
    }
}

/// A parsed TaskGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedGroup {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Whether the members must share an agent.
    pub placement: GroupPlacement,
    /// The spec, from which the member tasks are created.
    pub spec: TaskGroupSpec,
    /// `metadata.generation`.
    pub generation: Option<i64>,
    /// Status as stored.
    pub status: TaskGroupStatus,
}

impl CachedGroup {
    /// Whether any member has been placed. From then on, members start individually.
    #[must_use]
    pub fn has_started(&self) -> bool {
        let phase = self.status.phase.as_deref();
        phase.is_some_and(|phase| phase != "Pending")
    }

    /// Returns the number of members that must start together, excluding those already killed or
    /// deleted.
    #[must_use]
    pub(crate) fn gang_size(&self) -> usize {
        let members = self.status.members.iter();
        let ended: Vec<&str> = members
            .filter(|member| member.ended.is_some())
            .map(|member| &*member.name)
            .collect();
        let entries = self.spec.tasks.iter();
        entries
            .filter(|entry| !ended.contains(&&*entry.name))
            .count()
    }
}

/// A parsed Reservation.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedReservation {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The pool that may use the reserved resources.
    pub pool: ObjectName,
    /// Number of agents on which to reserve resources.
    pub count: usize,
    /// Whether tasks of other pools are kept off the reservation's agents.
    pub exclusive: bool,
    /// Whether tasks that already run on the reservation's agents are evicted.
    pub drain: bool,
    /// The parent reservation, if this reservation is nested in another.
    pub parent: Option<ObjectKey>,
    /// Expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// Attributes an agent must have.
    pub attributes: BTreeMap<String, String>,
    /// Resources held on each agent.
    pub resources: Resources,
    /// Status as stored. `agents` lists the chosen agents.
    pub status: ReservationStatus,
}

impl CachedReservation {
    /// Whether the agent was chosen for this reservation.
    #[must_use]
    pub(crate) fn is_on(&self, agent: &str) -> bool {
        self.status.agents.iter().any(|name| name == agent)
    }
}

/// What a reservation holds on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReservationHold {
    /// The pool that may use the resources.
    pub pool: ObjectName,
    /// The reserved resources.
    pub resources: Resources,
    /// Whether tasks of other pools are also kept off the agent's unreserved resources.
    pub exclusive: bool,
}

/// A parsed Offer.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedOffer {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The framework that the offer was made to.
    pub framework: ObjectKey,
    /// Other frameworks that may accept the offer.
    pub shared_with: Vec<ObjectKey>,
    /// The framework from `shared_with` that accepted the offer, if any.
    pub accepted_by: Option<ObjectKey>,
    /// The pool that is charged.
    pub pool: ObjectName,
    /// The agent whose resources are offered.
    pub agent: ObjectName,
    /// The offered resources. If several offers were accepted together, the sum of all of them.
    pub resources: Resources,
    /// The reservation that the resources come from, if any.
    pub reservation: Option<ObjectKey>,
    /// Expiry time in Unix milliseconds, if any.
    pub expires_ms: Option<u64>,
    /// Lifecycle phase.
    pub phase: OfferPhase,
    /// Tasks launched with the offer.
    pub launched: Vec<Launched>,
    /// If the offer was accepted together with others, the main offer, which lists the launched
    /// tasks.
    pub accepted_with: Option<ObjectKey>,
    /// Duration of the decline filter, in ms.
    pub refuse_ms: u64,
}

/// A parsed Agent.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedAgent {
    /// Name.
    pub name: ObjectName,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Liveness phase.
    pub phase: AgentPhase,
    /// When the phase last changed, in Unix milliseconds. It is never later than the time at which
    /// the controllers observed the change, in case the writer's clock was ahead.
    pub since_ms: u64,
    /// Identifies the agent process that registered last.
    pub boot_id: Option<String>,
    /// Cordoned.
    pub unschedulable: bool,
    /// Attributes.
    pub attributes: BTreeMap<String, String>,
    /// The features that the agent supports.
    pub abilities: manifests::kinds::AbilitySet,
    /// Taints.
    pub taints: Vec<Taint>,
    /// Set while the agent is being drained.
    pub drain: Option<Drain>,
    /// Scheduled maintenance windows.
    pub maintenance: Vec<Maintenance>,
    /// Static reservations from the agent's spec, by pool.
    pub reserved: Vec<(ObjectName, Resources)>,
    /// Resources available to tasks.
    pub allocatable: Resources,
    /// Conditions as stored.
    pub conditions: Vec<Condition>,
    /// The cluster to which the agent has reported all its runs.
    pub cluster: Option<String>,
}

impl CachedAgent {
    /// Whether the agent is ready, not cordoned and not being deleted.
    #[must_use]
    pub(crate) fn is_schedulable(&self) -> bool {
        self.phase == AgentPhase::Ready && !self.unschedulable && !self.meta.deleting
    }

    /// Whether the agent is under disk pressure, and so accepts no new tasks.
    #[must_use]
    pub fn has_disk_pressure(&self) -> bool {
        let pressed = |c: &Condition| c.kind == DISK_PRESSURE && c.status == "True";
        self.conditions.iter().any(pressed)
    }

    /// Whether the agent reported that it is shutting down and has not registered again since.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let stopped = |c: &Condition| {
            c.kind == "Ready" && c.status == "False" && c.reason.as_deref() == Some(STOPPED_REASON)
        };
        self.conditions.iter().any(stopped)
    }
}

macro_rules! objects {
    ($($Kind:ident by $key:ident: $Key:ty),* $(,)?) => {$(
        impl HasMeta for $Kind {
            type Key = $Key;

            fn key(&self) -> &$Key {
                &self.$key
            }

            fn meta(&self) -> &CachedMeta {
                &self.meta
            }
        }
    )*};
}

objects!(
    CachedPool by name: ObjectName,
    CachedTask by key: ObjectKey,
    CachedGroup by key: ObjectKey,
    CachedReservation by key: ObjectKey,
    CachedOffer by key: ObjectKey,
    CachedAgent by name: ObjectName,
);
