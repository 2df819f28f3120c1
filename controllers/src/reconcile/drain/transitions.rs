//! Starts and ends drains: on a user's request, for maintenance windows, and when the agent is
//! uncordoned.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Taint;
use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::kinds::{Afterwards, Drain, Maintenance};

use super::taints;
use crate::effect::EventRecord;
use crate::model::CachedAgent;
use crate::object_cache::ObjectCache;
use crate::object_cache::object_ref;
use crate::reconcile::ReconcileWrite;
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// A change to the agent's spec that the drain reconciler makes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum DrainTransition {
    /// Cordon the agent and start draining it.
    Start(Drain),
    /// The agent was uncordoned: cancel the drain and the current maintenance window.
    Cancel,
    /// The maintenance window has ended.
    EndMaintenance(Afterwards),
    /// Set `timeAdded` on new `NoExecute` taints. A toleration's `tolerationSeconds` is measured
    /// from that time.
    TimestampTaints,
}

/// Returns the transition that is due, if any.
pub(super) fn next_transition(agent: &CachedAgent, now: UnixMillis) -> Option<DrainTransition> {
    let undated = |taint: &Taint| taints::evicts(taint) && taint.time_added.is_none();
    if agent.taints.iter().any(undated) {
        return Some(DrainTransition::TimestampTaints);
    }
    let window = agent
        .maintenance
        .iter()
        .find(|window| is_current(window, now));
    match (&agent.drain, window) {
        // In service → draining, for the duration of the window.
        (None, Some(window)) => Some(DrainTransition::Start(Drain {
            since: Some(txn::condition_time(now)),
            deadline: None,
            reason: Some(drain_reason(window)),
            afterwards: Some(if agent.unschedulable {
                Afterwards::StayCordoned
            } else {
                Afterwards::Uncordon
            }),
        })),
        (None, None) => None,
        // Requested → draining.
        (Some(drain), _) if drain.since.is_none() => Some(DrainTransition::Start(Drain {
            since: Some(txn::condition_time(now)),
            ..drain.clone()
        })),
        // Draining → in service, because the agent was uncordoned.
        (Some(_), _) if !agent.unschedulable => Some(DrainTransition::Cancel),
        // Draining → previous state, because the window ended or was removed.
        (Some(drain), None) => drain.afterwards.map(DrainTransition::EndMaintenance),
        (Some(_), Some(_)) => None,
    }
}

/// Returns the drain that is currently in effect.
pub(super) fn active_drain(agent: &CachedAgent) -> Option<&Drain> {
    let drain = agent.drain.as_ref();
    drain.filter(|drain| drain.since.is_some() && agent.unschedulable)
}

/// Whether the deadline of the drain has passed.
pub(super) fn is_past_deadline(cache: &ObjectCache, drain: &Drain, now: UnixMillis) -> bool {
    deadline(cache, drain).is_some_and(|at| at <= now)
}

/// Returns the next time at which a maintenance window starts or ends, or the drain's deadline
/// passes.
pub(super) fn next_wake(
    cache: &ObjectCache,
    agent: &CachedAgent,
    now: UnixMillis,
) -> Option<UnixMillis> {
    let windows = agent.maintenance.iter();
    let edges = windows.flat_map(|window| [&window.from, &window.until]);
    let edges = edges.flatten().map(UnixMillis::from);
    let deadline = agent
        .drain
        .as_ref()
        .and_then(|drain| deadline(cache, drain));
    edges.chain(deadline).filter(|at| *at > now).min()
}

/// Returns the drain's deadline, unless it has none or an outage pauses it.
pub(super) fn deadline(cache: &ObjectCache, drain: &Drain) -> Option<UnixMillis> {
    let since = UnixMillis::from(drain.since.as_ref()?);
    match drain.deadline? {
        // The operator wants the tasks stopped now.
        Span::ZERO => Some(since),
        span => cache.recovery.deadline(HoldScope::Cluster, since, span),
    }
}

/// Whether the maintenance window is in effect. A window without a start has already started, and
/// one without an end lasts until it is removed.
fn is_current(window: &Maintenance, now: UnixMillis) -> bool {
    has_started(window, now) && !has_ended(window, now)
}

fn has_started(window: &Maintenance, now: UnixMillis) -> bool {
    window
        .from
        .as_ref()
        .is_none_or(|from| UnixMillis::from(from) <= now)
}

fn has_ended(window: &Maintenance, now: UnixMillis) -> bool {
    let until = window.until.as_ref();
    until.is_some_and(|until| UnixMillis::from(until) <= now)
}

/// Returns the windows that `keep` accepts.
fn filter_windows(agent: &CachedAgent, keep: impl Fn(&Maintenance) -> bool) -> Vec<&Maintenance> {
    let windows = agent.maintenance.iter();
    windows.filter(|window| keep(window)).collect()
}

fn drain_reason(window: &Maintenance) -> String {
    let until = window.until.as_ref().map(|until| until.0);
    let until = until.map_or(String::new(), |until: Timestamp| format!(" until {until}"));
    format!("maintenance{until}")
}

impl DrainTransition {
    /// Returns the write that applies this transition, with a precondition on the agent's
    /// resourceVersion.
    pub(super) fn write(&self, agent: &CachedAgent, now: UnixMillis) -> ReconcileWrite {
        let spec = match self {
            Self::Start(drain) => json!({ "unschedulable": true, "drain": drain }),
            Self::Cancel => {
                let later = filter_windows(agent, |window| !has_started(window, now));
                json!({ "drain": Value::Null, "maintenance": later })
            }
            Self::EndMaintenance(afterwards) => {
                let left = filter_windows(agent, |window| !has_ended(window, now));
                let cordoned = *afterwards == Afterwards::StayCordoned;
                json!({ "drain": Value::Null, "unschedulable": cordoned, "maintenance": left })
            }
            Self::TimestampTaints => {
                let mut taints = agent.taints.clone();
                let new = taints.iter_mut().filter(|taint| taints::evicts(taint));
                for taint in new {
                    taint
                        .time_added
                        .get_or_insert_with(|| txn::condition_time(now));
                }
                json!({ "taints": taints })
            }
        };
        let object = object_ref(agent);
        let body = json!({ "metadata": txn::preconditions(&agent.meta), "spec": spec });
        let operations = vec![txn::patch_object(&object, body)];
        ReconcileWrite { object, operations }
    }

    /// Returns the Event for the transition, if any.
    pub(super) fn event(&self, agent: &CachedAgent) -> Option<EventRecord> {
        let (reason, message) = match self {
            Self::Start(drain) => {
                let why = drain.reason.as_deref();
                let why = why.map_or(String::new(), |why| format!(": {why}"));
                ("AgentDraining", format!("the agent is being drained{why}"))
            }
            Self::Cancel => (
                "DrainCalledOff",
                "the agent was uncordoned, which cancelled the drain".to_owned(),
            ),
            Self::EndMaintenance(Afterwards::Uncordon) => (
                "MaintenanceOver",
                "maintenance ended: the agent accepts tasks again".to_owned(),
            ),
            Self::EndMaintenance(Afterwards::StayCordoned) => (
                "MaintenanceOver",
                "maintenance ended: the agent stays cordoned, as it was before".to_owned(),
            ),
            Self::TimestampTaints => return None,
        };
        Some(agent_event(agent, reason, message))
    }
}

/// Builds an Event about the agent.
pub(super) fn agent_event(
    agent: &CachedAgent,
    reason: &'static str,
    message: String,
) -> EventRecord {
    EventRecord {
        kind: "Agent",
        namespace: String::new(),
        name: agent.name.to_string(),
        uid: agent.meta.uid.clone(),
        framework: None,
        warning: false,
        reason,
        message,
    }
}
