//! Builds a reservation's status and Events.

use std::collections::BTreeMap;

use manifests::condition::{self, Condition};
use manifests::kinds::ReservationStatus;
use serde_json::json;

use super::agent_fit::ReservationObstacle;
use super::choice::ReservationChoice;
use super::expiry::{EXPIRING, update_expiring_condition};
use crate::effect::EventRecord;
use crate::model::{CachedReservation, ObjectName};
use crate::ops;
use crate::reconcile::ReconcileWrite;

/// Maximum number of agents that a status message lists individually. If there are more, they are
/// grouped by reason.
const NAMED_MAX: usize = 3;

/// Builds the status for a choice of agents.
pub(super) fn build_status(
    reservation: &CachedReservation,
    choice: &ReservationChoice,
    now_ms: u64,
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
    let mut conditions = reservation.status.conditions.clone();
    let wanted = Condition {
        kind: "Bound".to_owned(),
        status: if phase == "Bound" { "True" } else { "False" }.to_owned(),
        reason: Some(phase.to_owned()),
        message: message.clone(),
        last_transition_time: Some(ops::condition_time(now_ms)),
    };
    condition::set(&mut conditions, wanted);
    update_expiring_condition(reservation, &mut conditions, now_ms);
    ReservationStatus {
        phase: Some(phase.to_owned()),
        bound,
        agents: choice.agents.clone(),
        message,
        conditions,
    }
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
    let expiring = |status: &ReservationStatus| {
        let mut conditions = status.conditions.iter();
        let found = conditions.find(|known| known.kind == EXPIRING);
        found.and_then(|known| known.message.clone())
    };
    let soon = expiring(status).filter(|_| expiring(&reservation.status).is_none());
    let soon =
        soon.map(|message| reservation_event(reservation, false, "ReservationExpires", message));
    phase_event(reservation, status)
        .into_iter()
        .chain(soon)
        .collect()
}

fn phase_event(reservation: &CachedReservation, status: &ReservationStatus) -> Option<EventRecord> {
    if reservation.status.phase == status.phase {
        return None;
    }
    let phase = status.phase.as_deref().unwrap_or_default();
    let (warning, reason) = match phase {
        "Bound" => (false, "ReservationBound"),
        "Degraded" => (true, "ReservationDegraded"),
        _pending => (false, "ReservationPending"),
    };
    let message = status.message.clone();
    let message = message.unwrap_or_else(|| format!("holds on {}", status.agents.join(", ")));
    Some(reservation_event(reservation, warning, reason, message))
}

/// Builds an Event about the reservation.
pub(super) fn reservation_event(
    reservation: &CachedReservation,
    warning: bool,
    reason: &'static str,
    message: String,
) -> EventRecord {
    EventRecord {
        kind: "Reservation",
        namespace: reservation.key.namespace.to_string(),
        name: reservation.key.name.to_string(),
        uid: reservation.meta.uid.clone(),
        framework: None,
        warning,
        reason,
        message,
    }
}

/// Writes the status, on condition that the reservation is unchanged.
pub(super) fn write(reservation: &CachedReservation, status: &ReservationStatus) -> ReconcileWrite {
    // A merge patch keeps omitted fields, so send a cleared message as null.
    let status = json!({
        "phase": status.phase,
        "bound": status.bound,
        "agents": status.agents,
        "message": status.message,
        "conditions": status.conditions,
    });
    ReconcileWrite::status_if_unchanged(reservation, &status)
}
