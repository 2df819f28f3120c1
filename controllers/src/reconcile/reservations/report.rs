//! Builds a reservation's status and Events.

use std::collections::BTreeMap;

use serde_json::json;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::{PlannedAgent, ReservationStatus};

use super::choice::ReservationChoice;
use super::expiry::{EXPIRING, update_expiring_condition};
use super::obstacle::ReservationObstacle;
use super::reservation_event;
use crate::effect::EventRecord;
use crate::model::{CachedReservation, ObjectName};
use crate::reconcile::ReconcileWrite;
use crate::time::UnixMillis;
use crate::txn;

/// Maximum number of agents that a status message lists individually. If there are more, they are
/// grouped by reason.
const NAMED_MAX: usize = 3;

/// The condition that is present while the reservation's pool does not exist.
const POOL_MISSING: &str = "PoolMissing";

/// Builds the status for a choice of agents.
pub(super) fn build_status(
    reservation: &CachedReservation,
    choice: &ReservationChoice,
    now: UnixMillis,
) -> ReservationStatus {
    let bound = u32::try_from(choice.agents.len()).unwrap_or(u32::MAX);
    let whole = choice.lost == 0 && choice.lacking.is_empty() && choice.error.is_none();
    let was_bound = ["Bound", "Degraded"]
        .map(Some)
        .contains(&reservation.status.phase.as_deref());
    let phase = if whole && choice.agents.len() >= reservation.count {
        "Bound"
    } else if was_bound {
        "Degraded"
    } else {
        "Pending"
    };
    let message = (phase != "Bound").then(|| {
        format!(
            "{bound} of {} agents: {}",
            reservation.count,
            explain(choice, &reservation.key.namespace)
        )
    });
    // Tasks are evicted from the planned agents until the reservation has had its resources.
    let mut planned = reservation.status.planned.clone();
    planned.retain(|agent| phase != "Bound" && choice.agents.contains(&agent.name));
    let status = ReservationStatus {
        phase: Some(phase.to_owned()),
        bound,
        agents: choice.agents.clone(),
        planned,
        ends_at: None,
        earliest_start: None,
        message,
        waiting: if phase == "Bound" {
            None
        } else {
            choice.waiting.clone()
        },
        conditions: reservation.status.conditions.clone(),
    };
    with_conditions(status, reservation, choice, now)
}

/// What is known about a reservation before its start.
pub(super) struct AdvanceReport {
    /// Whether it is confirmed.
    pub(super) is_whole: bool,
    pub(super) planned: Vec<PlannedAgent>,
    /// If it is not: when it would fit, and from when agent groups start hosts for it.
    pub(super) earliest: Option<UnixMillis>,
    pub(super) growth_at: Option<UnixMillis>,
}

/// Builds the status of a reservation that has yet to start.
pub(super) fn build_advance_status(
    reservation: &CachedReservation,
    choice: &ReservationChoice,
    report: AdvanceReport,
    now: UnixMillis,
) -> ReservationStatus {
    let phase = if report.is_whole {
        ReservationStatus::CONFIRMED
    } else {
        ReservationStatus::UNCONFIRMED
    };
    let is_growing = report.growth_at.is_some_and(|at| at <= now);
    let message = (!report.is_whole).then(|| {
        let found = choice.agents.len() - choice.lacking.len();
        let count = reservation.count;
        let reasons = explain(choice, &reservation.key.namespace);
        let earliest = report.earliest.map(txn::format_time);
        let growth = report.growth_at.map(txn::format_time);
        let parts = [
            Some(format!("{found} of {count} agents: {reasons}")),
            earliest.map(|at| format!("it would fit from {at}")),
            growth.map(|at| format!("agent groups start hosts for it from {at}, if they can")),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join("; ")
    });
    let mut conditions = reservation.status.conditions.clone();
    let reason = if is_growing {
        CachedReservation::WAITING_FOR_HOSTS
    } else {
        phase
    };
    let confirmed = new_condition(ReservationStatus::CONFIRMED, report.is_whole, reason, now);
    let confirmed = Condition {
        message: message.clone(),
        ..confirmed
    };
    condition::set(&mut conditions, confirmed);
    let status = ReservationStatus {
        phase: Some(phase.to_owned()),
        planned: report.planned,
        earliest_start: report.earliest.map(txn::condition_time),
        message,
        conditions,
        ..ReservationStatus::default()
    };
    with_conditions(status, reservation, choice, now)
}

pub(super) fn new_condition(kind: &str, is_true: bool, reason: &str, now: UnixMillis) -> Condition {
    Condition {
        kind: kind.to_owned(),
        status: if is_true { "True" } else { "False" }.to_owned(),
        reason: Some(reason.to_owned()),
        message: None,
        last_transition_time: Some(txn::condition_time(now)),
    }
}

/// Sets the conditions that every reservation has, and adds the warning about a missing pool.
fn with_conditions(
    mut status: ReservationStatus,
    reservation: &CachedReservation,
    choice: &ReservationChoice,
    now: UnixMillis,
) -> ReservationStatus {
    let phase = status.phase.as_deref().unwrap_or_default();
    let bound = Condition {
        message: status.message.clone(),
        ..new_condition("Bound", phase == "Bound", phase, now)
    };
    if reservation.starts_at.is_some() && !status.is_ahead() {
        // Scripts that wait for the confirmation must not miss it because the reservation has started.
        let is_kept = phase == "Bound" || !status.planned.is_empty();
        let confirmed = new_condition(ReservationStatus::CONFIRMED, is_kept, phase, now);
        condition::set(&mut status.conditions, confirmed);
    }
    condition::set(&mut status.conditions, bound);
    update_expiring_condition(reservation, &mut status.conditions, now);
    let warning = choice.is_pool_missing.then(|| {
        let pool = &reservation.pool;
        format!("pool {pool} does not exist, so no task can use the reserved resources")
    });
    update_pool_condition(&mut status.conditions, warning.clone(), now);
    let message = status.message.take().into_iter().chain(warning);
    status.message = message.reduce(|first, second| format!("{first}; {second}"));
    status
}

/// Sets the `PoolMissing` condition, or removes it if there is no warning.
fn update_pool_condition(
    conditions: &mut Vec<Condition>,
    warning: Option<String>,
    now: UnixMillis,
) {
    if warning.is_none() {
        conditions.retain(|known| known.kind != POOL_MISSING);
        return;
    }
    let wanted = Condition {
        message: warning,
        ..new_condition(POOL_MISSING, true, "PoolNotFound", now)
    };
    condition::set(conditions, wanted);
}

fn explain(choice: &ReservationChoice, namespace: &str) -> String {
    if let Some(never) = &choice.error {
        return never.clone();
    }
    let reasons: Vec<&(ObjectName, ReservationObstacle)> =
        choice.lacking.iter().chain(&choice.rejected).collect();
    if reasons.is_empty() {
        return "there are no other agents".to_owned();
    }
    if reasons.len() <= NAMED_MAX {
        let one = |(agent, reason): &&(ObjectName, ReservationObstacle)| {
            format!("agent {agent} {}", reason.describe(namespace))
        };
        return reasons.iter().map(one).collect::<Vec<_>>().join("; ");
    }
    let mut groups: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    for (agent, reason) in reasons {
        let example = || (0, format!("agent {agent} {}", reason.describe(namespace)));
        groups
            .entry(reason.describe_plural())
            .or_insert_with(example)
            .0 += 1;
    }
    let mut groups: Vec<(usize, &str, String)> = groups
        .into_iter()
        .map(|(what, (count, example))| (count, what, example))
        .collect();
    // Most frequent reason first. The sort is stable.
    groups.sort_by_key(|group| std::cmp::Reverse(group.0));
    let line = |(count, what, example): &(usize, &str, String)| match count {
        1 => example.clone(),
        count => format!("{count} agents {what} ({example})"),
    };
    groups.iter().map(line).collect::<Vec<_>>().join("; ")
}

/// Returns the Events for a status change.
pub(super) fn events(
    reservation: &CachedReservation,
    status: &ReservationStatus,
) -> Vec<EventRecord> {
    let on_new_condition = |kind: &str, warning: bool, reason: &'static str| {
        let [before, now] = [&reservation.status, status]
            .map(|status| status.conditions.iter().find(|known| known.kind == kind));
        if before.is_some() {
            return None;
        }
        let message = now?.message.clone()?;
        Some(reservation_event(reservation, warning, reason, message))
    };
    let events = [
        phase_event(reservation, status),
        on_new_condition(EXPIRING, false, "ReservationExpires"),
        on_new_condition(POOL_MISSING, true, "ReservationPoolMissing"),
    ];
    events.into_iter().flatten().collect()
}

fn phase_event(reservation: &CachedReservation, status: &ReservationStatus) -> Option<EventRecord> {
    if reservation.status.phase == status.phase {
        return None;
    }
    let phase = status.phase.as_deref().unwrap_or_default();
    let (warning, reason) = match phase {
        "Bound" => (false, "ReservationBound"),
        "Degraded" => (true, "ReservationDegraded"),
        ReservationStatus::CONFIRMED => (false, "ReservationConfirmed"),
        ReservationStatus::UNCONFIRMED => (true, "ReservationUnconfirmed"),
        _pending => (false, "ReservationPending"),
    };
    let message = if phase != "Bound"
        && let Some(message) = &status.message
    {
        message.clone()
    } else if status.is_ahead() {
        let agents = status.planned.iter().map(|agent| &*agent.name);
        format!("is planned on {}", Vec::from_iter(agents).join(", "))
    } else {
        format!("holds on {}", status.agents.join(", "))
    };
    Some(reservation_event(reservation, warning, reason, message))
}

/// Writes the status, on condition that the reservation is unchanged.
pub(super) fn write(reservation: &CachedReservation, status: &ReservationStatus) -> ReconcileWrite {
    // A merge patch keeps omitted fields, so send a cleared message as null.
    let status = json!({
        "phase": status.phase,
        "bound": status.bound,
        "agents": status.agents,
        "planned": Some(&status.planned).filter(|all| !all.is_empty()),
        "endsAt": status.ends_at,
        "earliestStart": status.earliest_start,
        "message": status.message,
        "waiting": txn::merge_patch(&reservation.status.waiting, &status.waiting),
        "conditions": status.conditions,
    });
    ReconcileWrite::status_if_unchanged(reservation, &status)
}
