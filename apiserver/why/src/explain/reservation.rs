//! Explains a reservation: its agents, and why it waits for more.

use manifests::kinds::{Reservation, ReservationStatus};

/// Explains a reservation, starting with a one-line summary.
pub(crate) fn describe(reservation: &Reservation) -> Vec<String> {
    let name = reservation.metadata.name.as_deref().unwrap_or_default();
    let spec = &reservation.spec;
    let none = ReservationStatus::default();
    let status = reservation.status.as_ref().unwrap_or(&none);
    let phase = status.phase.as_deref().unwrap_or("Pending");
    let mut lines = vec![format!(
        "reservation/{name} is {phase}: {} of {} agents chosen for pool {}",
        status.bound, spec.count, spec.pool
    )];
    if !status.agents.is_empty() {
        lines.push(format!("reserved on: {}", status.agents.join(", ")));
    }
    lines.extend(status.message.clone());
    if let Some(waiting) = &status.waiting {
        lines.push(format!("it waits for capacity: {}", waiting.summary));
        lines.extend(super::details(waiting));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_waiting_reservation_is_explained_like_a_task() {
        let refusal =
            json!({ "agents": 1, "examples": ["a2"], "cause": "Insufficient", "detail": "1 free" });
        let waiting = json!({ "summary": "needs 4 cpus", "refusals": [refusal] });
        let reservation = json!({
            "metadata": { "name": "r" }, "spec": { "pool": "p", "count": 2, "resources": {} },
            "status": { "bound": 1, "agents": ["a1"], "waiting": waiting },
        });
        assert_eq!(
            describe(&serde_json::from_value(reservation).unwrap()),
            [
                "reservation/r is Pending: 1 of 2 agents chosen for pool p",
                "reserved on: a1",
                "it waits for capacity: needs 4 cpus",
                "1 agent (a2): Insufficient: 1 free",
            ]
        );
    }
}
