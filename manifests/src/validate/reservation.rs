//! Validates a Reservation, and the Reservations that a task names.

use super::{SemanticValidator, ValueAtPath};
use crate::kinds::ReservationAffinity;
use crate::names::dns_subdomain;
use crate::schema::FieldError;

const REFERENCE_HINT: &str = "write NAME or NAMESPACE/NAME of a reservation";

/// How many Reservations a task may refuse by name. Placement compares them on every agent.
const EXCEPT_MAX: usize = 64;

impl SemanticValidator {
    pub(super) fn reservation(&mut self, spec: &ValueAtPath<'_>) {
        self.pool_name(&spec.field("pool"));
        let resources = spec.field("resources");
        if self
            .resources(&resources)
            .is_some_and(|held| held.is_zero())
            && resources.value.is_object()
        {
            let reason = "the resources to reserve on each agent, e.g. {cpus: \"2\", mem: 4Gi}";
            self.errors
                .push(FieldError::required(resources.path, reason));
        }
        let drain = spec.field("drain");
        if *drain.value == true && *spec.field("exclusive").value != true {
            self.invalid(
                &drain,
                "only an exclusive reservation can drain other tasks: add exclusive: true",
            );
        }
        let from = spec.field("from");
        let parts = from.text().map(|text| text.split('/').count());
        if from.text() == Some("") || parts.is_some_and(|parts| parts > 2) {
            self.invalid(&from, REFERENCE_HINT);
        }
        let starts = spec.field("startsAt");
        self.period(&starts, &spec.field("expiresAt"), "startsAt");
        for other in [from, spec.field("mesos")] {
            if !starts.value.is_null() && !other.value.is_null() {
                let reason = "may not be set together with spec.startsAt";
                self.errors.push(FieldError::forbidden(other.path, reason));
            }
        }
        self.reservation_task(spec);
    }

    /// A task runs on one agent, and a Mesos framework cannot see whose a reservation is.
    fn reservation_task(&mut self, spec: &ValueAtPath<'_>) {
        let task = spec.field("task");
        let Some(name) = task.text() else {
            let lend = spec.field("lend");
            if *lend.value == true {
                self.invalid(&lend, "requires spec.task");
            }
            return;
        };
        if dns_subdomain(name).is_some() {
            self.invalid(&task, "write the name of a task of this namespace");
        }
        let conflicts = [
            ("count", spec.value["count"].as_u64() > Some(1)),
            ("exclusive", spec.value["exclusive"] == true),
            ("mesos", spec.field("mesos").items().next().is_some()),
        ];
        for (field, _) in conflicts.into_iter().filter(|(_, is_set)| *is_set) {
            let path = spec.field(field).path;
            let reason = "may not be set together with spec.task";
            self.errors.push(FieldError::forbidden(path, reason));
        }
    }

    /// Validates a task's `reservationAffinity`.
    pub(super) fn reservation_affinity(&mut self, affinity: &ValueAtPath<'_>) {
        let only = affinity.field("only");
        let except = affinity.field("except");
        self.reservation_reference(&only);
        for refused in except.items() {
            if refused.text() != Some(ReservationAffinity::ALL) {
                self.reservation_reference(&refused);
            }
        }

        let count = except.items().count();
        if count > 0 && !only.value.is_null() {
            let reason = "may not be set together with only";
            self.errors.push(FieldError::forbidden(except.path, reason));
        } else if count > EXCEPT_MAX {
            let reason = format!("may have at most {EXCEPT_MAX} names; \"*\" stands for all");
            self.errors
                .push(FieldError::forbidden(except.path, &reason));
        }
    }

    /// The tasks of a group that shares an agent take their resources from one source.
    pub(super) fn colocated_reservation_affinity(&mut self, group: &ValueAtPath<'_>) {
        if group.field("placement").text() != Some("SameAgent") {
            return;
        }
        let members = group.field("tasks");
        let mut affinities = members
            .items()
            .map(|member| member.field("spec").field("reservationAffinity"));
        let Some(first) = affinities.next() else {
            return;
        };
        for other in affinities.filter(|other| other.value != first.value) {
            let reason = "must be the same for all tasks of a group with placement SameAgent";
            self.errors.push(FieldError::forbidden(other.path, reason));
        }
    }

    fn reservation_reference(&mut self, reference: &ValueAtPath<'_>) {
        let is_valid = |text: &str| {
            text.splitn(2, '/')
                .all(|part| dns_subdomain(part).is_none())
        };
        if reference.text().is_some_and(|text| !is_valid(text)) {
            self.invalid(reference, REFERENCE_HINT);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validate::validate;

    fn invalid_fields(kind: &str, spec: &Value) -> String {
        let errors = validate(kind, &json!({"metadata": {"name": "x"}, "spec": spec}));
        Vec::from_iter(errors.into_iter().map(|error| error.path)).join(" ")
    }

    fn task(affinity: &Value) -> Value {
        json!({"framework": "f", "command": ["true"], "reservationAffinity": affinity})
    }

    #[test]
    fn a_reservation_of_a_task_is_a_part_of_one_agent() {
        for (mut spec, expected) in [
            (json!({"task": "db", "lend": true, "count": 1}), ""),
            (json!({"task": "db", "from": "outer"}), ""),
            (json!({"task": "other/db"}), "spec.task"),
            (json!({"lend": true}), "spec.lend"),
            (
                json!({"task": "db", "count": 2, "exclusive": true, "mesos": [{}]}),
                "spec.count spec.exclusive spec.mesos",
            ),
        ] {
            spec["pool"] = "p".into();
            spec["resources"] = json!({"cpus": 1});
            assert_eq!(invalid_fields("Reservation", &spec), expected, "{spec}");
        }
    }

    #[test]
    fn a_task_names_one_reservation_or_refuses_some() {
        for (affinity, expected) in [
            (json!({"only": "team/r"}), ""),
            (json!({"except": ["r", "team/r", "*"]}), ""),
            (json!({"only": "*"}), "only"),
            (json!({"except": ["r", "a/b/c"]}), "except[1]"),
            (json!({"only": "r", "except": ["s"]}), "except"),
            (json!({"except": vec!["r"; 65]}), "except"),
        ] {
            let fields = invalid_fields("Task", &task(&affinity));
            assert_eq!(fields.replace("spec.reservationAffinity.", ""), expected);
        }
    }

    #[test]
    fn tasks_that_share_an_agent_share_their_reservation_affinity() {
        let members = json!([
            {"name": "a", "spec": task(&json!({"only": "r"}))},
            {"name": "b", "spec": task(&json!({"only": "s"}))},
        ]);
        for (placement, expected) in [
            ("Spread", ""),
            ("SameAgent", "spec.tasks[1].spec.reservationAffinity"),
        ] {
            let group = json!({"framework": "f", "placement": placement, "tasks": members});
            assert_eq!(invalid_fields("TaskGroup", &group), expected);
        }
    }
}
