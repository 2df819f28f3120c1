//! What people are told of a reservation: its status, and events.

use std::collections::BTreeMap;

use manifests::condition::{self, Condition};
use manifests::kinds::ReservationStatus;
use serde_json::json;

use super::choice::Choice;
use super::expiry::{EXPIRING, announce};
use super::room::Obstacle;
use crate::effect::Record;
use crate::model::{Name, Reservation};
use crate::ops;
use crate::reconcile::Write;

/// Agents that are named one by one. More are counted by reason.
const NAMED: usize = 3;

/// The status that says what was chosen.
pub(super) fn describe(of: &Reservation, choice: &Choice, now_ms: u64) -> ReservationStatus {
    let bound = u32::try_from(choice.agents.len()).unwrap_or(u32::MAX);
    let whole = choice.lost == 0 && choice.lacking.is_empty() && choice.never.is_none();
    let was_bound = ["Bound", "Degraded"]
        .map(Some)
        .contains(&of.status.phase.as_deref());
    let phase = if whole && choice.agents.len() >= of.count {
        "Bound"
    } else if was_bound {
        "Degraded"
    } else {
        "Pending"
    };
    let message = (phase != "Bound").then(|| {
        format!(
            "{bound} of {} agents: {}",
            of.count,
            why(choice, &of.key.namespace)
        )
    });
    let mut conditions = of.status.conditions.clone();
    let wanted = Condition {
        kind: "Bound".to_owned(),
        status: if phase == "Bound" { "True" } else { "False" }.to_owned(),
        reason: Some(phase.to_owned()),
        message: message.clone(),
        last_transition_time: Some(ops::moment(now_ms)),
    };
    condition::set(&mut conditions, wanted);
    announce(of, &mut conditions, now_ms);
    ReservationStatus {
        phase: Some(phase.to_owned()),
        bound,
        agents: choice.agents.clone(),
        message,
        conditions,
    }
}

fn why(choice: &Choice, namespace: &str) -> String {
    if let Some(never) = &choice.never {
        return never.clone();
    }
    let reasons: Vec<&(Name, Obstacle)> = choice.lacking.iter().chain(&choice.refused).collect();
    if reasons.is_empty() {
        return "there are no other agents".to_owned();
    }
    if reasons.len() <= NAMED {
        let one =
            |(agent, why): &&(Name, Obstacle)| format!("agent {agent} {}", why.text(namespace));
        return reasons.iter().map(one).collect::<Vec<_>>().join("; ");
    }
    let mut groups: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    for (agent, why) in reasons {
        let example = || (0, format!("agent {agent} {}", why.text(namespace)));
        groups.entry(why.of_many()).or_insert_with(example).0 += 1;
    }
    let mut groups: Vec<(usize, &str, String)> = groups
        .into_iter()
        .map(|(what, (count, example))| (count, what, example))
        .collect();
    // The most frequent reason first; the sort keeps the order of those alike.
    groups.sort_by_key(|group| std::cmp::Reverse(group.0));
    let line = |(count, what, example): &(usize, &str, String)| match count {
        1 => example.clone(),
        count => format!("{count} agents {what} ({example})"),
    };
    groups.iter().map(line).collect::<Vec<_>>().join("; ")
}

/// The events that this change of the status is worth.
pub(super) fn records(of: &Reservation, status: &ReservationStatus) -> Vec<Record> {
    let expiring = |status: &ReservationStatus| {
        let mut conditions = status.conditions.iter();
        let found = conditions.find(|known| known.kind == EXPIRING);
        found.and_then(|known| known.message.clone())
    };
    let soon = expiring(status).filter(|_| expiring(&of.status).is_none());
    let soon = soon.map(|message| told(of, false, "ReservationExpires", message));
    phase(of, status).into_iter().chain(soon).collect()
}

fn phase(of: &Reservation, status: &ReservationStatus) -> Option<Record> {
    if of.status.phase == status.phase {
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
    Some(told(of, warning, reason, message))
}

/// An event about the reservation.
pub(super) fn told(
    of: &Reservation,
    warning: bool,
    reason: &'static str,
    message: String,
) -> Record {
    Record {
        kind: "Reservation",
        namespace: of.key.namespace.to_string(),
        name: of.key.name.to_string(),
        uid: of.meta.uid.clone(),
        framework: None,
        warning,
        reason,
        message,
    }
}

/// Writes the status, unless the reservation has changed since.
pub(super) fn write(of: &Reservation, status: &ReservationStatus) -> Write {
    // A merge keeps what it does not name: a message that is gone is named as null.
    let status = json!({
        "phase": status.phase,
        "bound": status.bound,
        "agents": status.agents,
        "message": status.message,
        "conditions": status.conditions,
    });
    Write::status_if_unchanged(of, &status)
}
