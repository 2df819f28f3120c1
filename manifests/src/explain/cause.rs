//! `Cause`: the reasons why a task cannot be placed, and their categories.

use serde::{Deserialize, Serialize};

/// Why a task cannot be placed on an agent. Each reason has its own variant.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, PartialOrd, Ord,
)]
pub enum Cause {
    /// The framework does not exist.
    #[default]
    NoFramework,
    /// The framework's pool does not exist.
    NoPool,
    /// The framework's namespace may not use its pool.
    PoolDenied,
    /// There are no agents.
    NoAgents,
    /// The agent is not ready.
    AgentNotReady,
    /// The agent has no Pod network.
    NetworkUnavailable,
    /// The agent is short of memory or process ids.
    AgentPressure,
    /// The cluster was restored, and an agent that may run the task has not reported.
    AwaitingReports,
    /// The agent is cordoned.
    Cordoned,
    /// The agent is being drained.
    Draining,
    /// The agent's host is about to end.
    HostEnding,
    /// The agent is being removed from its group.
    LeavingGroup,
    /// The agent is in maintenance, or will be before the task ends.
    Maintenance,
    /// The agent's disk is nearly full.
    DiskPressure,
    /// A constraint is not satisfied.
    Constraint,
    /// The agent lacks an ability that the task needs.
    MissingAbility,
    /// The agent matches no term of the node affinity.
    NodeAffinity,
    /// The agent has a taint that the task does not tolerate.
    Taint,
    /// An affinity or spread rule between tasks is not met.
    TaskAffinity,
    /// The task's scheduler gets no offers from the agent, or has chosen another.
    NotOffered,
    /// The agent runs in another cluster, and the task must not.
    BorrowedAgent,
    /// A requested port is a Service's node port.
    NodePort,
    /// The agent has too few GPUs of the requested kind.
    MissingGpu,
    /// The agent does not have the task's reservation.
    OutsideReservation,
    /// The task exceeds the agent's total capacity.
    TooLarge,
    /// The resource request is invalid.
    InvalidRequest,
    /// The group does not fit on the agents even when they are empty.
    GroupTooLarge,
    /// The task exceeds the reservation in which it must run.
    ReservationTooSmall,
    /// The resources are in use by other tasks.
    Insufficient,
    /// The tasks that are preempted for it have not stopped yet.
    Preempting,
    /// A requested port is in use.
    PortTaken,
    /// The task's reservation has too little free.
    ReservationFull,
    /// The agent has too few free Pod addresses.
    NoAddress,
    /// The GPUs of the requested kind are in use.
    NoFreeGpu,
    /// The agent's CSI plugin can attach no more volumes.
    CsiVolumeLimit,
    /// The resources are reserved for another pool.
    Reserved,
    /// The reservation in which the task must run cannot take it.
    ReservationUnavailable,
    /// The resources are in a reservation that the task refuses.
    RefusedReservation,
    /// The resources are kept for a reservation that starts later.
    Booked,
    /// The resources are kept for the Pods of DaemonSets.
    HeldForDaemons,
    /// The resources are held back for another pool's guarantee.
    Guaranteed,
    /// The pool has reached its limit.
    QuotaLimit,
    /// The pool runs as many tasks as it may.
    MaxRunning,
    /// The rest of the pool's limit is kept for a task that has waited long.
    LimitHeld,
    /// A ResourceQuota of the namespace has too little left.
    ResourceQuota,
    /// The bid is below the pool's reserve price.
    BidTooLow,
    /// Other pools come first under fair sharing.
    FairShare,
    /// The resources are kept for a task that has waited long.
    HeldForLargeTask,
    /// The task is waiting for its retry backoff.
    Backoff,
    /// Other tasks of the group do not fit.
    Group,
    /// Not all tasks of the group are pending yet.
    GroupIncomplete,
    /// The tasks of the group must share an agent, and cannot.
    GroupConflict,
    /// The spec was changed after its launch.
    SpecChanged,
    /// A claim is not bound, or the agent that has a volume cannot take the task.
    Volume,
    /// The agent has no plugin for the CSI driver of a claim.
    MissingCsiDriver,
    /// A cause that this program does not know.
    #[serde(other)]
    Unknown,
}

impl Cause {
    /// Returns the most general cause of the same kind. Metrics count tasks by it.
    #[must_use]
    pub const fn category(self) -> Self {
        match self {
            Self::NoFramework | Self::NoPool | Self::PoolDenied => Self::NoFramework,
            Self::AgentNotReady
            | Self::NetworkUnavailable
            | Self::AgentPressure
            | Self::AwaitingReports => Self::AgentNotReady,
            Self::Cordoned
            | Self::Draining
            | Self::HostEnding
            | Self::LeavingGroup
            | Self::Maintenance => Self::Cordoned,
            Self::Constraint
            | Self::MissingAbility
            | Self::NodeAffinity
            | Self::Taint
            | Self::TaskAffinity
            | Self::NotOffered
            | Self::BorrowedAgent
            | Self::NodePort
            | Self::MissingGpu
            | Self::OutsideReservation => Self::Constraint,
            Self::TooLarge
            | Self::InvalidRequest
            | Self::GroupTooLarge
            | Self::ReservationTooSmall => Self::TooLarge,
            Self::Insufficient
            | Self::Preempting
            | Self::PortTaken
            | Self::ReservationFull
            | Self::NoAddress
            | Self::NoFreeGpu
            | Self::CsiVolumeLimit => Self::Insufficient,
            Self::Reserved
            | Self::ReservationUnavailable
            | Self::RefusedReservation
            | Self::Booked
            | Self::HeldForDaemons => Self::Reserved,
            Self::QuotaLimit
            | Self::MaxRunning
            | Self::LimitHeld
            | Self::ResourceQuota
            | Self::BidTooLow => Self::QuotaLimit,
            Self::FairShare | Self::HeldForLargeTask => Self::FairShare,
            Self::Group | Self::GroupIncomplete | Self::GroupConflict | Self::SpecChanged => {
                Self::Group
            }
            Self::Volume | Self::MissingCsiDriver => Self::Volume,
            Self::NoAgents
            | Self::DiskPressure
            | Self::Guaranteed
            | Self::Backoff
            | Self::Unknown => self,
        }
    }
}
