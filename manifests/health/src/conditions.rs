//! The table in which each condition declares whether it is a problem.
//!
//! Tasks, Pods and workloads are not in it: their conditions repeat a state that `run.rs` and
//! `workload.rs` judge.

use jiff::{SignedDuration, Timestamp};
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::agent;

use self::ConditionMeaning::{Informs, ProblemIfFalse, ProblemIfTrue, StuckIfFalse, StuckIfTrue};
use crate::level::HealthLevel::{Degraded, Failing};
use crate::level::{Health, HealthLevel};

/// How long an object may be pending or terminating before that is a problem. It is twice the
/// default grace period of a Pod, for which a claim or a namespace waits.
pub const STUCK_AFTER: SignedDuration = SignedDuration::from_mins(1);

/// What a condition says about its object's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConditionMeaning {
    /// Nothing: the state is intended, or is reported in another way.
    Informs,
    /// The health's reason is the condition's type.
    ProblemIfTrue(HealthLevel),
    /// The health's reason is the condition's reason.
    ProblemIfFalse(HealthLevel),
    /// A step that is normal at first, and `Degraded` after [`STUCK_AFTER`].
    StuckIfTrue,
    /// The same, for a condition that is False until the step is done.
    StuckIfFalse,
}

/// The types of one kind's conditions.
type KindConditions = &'static [(&'static str, ConditionMeaning)];

const AGENT: KindConditions = &[
    // The phase says whether it is unreachable, and a shutdown is intended.
    ("Ready", Informs),
    (agent::STARTS_FAILING, ProblemIfTrue(Failing)),
    (agent::SOME_STARTS_FAILING, ProblemIfTrue(Degraded)),
    (agent::NETWORK_UNAVAILABLE, ProblemIfTrue(Failing)),
    (agent::NETWORK_DEGRADED, ProblemIfTrue(Failing)),
    (agent::NETWORK_POLICY_UNENFORCED, ProblemIfTrue(Failing)),
    (agent::ADDRESS_UNAVAILABLE, ProblemIfTrue(Failing)),
    (agent::DUPLICATE_HOST, ProblemIfTrue(Failing)),
    (agent::GPU_DRIVER_UNAVAILABLE, ProblemIfTrue(Failing)),
    (agent::GPU_FAILING, ProblemIfTrue(Degraded)),
    (agent::AUTHENTICATION_FAILED, ProblemIfTrue(Failing)),
    (agent::CLOCK_SKEWED, ProblemIfTrue(Degraded)),
    (agent::DISK_PRESSURE, ProblemIfTrue(Degraded)),
    ("MemoryPressure", ProblemIfTrue(Degraded)),
    ("PIDPressure", ProblemIfTrue(Degraded)),
    (agent::TASKS_REPLACED, ProblemIfFalse(Degraded)),
    (agent::FRAMEWORKS_NOTIFIED, ProblemIfFalse(Degraded)),
    // A drain waits for tasks to finish, for as long as the operator allows.
    (agent::DRAINED, Informs),
];

const AGENT_GROUP: KindConditions = &[
    ("Ready", ProblemIfFalse(Failing)),
    (agent::DUPLICATE_HOST, ProblemIfTrue(Failing)),
    ("ScalingLimited", Informs),
    ("Standby", Informs),
];

/// A controller copies the conditions of a Volume to its claim.
const VOLUME_AND_CLAIM: KindConditions = &[
    // It repeats the phase and `FileSystemFailed`. The phase `Lost` is a problem of any kind.
    ("Ready", Informs),
    ("FileSystemFailed", ProblemIfTrue(Failing)),
    (stoa_manifests::storage::FILLING_UP, ProblemIfTrue(Degraded)),
    // It is a permanent property of the host's file system.
    ("SpaceNotReserved", Informs),
    (stoa_manifests::storage::import::IMPORTED, Informs),
    ("Resizing", StuckIfTrue),
    // It waits for a Pod that mounts the claim.
    (stoa_manifests::csi::RESIZE_PENDING, Informs),
    ("ControllerResizeError", ProblemIfTrue(Degraded)),
];

const AUTOSCALER: KindConditions = &[
    ("AbleToScale", StuckIfFalse),
    ("ScalingActive", StuckIfFalse),
    ("ScalingLimited", Informs),
];

const DEFINITION: KindConditions = &[
    ("NamesAccepted", ProblemIfFalse(Failing)),
    ("Established", StuckIfFalse),
    ("Terminating", Informs),
];

/// The phase of a Reservation repeats `Bound` and `Confirmed`.
const RESERVATION: KindConditions = &[
    ("Bound", Informs),
    ("Confirmed", Informs),
    ("Expiring", Informs),
    ("Extended", ProblemIfFalse(Degraded)),
    ("PoolMissing", StuckIfTrue),
];

/// The tasks of a group show their own waits and failures.
const TASK_GROUP: KindConditions = &[
    ("Created", ProblemIfFalse(Failing)),
    ("Complete", Informs),
    ("Failed", Informs),
    ("Reconciling", Informs),
    ("Stalled", Informs),
];

fn declared(kind: &str) -> KindConditions {
    match kind {
        "APIService" => &[("Available", StuckIfFalse)],
        "Agent" => AGENT,
        "AgentGroup" => AGENT_GROUP,
        "CustomResourceDefinition" => DEFINITION,
        "Framework" => &[("Ready", StuckIfFalse), ("Ended", Informs)],
        "HorizontalPodAutoscaler" => AUTOSCALER,
        "PersistentVolumeClaim" | "Volume" => VOLUME_AND_CLAIM,
        "Reservation" => RESERVATION,
        "ResourcePool" => &[("Guaranteed", StuckIfFalse)],
        "Service" => &[("ExternalIPsUnapproved", ProblemIfTrue(Failing))],
        "TaskGroup" => TASK_GROUP,
        _ => &[],
    }
}

/// Returns true if the table has this condition of the kind.
#[must_use]
pub fn is_declared(kind: &str, condition: &str) -> bool {
    declared(kind).iter().any(|(name, _)| *name == condition)
}

/// Conditions that are not in the table follow the conventions of Kubernetes.
fn meaning(kind: &str, condition: &str) -> ConditionMeaning {
    if let Some((_, meaning)) = declared(kind).iter().find(|(name, _)| *name == condition) {
        return *meaning;
    }
    let is_positive = ["Ready", "Healthy", "Available"]
        .iter()
        .any(|end| condition.ends_with(end));
    match (kind, condition) {
        ("Agent", _) if is_positive => ProblemIfFalse(Degraded),
        // As those of node-problem-detector, such as `KernelDeadlock`.
        ("Agent", _) => ProblemIfTrue(Degraded),
        (_, "Ready" | "Available" | "Programmed") => StuckIfFalse,
        (_, "Stalled" | "Degraded") => StuckIfTrue,
        // These are verdicts of a Gateway API controller, and not steps.
        (_, "Accepted" | "ResolvedRefs") => ProblemIfFalse(Degraded),
        (_, "Conflicted") => ProblemIfTrue(Degraded),
        _ => Informs,
    }
}

/// Returns those conditions of an object of this kind that report a problem.
pub fn problems<'a>(
    kind: &'a str,
    conditions: &'a [Condition],
    now: Timestamp,
) -> impl Iterator<Item = (&'a Condition, Health)> {
    let judged = conditions
        .iter()
        .map(move |one| (one, of_condition(kind, one, now)));
    judged.filter(|(_, health)| health.is_problem())
}

/// Like [`problems`], for an Agent. None of its conditions depends on the time.
pub fn agent_problems(conditions: &[Condition]) -> impl Iterator<Item = &Condition> {
    problems("Agent", conditions, Timestamp::MAX).map(|(one, _)| one)
}

/// Returns the types of an Agent's conditions that can report a problem.
pub fn agent_problem_types() -> impl Iterator<Item = &'static str> {
    let judged = AGENT.iter().filter(|(_, meaning)| *meaning != Informs);
    judged.map(|(name, _)| *name)
}

fn of_condition(kind: &str, condition: &Condition, now: Timestamp) -> Health {
    let since = condition.last_transition_time.as_ref().map(|at| at.0);
    let reason = || match (&*condition.status, condition.reason.as_deref()) {
        ("True", _) => condition.kind.clone(),
        (_, None | Some("")) => format!("Not{}", condition.kind),
        (_, Some(reason)) => reason.to_owned(),
    };
    match (meaning(kind, &condition.kind), &*condition.status) {
        // The target of an autoscaler was scaled to zero.
        _ if condition.reason.as_deref() == Some("ScalingDisabled") => HealthLevel::Stopped.into(),
        _ if kind == "Framework" && condition.reason.as_deref() == Some("Ended") => {
            HealthLevel::Stopped.into()
        }
        (ProblemIfTrue(level), "True") | (ProblemIfFalse(level), "False") => Health {
            reason: reason(),
            ..level.into()
        },
        (StuckIfTrue, "True") | (StuckIfFalse, "False") => Health::stuck(&reason(), since, now),
        _ => HealthLevel::Healthy.into(),
    }
}
