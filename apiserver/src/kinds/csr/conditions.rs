//! The conditions of a CertificateSigningRequest: which of them a write may change, and their
//! timestamps.

use jiff::Timestamp;
use objects::metadata;
use objects::status::StatusCause;
use serde_json::Value;

/// The conditions that approve or deny a request.
const DECISIONS: [&str; 2] = ["Approved", "Denied"];

/// Conditions that are never removed, and always true.
pub(super) const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];

const FIELD: &str = "status.conditions";

/// The conditions of a request.
pub(super) fn iter(object: &Value) -> impl Iterator<Item = &Value> + Clone {
    let all = object["status"]["conditions"].as_array();
    all.into_iter().flatten()
}

fn iter_mut(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    let all = object.pointer_mut("/status/conditions");
    all.and_then(Value::as_array_mut).into_iter().flatten()
}

/// True if the request has this condition.
pub(super) fn has_condition(object: &Value, kind: &str) -> bool {
    iter(object).any(|one| one["type"] == kind && one["status"] == "True")
}

/// Restores the stored Approved or Denied condition in a write that only repeats it. An added or
/// removed one is left in place, so that validation rejects it.
pub(super) fn keep_decisions(old: &Value, new: &mut Value) {
    for kind in DECISIONS {
        let before = iter(old).filter(|one| one["type"] == kind);
        if before.clone().count() == iter(new).filter(|one| one["type"] == kind).count() {
            let now = iter_mut(new).filter(|one| one["type"] == kind);
            now.zip(before)
                .for_each(|(now, before)| now.clone_from(before));
        }
    }
}

/// Sets missing times. A condition that had this status before keeps the time of its transition.
pub(super) fn stamp(old: &Value, new: &mut Value, now: Timestamp) {
    let now = Value::from(metadata::format_time(now));
    for condition in iter_mut(new).filter(|one| one.is_object()) {
        let is_same = |one: &&Value| {
            ["type", "status"]
                .iter()
                .all(|field| one[*field] == condition[*field])
        };
        let before = iter(old)
            .find(is_same)
            .map(|one| one["lastTransitionTime"].clone());
        let since = before
            .filter(|time| !time.is_null())
            .unwrap_or_else(|| now.clone());
        for (field, time) in [
            ("lastUpdateTime", now.clone()),
            ("lastTransitionTime", since),
        ] {
            if condition[field].is_null() {
                condition[field] = time;
            }
        }
    }
}

/// Returns an error for each forbidden change to the conditions. `decides` allows adding Approved
/// or Denied.
pub(super) fn check_changes(old: &Value, new: &Value, decides: bool) -> Vec<StatusCause> {
    let count = |object: &Value, kind: &str| iter(object).filter(|one| one["type"] == kind).count();
    let mut causes = Vec::new();
    for kind in FINAL {
        let (before, after) = (count(old, kind), count(new, kind));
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

/// Returns all validation errors of the conditions.
pub(super) fn check(object: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    for (n, condition) in iter(object).enumerate() {
        let kind = condition["type"].as_str().unwrap_or_default();
        let status = condition["status"].as_str().unwrap_or_default();
        let path = |field: &str| format!("{FIELD}[{n}].{field}");
        if kind.is_empty() {
            causes.push(StatusCause::required(path("type"), ""));
        }
        let statuses: &[&str] = match FINAL.contains(&kind) {
            true => &["True"],
            false => &["False", "True", "Unknown"],
        };
        if status.is_empty() {
            causes.push(StatusCause::required(path("status"), ""));
        } else if !statuses.contains(&status) {
            let known: Vec<String> = statuses.iter().map(|one| format!("{one:?}")).collect();
            let known = known.join(", ");
            let text = format!("Unsupported value: {status:?}: supported values: {known}");
            causes.push(StatusCause::new(path("status"), text));
        }
        let mut earlier = iter(object).take(n);
        let is_opposite =
            |one: &Value| one["type"] != kind && DECISIONS.iter().any(|word| one["type"] == *word);
        if DECISIONS.contains(&kind) && earlier.clone().any(is_opposite) {
            const TEXT: &str = "Approved and Denied conditions are mutually exclusive";
            causes.push(StatusCause::invalid(path("type"), &kind.into(), TEXT));
        }
        if earlier.any(|one| one["type"] == condition["type"]) {
            causes.push(StatusCause::new(
                path("type"),
                format!("Duplicate value: {kind:?}"),
            ));
        }
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// `Approved Failed=False`: types, with the status unless it is `True`.
    fn request(text: &str) -> Value {
        let condition = |word: &str| {
            let (kind, status) = word.split_once('=').unwrap_or((word, "True"));
            json!({"type": kind, "status": status})
        };
        let all: Vec<Value> = text.split_whitespace().map(condition).collect();
        json!({"status": {"conditions": all}})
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
            let found = check(&request(conditions));
            let found: Vec<String> = found.into_iter().map(|cause| cause.field).collect();
            assert_eq!(found.join(" ").replace(FIELD, ""), expected, "{conditions}");
        }
    }

    #[test]
    fn existing_decisions_are_kept_and_timestamped() {
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        let old = json!({"status": {"conditions": [
            {"type": "Approved", "status": "True", "reason": "Boss", "lastTransitionTime": "then"},
            {"type": "Seen", "status": "True", "lastTransitionTime": "then"},
        ]}});
        let mut new = request("Seen=False Approved");
        keep_decisions(&old, &mut new);
        stamp(&old, &mut new, now);
        let (seen, approved) = (
            &new["status"]["conditions"][0],
            &new["status"]["conditions"][1],
        );
        assert_eq!(
            (&approved["reason"], &approved["lastTransitionTime"]),
            (&json!("Boss"), &json!("then"))
        );
        assert_eq!(seen["lastTransitionTime"], "2026-01-02T00:00:00Z");
        let mut same = request("Seen");
        stamp(&old, &mut same, now);
        let seen = &same["status"]["conditions"][0];
        assert_eq!(seen["lastTransitionTime"], "then");
        assert_eq!(seen["lastUpdateTime"], "2026-01-02T00:00:00Z");
    }
}
