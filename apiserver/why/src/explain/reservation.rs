//! Explains a reservation: its agents, and why it waits for more.

use stoa_manifests::kinds::{Reservation, ReservationStatus};

use crate::finding::{Finding, ObjectName, Reason, finding, phrase};

/// Explains a reservation, starting with a one-line summary.
pub(crate) fn describe(reservation: &Reservation) -> Vec<Finding> {
    let name = reservation.metadata.name.as_deref().unwrap_or_default();
    let spec = &reservation.spec;
    let none = ReservationStatus::default();
    let status = reservation.status.as_ref().unwrap_or(&none);
    let phase = status.phase.as_deref().unwrap_or("Pending");
    let chosen = if status.is_ahead() {
        phrase!(
            "{planned} of {count} agents planned",
            planned = status.planned.len(),
            count = spec.count
        )
    } else {
        phrase!(
            "{bound} of {count} agents chosen",
            bound = status.bound,
            count = spec.count
        )
    };
    let mut findings = vec![finding!(
        State,
        "{subject} is {phase}: {chosen} for {pool}",
        subject = ObjectName::new("reservation", name),
        phase,
        chosen,
        pool = ObjectName::pool(&spec.pool)
    )];
    let owner = spec.framework.iter();
    findings.extend(owner.map(|name| {
        finding!(
            Configuration,
            "only {framework} may use it",
            framework = ObjectName::new("framework", name)
        )
    }));

    if let Some(start) = &spec.starts_at
        && status.is_ahead()
    {
        let end = reservation
            .ends_at()
            .map(|at| phrase!(" and ends at {at}", at = at.0));
        findings.push(finding!(
            Configuration,
            "it starts at {start}{end}",
            start = start.0,
            end
        ));
    }

    let planned: Vec<_> = status
        .planned
        .iter()
        .map(|agent| agent.name.as_str())
        .filter(|name| status.agents.iter().all(|bound| bound != name))
        .collect();
    if !planned.is_empty() {
        findings.push(finding!(
            Reserved,
            "planned on: {planned}",
            planned = planned.join(", ")
        ));
    }
    if !status.agents.is_empty() {
        findings.push(finding!(
            Reserved,
            "reserved on: {agents}",
            agents = status.agents.join(", ")
        ));
    }
    if let Some(message) = &status.message {
        findings.push(Finding::quote(Reason::StatusMessage, message));
    }

    // The allocator's message may have that time already.
    let message = status.message.as_deref().unwrap_or_default();
    let earliest = status
        .earliest_start
        .iter()
        .filter(|at| !message.contains(&at.0.to_string()));
    findings.extend(earliest.map(|at| {
        finding!(
            ExpectedStart,
            "the earliest start at which it fits is {at}",
            at = at.0
        )
    }));

    if let Some(waiting) = &status.waiting {
        findings.push(finding!(
            WaitsFor,
            "it waits for capacity: {summary}",
            summary = waiting.summary
        ));
        findings.extend(super::details(waiting));
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unconfirmed_reservation_has_its_conflict_and_earliest_start() {
        let reservation = crate::workload::fixtures::read(
            "{metadata: {name: r}, spec: {pool: p, count: 2, resources: {}, startsAt: '2026-01-02T00:00:00Z'}, \
             status: {phase: Unconfirmed, message: a2 is booked, earliestStart: '2026-01-03T00:00:00Z', \
             planned: [{name: a1, since: '2026-01-01T00:00:00Z'}]}}",
        );
        assert_eq!(
            describe(&reservation),
            [
                "reservation/r is Unconfirmed: 1 of 2 agents planned for pool p",
                "it starts at 2026-01-02T00:00:00Z",
                "planned on: a1",
                "a2 is booked",
                "the earliest start at which it fits is 2026-01-03T00:00:00Z",
            ]
        );
    }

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
