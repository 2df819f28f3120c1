//! Why the accept of an offer is refused, and the rules that a scheduler can apply first.

mod gang;
mod review;
mod scores;
mod wait_reasons;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Toleration;
use serde::{Deserialize, Serialize};

pub use self::gang::GangId;
#[doc(hidden)]
pub use self::gang::GangMember;
#[doc(hidden)]
pub use self::review::{LaunchRefusal, LaunchReview, LaunchVerdict, OfferLaunch, ReviewedTask};
#[doc(hidden)]
pub use self::scores::{
    AgentScore, CostStep, FreeCapacity, PlacementScores, PoolHeadroom, ScoredTask,
};
#[doc(hidden)]
pub use self::wait_reasons::WaitReasons;
use crate::dependency::{WorkKind, applies_to_next_run, first_unmet};
use crate::duration::Span;
use crate::feasibility::{AgentProperties, Infeasibility, TaskRequirements, maintenance_conflict};
use crate::kinds::{AbilitySet, Maintenance, OfferSpec, TaskSpec, TaskStatus};
use crate::lifecycle::{self, TaskState};
use crate::resources::{CPUS, MEM, ResourceShortfall};

/// The annotation with which a Pod names its pool.
#[doc(hidden)]
pub const POOL_ANNOTATION: &str = "stoa.dev/pool";

/// Why an accept is refused. It is the `reason` of a cause in the response's `details`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RefusalCause {
    /// The offer was accepted, declined or withdrawn, or has expired.
    OfferEnded,
    /// The task was launched, changed, killed or deleted.
    TaskNotPending,
    /// The task waits for its next retry.
    TaskInBackoff,
    /// The task's Pod has scheduling gates, or the task waits for a dependency.
    TaskGated,
    /// The agent is now cordoned, unreachable or in maintenance, or has a taint that is not tolerated.
    AgentUnavailable,
    /// The offer does not meet the task's constraints, node affinity, features, pool or expected duration.
    AgentUnsuitable,
    /// The offer lacks resources or ports.
    InsufficientResources,
    /// A claim of the task cannot be used on the agent.
    ClaimUnavailable,
    /// A gang would start in part, or on several agents although it needs one.
    IncompleteGang,
    /// Another task has the name of a new one.
    AlreadyExists,
    /// A permission, quota, policy or webhook forbids it.
    Forbidden,
    /// The request or a new task is invalid.
    Invalid,
    /// A required inter-task affinity, anti-affinity or topology spread would be broken.
    AffinityViolated,
    /// The agent does not have a Volume that the task mounts.
    VolumeUnavailable,
    /// The capacity is kept for a reservation or for other work.
    CapacityHeld,
    /// The pool runs as many tasks as its `maxRunning` allows.
    MaxRunningReached,
    /// The task's bid is below the reserve price of the pool.
    BidTooLow,
}

/// A rule that an accept breaks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct AcceptRefusal {
    /// The rule.
    pub cause: RefusalCause,
    /// The path of the task's field that breaks it, or empty.
    pub field: String,
    /// What is wrong.
    pub message: String,
}

impl RefusalCause {
    const ALL: [Self; 17] = [
        Self::OfferEnded,
        Self::TaskNotPending,
        Self::TaskInBackoff,
        Self::TaskGated,
        Self::AgentUnavailable,
        Self::AgentUnsuitable,
        Self::InsufficientResources,
        Self::ClaimUnavailable,
        Self::IncompleteGang,
        Self::AlreadyExists,
        Self::Forbidden,
        Self::Invalid,
        Self::AffinityViolated,
        Self::VolumeUnavailable,
        Self::CapacityHeld,
        Self::MaxRunningReached,
        Self::BidTooLow,
    ];

    /// Returns the `reason` in a response.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::OfferEnded => "OfferEnded",
            Self::TaskNotPending => "TaskNotPending",
            Self::TaskInBackoff => "TaskInBackoff",
            Self::TaskGated => "TaskGated",
            Self::AgentUnavailable => "AgentUnavailable",
            Self::AgentUnsuitable => "AgentUnsuitable",
            Self::InsufficientResources => "InsufficientResources",
            Self::ClaimUnavailable => "ClaimUnavailable",
            Self::IncompleteGang => "IncompleteGang",
            Self::AlreadyExists => "AlreadyExists",
            Self::Forbidden => "Forbidden",
            Self::Invalid => "Invalid",
            Self::AffinityViolated => "AffinityViolated",
            Self::VolumeUnavailable => "VolumeUnavailable",
            Self::CapacityHeld => "CapacityHeld",
            Self::MaxRunningReached => "MaxRunningReached",
            Self::BidTooLow => "BidTooLow",
        }
    }

    /// Returns the cause that has this `reason`.
    #[must_use]
    pub fn from_reason(reason: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.reason() == reason)
    }

    /// Returns a refusal with this cause.
    #[must_use]
    pub fn because(self, message: impl Into<String>) -> AcceptRefusal {
        AcceptRefusal {
            cause: self,
            field: String::new(),
            message: message.into(),
        }
    }
}

impl AcceptRefusal {
    /// Returns the refusal of a task that needs more than the others leave of an offer.
    #[must_use]
    pub fn shortfall(all: &[ResourceShortfall]) -> Self {
        let texts: Vec<String> = all.iter().map(ToString::to_string).collect();
        RefusalCause::InsufficientResources
            .because(format!("{} of what was offered", texts.join("; ")))
            .at("spec.resources")
    }

    /// Names the field that breaks the rule.
    #[must_use]
    pub fn at(self, field: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            ..self
        }
    }
}

/// Checks that a task can start now, on whichever agent.
///
/// # Errors
/// It is not pending, is gated or is in backoff.
pub fn check_pending(
    name: &str,
    is_deleting: bool,
    spec: &TaskSpec,
    status: &TaskStatus,
    now: Timestamp,
) -> Result<(), AcceptRefusal> {
    let refuse =
        |cause: RefusalCause, text: &str| Err(cause.because(format!("task {name} {text}")));
    if status.state != TaskState::Pending {
        return refuse(
            RefusalCause::TaskNotPending,
            &format!("is {}, not Pending", status.state),
        );
    }
    if is_deleting || spec.killed {
        return refuse(RefusalCause::TaskNotPending, "is being killed or deleted");
    }
    if spec.pod.as_ref().is_some_and(|pod| pod.gated) {
        return refuse(
            RefusalCause::TaskGated,
            "runs a Pod that has scheduling gates or waits for a binding",
        );
    }
    if let Some(after) = &spec.after
        && applies_to_next_run(spec, status)
        && let Some(unmet) = first_unmet(&after.dependencies(WorkKind::Task), &status.conditions)
    {
        let text = format!("waits for {}", unmet.parent);
        return refuse(RefusalCause::TaskGated, &text);
    }
    match &status.not_before {
        // A backoff longer than the task's policy allows comes from a wrong clock, and is ignored.
        Some(at) if at.0 > now && lifecycle::overlong_backoff(spec, status, ms(now)).is_none() => {
            refuse(
                RefusalCause::TaskInBackoff,
                &format!("waits until {} before its next run", at.0),
            )
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that an agent with these maintenance windows suits a task. `tolerations` are those of the
/// framework and of the pool.
///
/// # Errors
/// `AgentUnavailable` for a taint, and otherwise `AgentUnsuitable`.
#[doc(hidden)]
pub fn check_agent(
    agent: &AgentProperties<'_>,
    windows: &[Maintenance],
    task: &TaskSpec,
    tolerations: [&[Toleration]; 2],
    now: Timestamp,
) -> Result<(), AcceptRefusal> {
    let requests = task.resources.exact().unwrap_or_default();
    let requirements = TaskRequirements {
        constraints: &task.constraints,
        abilities: AbilitySet::required_by(task),
        is_bridged: task
            .network
            .as_ref()
            .is_some_and(|own| own.mode == "Bridge"),
        affinity: task.affinity.as_deref(),
        tolerations: [&task.tolerations, tolerations[0], tolerations[1]],
        has_requests: [CPUS, MEM].iter().any(|name| !requests.get(name).is_zero()),
    };
    let name = agent.name;
    agent
        .check(&requirements)
        .map_err(|unmet| unsuitable(name, &unmet))?;
    match maintenance_conflict(windows, task.expected_duration.map(Span::ms), ms(now)) {
        Some(phrase) => Err(RefusalCause::AgentUnsuitable
            .because(format!("agent {name} {phrase}"))
            .at("spec.expectedDuration")),
        None => Ok(()),
    }
}

/// Returns the refusal of a task whose requirement the agent does not meet.
#[must_use]
#[doc(hidden)]
pub fn unsuitable(agent: &str, unmet: &Infeasibility) -> AcceptRefusal {
    let text = format!("agent {agent} {unmet}");
    match unmet {
        Infeasibility::Tainted(_) => RefusalCause::AgentUnavailable.because(text),
        Infeasibility::Constraint(_) => RefusalCause::AgentUnsuitable
            .because(format!("agent {agent} does not suit a task that {unmet}"))
            .at("spec.constraints"),
        Infeasibility::Affinity => RefusalCause::AgentUnsuitable
            .because(text)
            .at("spec.affinity"),
        Infeasibility::MissingAbility(_) | Infeasibility::NetworkUnavailable(_) => {
            RefusalCause::AgentUnsuitable.because(text).at("spec")
        }
    }
}

/// Checks that a task suits what an offer shows of its agent. `attributes` are the offer's labels and attributes.
/// Only the allocator knows taints, storage and other tasks.
///
/// # Errors
/// `AgentUnsuitable`.
#[doc(hidden)]
pub fn check_offer(
    offer: &OfferSpec,
    attributes: &BTreeMap<String, String>,
    task: &TaskSpec,
    now: Timestamp,
) -> Result<(), AcceptRefusal> {
    let agent = AgentProperties {
        name: &offer.agent,
        attributes,
        abilities: AbilitySet::without(&offer.missing_abilities),
        taints: &[],
        conditions: &[],
    };
    check_agent(&agent, offer.maintenance.as_slice(), task, [&[], &[]], now)
}

/// Checks that the task of this namespace and name may take the offer's resources.
///
/// # Errors
/// `CapacityHeld` if they are kept for another task, and `AgentUnsuitable` for its `reservationAffinity`.
#[doc(hidden)]
pub fn check_reservation(
    offer: &OfferSpec,
    (namespace, name): (&str, &str),
    task: &TaskSpec,
) -> Result<(), AcceptRefusal> {
    if let Some(owner) = offer.reserved_for.as_ref().filter(|owner| *owner != name) {
        let text = format!("the offer's reservation is kept for task {owner}");
        return Err(RefusalCause::CapacityHeld.because(text));
    }
    let Some(affinity) = &task.reservation_affinity else {
        return Ok(());
    };

    let source = offer.reservation.as_deref();
    let is_allowed = match source.and_then(|key| key.split_once('/')) {
        Some(reservation) => affinity.allows(namespace, reservation),
        None => affinity.only.is_none(),
    };
    if is_allowed {
        return Ok(());
    }
    let text = match &affinity.only {
        Some(only) => format!("task {name} runs only in reservation {only}"),
        None => format!("task {name} refuses the offer's reservation"),
    };
    Err(RefusalCause::AgentUnsuitable
        .because(text)
        .at("spec.reservationAffinity"))
}

/// Checks that a Pod's task gets an offer of the pool in its [`POOL_ANNOTATION`], if it has one.
///
/// # Errors
/// `AgentUnsuitable`.
#[doc(hidden)]
pub fn check_pool(
    task: &TaskSpec,
    named: Option<&str>,
    offered: &str,
) -> Result<(), AcceptRefusal> {
    let Some(named) = named.filter(|named| task.pod.is_some() && *named != offered) else {
        return Ok(());
    };
    let text = format!("{named:?}: the offer is for pool {offered:?}");
    Err(RefusalCause::AgentUnsuitable
        .because(text)
        .at(format!("metadata.annotations[{POOL_ANNOTATION}]")))
}

fn ms(time: Timestamp) -> u64 {
    u64::try_from(time.as_millisecond()).unwrap_or(0)
}
