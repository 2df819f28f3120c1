//! The conditions of a CertificateSigningRequest: which of them a write may change, and their
//! timestamps.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequestStatus as Status;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_objects::status::StatusCause;

use crate::kinds::FieldCauses;
pub(super) use k8s_openapi::api::certificates::v1::CertificateSigningRequestCondition as Condition;

/// The conditions that approve or deny a request.
const DECISIONS: [&str; 2] = ["Approved", "Denied"];

/// Conditions that are never removed, and always true.
pub(super) const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];

const FIELD: &str = "status.conditions";

/// The conditions of a request.
pub(super) fn iter(status: &Status) -> impl Iterator<Item = &Condition> + Clone {
    status.conditions.iter().flatten()
}

/// True if the request has this condition.
pub(super) fn has_condition(status: &Status, kind: &str) -> bool {
    iter(status).any(|one| one.type_ == kind && one.status == "True")
}

/// Restores the stored Approved or Denied condition in a write that only repeats it. An added or
/// removed one is left in place, so that validation rejects it.
pub(super) fn keep_decisions(old: &Status, new: &mut Status) {
    for kind in DECISIONS {
        let before = iter(old).filter(|one| one.type_ == kind);
        if before.clone().count() == iter(new).filter(|one| one.type_ == kind).count() {
            let now = new
                .conditions
                .iter_mut()
                .flatten()
                .filter(|one| one.type_ == kind);
            now.zip(before)
                .for_each(|(now, before)| now.clone_from(before));
        }
    }
}

/// Sets missing times. A condition that had this status before keeps the time of its transition.
pub(super) fn stamp(old: &Status, new: &mut Status, now: Timestamp) {
    for condition in new.conditions.iter_mut().flatten() {
        let before =
            iter(old).find(|one| one.type_ == condition.type_ && one.status == condition.status);
        let since = before.and_then(|one| one.last_transition_time.clone());
        condition
            .last_transition_time
            .get_or_insert(since.unwrap_or(Time(now)));
        condition.last_update_time.get_or_insert(Time(now));
    }
}

/// Returns an error for each forbidden change to the conditions. `decides` allows adding Approved
/// or Denied.
pub(super) fn check_changes(old: &Status, new: &Status, decides: bool) -> Vec<StatusCause> {
    let count = |status: &Status, kind: &str| iter(status).filter(|one| one.type_ == kind).count();
    let mut causes = Vec::new();
    for kind in FINAL {
        let before = count(old, kind);
        let after = count(new, kind);
        let what = if after < before {
            "remove"
        } else if after > before && !decides && DECISIONS.contains(&kind) {
            "add"
        } else {
            continue;
        };
        let text = format!("updates may not {what} a condition of type {kind:?}");
        causes.push(StatusCause::forbidden(FIELD, &text));
    }
    causes
}

/// Reports every invalid condition.
pub(super) fn validate(causes: &mut FieldCauses, status: &Status) {
    let mut earlier = BTreeSet::<&str>::new();
    for (n, condition) in iter(status).enumerate() {
        let kind = condition.type_.as_str();
        let path = |field: &str| format!("{FIELD}[{n}].{field}");
        if kind.is_empty() {
            causes.required(path("type"), "");
        }
        match condition.status.as_str() {
            "" => causes.required(path("status"), ""),
            own if FINAL.contains(&kind) => causes.one_of(path("status"), Some(own), &["True"]),
            own => causes.one_of(path("status"), Some(own), &["False", "True", "Unknown"]),
        }
        let is_opposite = |other: &&str| *other != kind && earlier.contains(*other);
        if DECISIONS.contains(&kind) && DECISIONS.iter().any(is_opposite) {
            const TEXT: &str = "Approved and Denied conditions are mutually exclusive";
            causes.invalid(path("type"), kind, TEXT);
        }
        if !earlier.insert(kind) {
            causes.duplicate(path("type"), kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use stoa_objects::partial;

    const THEN: &str = "2026-01-01T00:00:00Z";

    /// `Approved Failed=False`: types, with the status unless it is `True`.
    fn request(text: &str) -> Status {
        let condition = |word: &str| {
            let (kind, status) = word.split_once('=').unwrap_or((word, "True"));
            json!({"type": kind, "status": status})
        };
        let all: Vec<Value> = text.split_whitespace().map(condition).collect();
        partial::read(&json!({"conditions": all}))
    }

    #[test]
    fn allowed_changes_per_subresource() {
        for (before, after, approval, status) in [
            ("", "Approved", "", "add Approved"),
            ("", "Failed", "", ""),
            ("", "example.com/Seen=Unknown", "", ""),
            ("example.com/Seen", "", "", ""),
            ("Approved", "", "remove Approved", "remove Approved"),
            (
                "Failed",
                "Approved",
                "remove Failed",
                "add Approved, remove Failed",
            ),
            ("Approved", "Approved Failed", "", ""),
        ] {
            for (decides, expected) in [(true, approval), (false, status)] {
                let found = check_changes(&request(before), &request(after), decides);
                let short = |cause: &StatusCause| {
                    let text = cause.message.replace("Forbidden: updates may not ", "");
                    text.replace("a condition of type ", "").replace('"', "")
                };
                let found: Vec<String> = found.iter().map(short).collect();
                assert_eq!(found.join(", "), expected, "{before} -> {after}");
            }
        }
    }

    #[test]
    fn rules_for_conditions() {
        for (conditions, expected) in [
            ("Approved Failed example.com/Seen=False", ""),
            ("Approved=False", "[0].status"),
            ("Seen=Maybe", "[0].status"),
            ("Seen=", "[0].status"),
            ("Approved Denied", "[1].type"),
            ("Seen Seen=False", "[1].type"),
        ] {
            let mut causes = FieldCauses::default();
            validate(&mut causes, &request(conditions));
            let found: Vec<StatusCause> = StatusCause::all(causes);
            let found: Vec<String> = found.into_iter().map(|cause| cause.field).collect();
            assert_eq!(found.join(" ").replace(FIELD, ""), expected, "{conditions}");
        }
    }

    #[test]
    fn existing_decisions_are_kept_and_timestamped() {
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        let old = partial::read(&json!({"conditions": [
            {"type": "Approved", "status": "True", "reason": "Boss", "lastTransitionTime": THEN},
            {"type": "Seen", "status": "True", "lastTransitionTime": THEN},
        ]}));
        let mut new = request("Seen=False Approved");
        keep_decisions(&old, &mut new);
        stamp(&old, &mut new, now);
        let seen = &json!(new)["conditions"][0];
        let approved = &json!(new)["conditions"][1];
        assert_eq!(
            (&approved["reason"], &approved["lastTransitionTime"]),
            (&json!("Boss"), &json!(THEN))
        );
        assert_eq!(seen["lastTransitionTime"], "2026-01-02T00:00:00Z");
        let mut same = request("Seen");
        stamp(&old, &mut same, now);
        let seen = &json!(same)["conditions"][0];
        assert_eq!(seen["lastTransitionTime"], THEN);
        assert_eq!(seen["lastUpdateTime"], "2026-01-02T00:00:00Z");
    }
}
