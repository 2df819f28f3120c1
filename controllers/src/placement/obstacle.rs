//! `PlacementObstacle`: why a request cannot be placed on an agent.

use stoa_manifests::accept::{RefusalCause, unsuitable};
use stoa_manifests::feasibility::Infeasibility;
use stoa_manifests::kinds::gpu::{GpuDemand, GpuSelector};
use stoa_manifests::resources::Ranges;

use crate::ledger::{AffinityViolation, SoftHoldOwner};
use crate::model::{ObjectKey, ObjectName};
use crate::time::UnixMillis;

/// Why a request cannot be placed on an agent. Variants are in the order of the checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementObstacle {
    /// The agent is not ready.
    NotReady,
    /// The agent is under disk pressure.
    DiskPressure,
    /// The agent is cordoned, or still has offers from a previous leader.
    Closed,
    /// The rest of the group is on another agent.
    GroupElsewhere,

    /// The agent does not have this Volume.
    MissingVolume(ObjectName),
    /// The agent cannot reach the volume of this claim.
    UnreachableClaim(ObjectName),
    /// The task runs only in this Reservation, which the agent or the offers do not have for it.
    OutsideReservation(ObjectKey),
    /// The agent has no plugin of the CSI driver that a claim needs.
    MissingCsiDriver(String),
    /// The agent's attributes, features or taints do not suit the task.
    Infeasible(Infeasibility),
    /// The external framework does not get offers from the agent, or has chosen another. Holds the message.
    NotOffered(&'static str),
    /// The agent runs in another cluster, and the task must not. Holds the message.
    Borrowed(&'static str),
    /// The agent is in maintenance, or will be before the task is expected to finish. Holds the
    /// message.
    Maintenance(String),
    /// The request exceeds the agent's total capacity.
    TooLarge,
    /// The agent has too few GPUs of this kind.
    MissingGpu(GpuSelector),
    /// A reservation would take what other pools are guaranteed.
    TakesGuarantees,
    /// These static ports are in use by another task or an offer.
    PortTaken(Ranges),
    /// These static ports are node ports of Services.
    NodePort(Ranges),
    /// A reservation holds the resources for another pool, framework or task.
    Reserved(ObjectKey, ObjectName),
    /// The resources are in a reservation that the task refuses.
    RefusedReservation,
    /// The task runs only in this Reservation, which has too little free.
    ReservationFull(ObjectKey),
    /// The free capacity is kept for a guarantee or a starved task.
    Held(SoftHoldOwner),
    /// The free capacity is planned for this reservation, which starts at this time.
    Booked(ObjectKey, UnixMillis),
    /// The agent has too little free capacity.
    Insufficient,
    /// Too few of the agent's Pod addresses, of which it has this many, are free.
    NoAddress(u32),
    /// The agent's plugin of this CSI driver can attach only this many volumes.
    CsiVolumeLimit(String, i32),
    /// Enough GPUs are free, but not those that this task or a starting one needs.
    NoFreeGpu(GpuDemand),
    /// An inter-task affinity or topology spread rule is violated.
    InterTaskAffinity(AffinityViolation),
    /// The pool, or an ancestor, runs this many tasks, which is its `maxRunning`.
    MaxRunning(usize),
    /// The bid is below the reserve price of this pool.
    BidTooLow(ObjectName),
}

impl From<Infeasibility> for PlacementObstacle {
    fn from(reason: Infeasibility) -> Self {
        Self::Infeasible(reason)
    }
}

impl PlacementObstacle {
    /// Returns the reason with which an accept is refused.
    #[must_use]
    pub fn refusal_cause(&self) -> RefusalCause {
        self.refusal_cause_and_field().0
    }

    /// Also returns the field of the task that is to blame, or an empty one.
    pub(crate) fn refusal_cause_and_field(&self) -> (RefusalCause, &'static str) {
        match self {
            Self::NotReady | Self::DiskPressure | Self::Closed | Self::NotOffered(_) => {
                (RefusalCause::AgentUnavailable, "")
            }
            Self::GroupElsewhere => (RefusalCause::IncompleteGang, ""),
            Self::MissingVolume(_) => (RefusalCause::VolumeUnavailable, "spec.volumes"),
            Self::UnreachableClaim(_) | Self::MissingCsiDriver(_) => {
                (RefusalCause::ClaimUnavailable, "")
            }
            Self::Infeasible(unmet) => (unsuitable("", unmet).cause, "spec"),
            Self::OutsideReservation(_) | Self::RefusedReservation => {
                (RefusalCause::AgentUnsuitable, "spec.reservationAffinity")
            }
            Self::Borrowed(_) => (RefusalCause::AgentUnsuitable, "spec"),
            Self::Maintenance(_) => (RefusalCause::AgentUnsuitable, "spec.expectedDuration"),
            Self::TooLarge
            | Self::Insufficient
            | Self::ReservationFull(_)
            | Self::PortTaken(_)
            | Self::NodePort(_) => (RefusalCause::InsufficientResources, "spec.resources"),
            Self::CsiVolumeLimit(..) => (RefusalCause::InsufficientResources, "spec.volumes"),
            Self::MissingGpu(_) => (RefusalCause::AgentUnsuitable, "spec.gpuSelector"),
            Self::NoFreeGpu(_) => (RefusalCause::InsufficientResources, "spec.gpuSelector"),
            Self::NoAddress(_) => (RefusalCause::InsufficientResources, "spec.network"),
            Self::TakesGuarantees | Self::Reserved(..) | Self::Held(_) | Self::Booked(..) => {
                (RefusalCause::CapacityHeld, "spec.resources")
            }
            Self::InterTaskAffinity(_) => (RefusalCause::AffinityViolated, ""),
            Self::MaxRunning(_) => (RefusalCause::MaxRunningReached, ""),
            Self::BidTooLow(_) => (RefusalCause::BidTooLow, "spec.bid"),
        }
    }

    /// Returns true if the task does not suit the agent only while the agent has a condition: no Pod
    /// network, or a shortage of memory or process ids.
    pub(crate) fn is_agent_condition(&self) -> bool {
        if let Self::Infeasible(Infeasibility::Tainted(taint)) = self {
            return taint.starts_with("node.kubernetes.io/")
                && taint.ends_with("-pressure:NoSchedule");
        }
        matches!(self, Self::Infeasible(Infeasibility::NetworkUnavailable(_)))
    }

    /// Returns a phrase about the agent, such as `has the taint gpu:NoSchedule, which it does not
    /// tolerate`. Returns `None` for the obstacles that the explainer describes itself, such as
    /// resource shortages, reservations and the agent's state.
    #[must_use]
    pub(crate) fn message(&self) -> Option<String> {
        match self {
            Self::Infeasible(reason) => Some(reason.to_string()),
            Self::NotOffered(reason) | Self::Borrowed(reason) => Some((*reason).to_owned()),
            Self::MissingVolume(name) => Some(format!(
                "does not have the volume {name}; see `stoa why volume/{name}`"
            )),
            Self::UnreachableClaim(name) => Some(format!(
                "is outside the nodeAffinity of the volume of the claim {name}; see `stoa why pvc/{name}`"
            )),
            Self::OutsideReservation(key) => Some(format!(
                "has nothing for it in reservation {key}, the only one that it uses"
            )),
            Self::ReservationFull(key) => Some(format!(
                "has too little free in reservation {key}, the only one that it uses"
            )),
            Self::RefusedReservation => {
                Some("has the capacity in a reservation that it refuses".to_owned())
            }
            Self::MissingCsiDriver(driver) => Some(format!("has no CSI plugin {driver}")),
            Self::TakesGuarantees => Some(
                "cannot be reserved while the guarantees of other pools need it, lent or not"
                    .to_owned(),
            ),
            Self::NodePort(ports) => Some(format!(
                "has port {ports} as the node port of a Service; choose another host port"
            )),
            Self::NoAddress(count) => {
                Some(format!("has too few of its {count} Pod addresses free"))
            }
            Self::CsiVolumeLimit(driver, limit) => Some(format!(
                "would exceed its maximum of {limit} volumes of the CSI driver {driver}"
            )),
            Self::MissingGpu(selector) => {
                Some(format!("has too few GPUs{selector}; see `stoa top gpus`"))
            }
            Self::NoFreeGpu(gpus) if gpus.is_retry => Some(format!(
                "has too few free GPUs{}, apart from those whose last run has failed",
                gpus.selector
            )),
            Self::NoFreeGpu(gpus) => Some(format!("has too few free GPUs{}", gpus.selector)),
            Self::MaxRunning(cap) => Some(format!("its pool has reached a maxRunning of {cap}")),
            Self::BidTooLow(pool) => {
                Some(format!("its bid is below the reserve price of pool {pool}"))
            }
            Self::Maintenance(when) => Some(when.clone()),
            Self::InterTaskAffinity(violation) => Some(violation.to_string()),
            Self::NotReady
            | Self::DiskPressure
            | Self::Closed
            | Self::GroupElsewhere
            | Self::TooLarge
            | Self::PortTaken(_)
            | Self::Reserved(..)
            | Self::Held(_)
            | Self::Booked(..)
            | Self::Insufficient => None,
        }
    }
}
