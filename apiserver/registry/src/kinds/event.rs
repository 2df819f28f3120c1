//! Event: the rules for both versions, and the stricter ones for events.k8s.io/v1
//! (kubernetes/kubernetes `pkg/apis/core/validation/events.go`). Checks see the stored form, so
//! fields have core/v1's names, also in error messages, as in Kubernetes.

use k8s_openapi::api::core::v1::Event;
use serde_json::Value;
use stoa_manifests::names;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::registry::builtin::event::EVENT_TIMES;
use stoa_objects::status::StatusCause;
use stoa_objects::{metadata, partial};

use super::time;
use crate::event_fields::{EventFields, EventSourceFields};
use crate::kinds::{ResourceStrategy, id_of};

pub(super) const EVENT: ResourceStrategy = ResourceStrategy {
    name_rule: names::path_segment,
    prepare: |_, object| {
        let event = object.json_mut();
        for key in EVENT_TIMES {
            if event.get(key).is_none() {
                event[key] = Value::Null;
            }
        }
        time::normalize_micro_times(event, &["/eventTime", "/series/lastObservedTime"])
    },
    validate: |resource, object, old| check(resource, object, old),
    is_operational: true,
    ..ResourceStrategy::new(id_of::<Event>())
};

/// Maximum length of action, reason and reporting instance.
const FIELD_LEN_MAX: usize = 128;

/// Maximum length of the message.
const MESSAGE_MAX: usize = 1024;

fn check(resource: &ResourceDescriptor, object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let newer = resource.view.is_some();
    let event = &partial::read(object);
    let mut causes = check_common(event, metadata::text(object, "namespace"), newer);
    match old {
        _ if !newer => {}
        None => causes.extend(check_create(event)),
        Some(old) => causes.extend(check_update(event, object, old)),
    }
    causes
}

/// Rules for both versions. An event without eventTime is a legacy event.
fn check_common(event: &EventFields<'_>, own: &str, newer: bool) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let involved = event.involved_object.namespace;
    let modern = !event.event_time.is_empty();
    let of_cluster = own == "default" || modern && own == "kube-system";
    let agrees = if involved.is_empty() {
        of_cluster
    } else {
        modern || own == involved
    };
    if !agrees {
        const TEXT: &str = "does not match event.namespace";
        causes.push(StatusCause::invalid(
            "involvedObject.namespace",
            &involved.into(),
            TEXT,
        ));
    }
    if modern {
        causes.extend(check_required_fields(event, newer));
    }
    causes
}

fn check_required_fields(event: &EventFields<'_>, newer: bool) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let controller = if newer {
        "reportingController"
    } else {
        "reportingComponent"
    };
    let reporter = event.reporting_component;
    if reporter.is_empty() {
        causes.push(StatusCause::required(controller, ""));
    } else if let Some(problem) = names::label_key(reporter) {
        causes.push(StatusCause::invalid(controller, &reporter.into(), &problem));
    }
    for (field, word, required, max) in [
        (
            "reportingInstance",
            event.reporting_instance,
            true,
            FIELD_LEN_MAX,
        ),
        ("action", event.action, true, FIELD_LEN_MAX),
        ("reason", event.reason, true, FIELD_LEN_MAX),
        ("message", event.message, false, MESSAGE_MAX),
    ] {
        if required && word.is_empty() {
            causes.push(StatusCause::required(field, ""));
        } else if word.len() > max {
            let text = format!("can have at most {max} characters");
            causes.push(StatusCause::invalid(field, &"".into(), &text));
        }
    }
    causes
}

/// Rules for a new event of events.k8s.io/v1.
fn check_create(event: &EventFields<'_>) -> Vec<StatusCause> {
    let mut causes = check_series(event);
    if event.event_time.is_empty() {
        causes.push(StatusCause::required("eventTime", ""));
    }
    let type_ = event.r#type;
    if !matches!(type_, "Normal" | "Warning") {
        let text = format!("has invalid value: {type_}");
        causes.push(StatusCause::invalid("type", &"".into(), &text));
    }
    for (field, is_set) in [
        ("firstTimestamp", !event.first_timestamp.is_empty()),
        ("lastTimestamp", !event.last_timestamp.is_empty()),
        ("count", event.count != 0),
        ("source", event.source != EventSourceFields::default()),
    ] {
        if is_set {
            causes.push(StatusCause::invalid(field, &"".into(), "needs to be unset"));
        }
    }
    causes
}

fn check_series(event: &EventFields<'_>) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let Some(series) = &event.series else {
        return causes;
    };
    if series.count < 2 {
        const TEXT: &str = "should be at least 2";
        causes.push(StatusCause::invalid("series.count", &"".into(), TEXT));
    }
    if series.last_observed_time.is_empty() {
        causes.push(StatusCause::required("series.lastObservedTime", ""));
    }
    causes
}

/// Only the series of an events.k8s.io/v1 event may change.
fn check_update(event: &EventFields<'_>, object: &Value, old: &Value) -> Vec<StatusCause> {
    const FIXED: [&str; 13] = [
        "involvedObject",
        "reason",
        "message",
        "source",
        "firstTimestamp",
        "lastTimestamp",
        "count",
        "type",
        "eventTime",
        "action",
        "related",
        "reportingComponent",
        "reportingInstance",
    ];
    let mut causes = Vec::new();
    if event.series != partial::read::<EventFields<'_>>(old).series {
        causes.extend(check_series(event));
    }
    let changed = FIXED
        .iter()
        .filter(|field| !same(object.get(**field), old.get(**field)));
    causes.extend(
        changed.map(|field| StatusCause::invalid(*field, &object[*field], "field is immutable")),
    );
    causes
}

/// Compares two fields. Go does not distinguish absent, null and empty ones.
fn same(one: Option<&Value>, other: Option<&Value>) -> bool {
    let non_empty = |value: Option<&Value>| {
        value
            .filter(|value| !value.is_null() && value.as_str() != Some(""))
            .filter(|value| !value.as_object().is_some_and(serde_json::Map::is_empty))
            .cloned()
    };
    non_empty(one) == non_empty(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use stoa_objects::registry::builtin;

    fn fields(group: &str, object: &Value, old: Option<&Value>) -> Vec<String> {
        let resource = builtin::descriptors()
            .iter()
            .find(|d| d.group == group && d.kind == "Event");
        let found = check(resource.unwrap(), object, old);
        found.into_iter().map(|cause| cause.field).collect()
    }

    fn modern() -> Value {
        json!({
            "metadata": {"namespace": "a", "name": "x"}, "eventTime": "2026-01-01T00:00:00.000000Z",
            "involvedObject": {"namespace": "a"}, "type": "Normal", "reason": "R", "action": "A",
            "reportingComponent": "x.dev/c", "reportingInstance": "i",
        })
    }

    fn with(mut object: Value, field: &str, value: Value) -> Value {
        object[field] = value;
        object
    }

    #[test]
    fn rules_of_either_version() {
        let old = json!({"metadata": {"namespace": "a"}, "involvedObject": {"namespace": "a"}});
        for (group, object, expected) in [
            ("", old.clone(), vec![]),
            (
                "",
                with(old.clone(), "involvedObject", json!({})),
                vec!["involvedObject.namespace"],
            ),
            ("", json!({"metadata": {"namespace": "default"}}), vec![]),
            ("events.k8s.io", old, vec!["eventTime", "type"]),
            ("events.k8s.io", modern(), vec![]),
            (
                "events.k8s.io",
                with(modern(), "count", 1.into()),
                vec!["count"],
            ),
            (
                "events.k8s.io",
                with(modern(), "action", "".into()),
                vec!["action"],
            ),
            (
                "events.k8s.io",
                with(modern(), "series", json!({"count": 1})),
                vec!["series.count", "series.lastObservedTime"],
            ),
            (
                "",
                with(modern(), "reportingComponent", "".into()),
                vec!["reportingComponent"],
            ),
            (
                "",
                with(modern(), "reason", "r".repeat(129).into()),
                vec!["reason"],
            ),
        ] {
            assert_eq!(fields(group, &object, None), expected, "{group} {object}");
        }
        let again = json!({"count": 2, "lastObservedTime": "2026-01-01T00:00:01.000000Z"});
        let seen = with(modern(), "series", again);
        assert!(fields("events.k8s.io", &seen, Some(&modern())).is_empty());
        let changed = with(modern(), "reason", "S".into());
        assert_eq!(
            fields("events.k8s.io", &changed, Some(&modern())),
            ["reason"]
        );
        assert!(fields("", &changed, Some(&modern())).is_empty());
    }
}
