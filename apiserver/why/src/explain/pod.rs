//! Explains why a Pod is not ready, not resized or not removed.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Event, Pod};

/// Returns the Pod's unfinished conditions and its finalizers. If it is not ready, adds the latest
/// warning of each reason, which names the probe or hook that has failed.
pub(crate) fn notes(pod: &Pod, warnings: Vec<Event>) -> Vec<String> {
    let status = pod.status.clone().unwrap_or_default();
    let conditions = status.conditions.unwrap_or_default();
    let is_ready = conditions
        .iter()
        .any(|one| one.type_ == "Ready" && one.status == "True");
    let open = conditions.into_iter().filter(|one| {
        one.type_.starts_with("PodResize")
            || one.reason.as_deref() == Some("ReadinessGatesNotReady")
    });
    let mut lines: Vec<String> = open
        .map(|one| {
            format!(
                "{}={}: {}",
                one.type_,
                one.status,
                one.message.unwrap_or_default()
            )
        })
        .collect();
    // The lines about the Task and its containers already cover these two.
    let is_new = |reason: &str| !matches!(reason, "FailedScheduling" | "BackOff");
    lines.extend(latest_warnings(warnings, |reason| {
        (!is_ready || reason == "ResizeError") && is_new(reason)
    }));
    if let Some(deadline) = &pod.metadata.deletion_timestamp {
        lines.push(format!(
            "it is being deleted; its grace period ends at {}",
            deadline.0
        ));
        let finalizers = pod.metadata.finalizers.iter().flatten();
        lines.extend(finalizers.map(|name| format!("waiting for the finalizer {name}")));
    }
    lines
}

/// Returns a line for the latest warning of each reason that `is_shown` accepts.
pub(crate) fn latest_warnings(
    mut warnings: Vec<Event>,
    is_shown: impl Fn(&str) -> bool,
) -> Vec<String> {
    warnings.sort_by_key(|event| event.last_timestamp.clone());
    let latest: BTreeMap<_, _> = warnings
        .into_iter()
        .filter_map(|event| event.reason.zip(event.message))
        .collect();
    let latest = latest.iter().filter(|(reason, _)| is_shown(reason));
    latest
        .map(|(reason, message)| format!("last {reason} event: {}", one_line(message)))
        .collect()
}

/// Replaces line breaks and terminal escapes with spaces.
pub(crate) fn one_line(text: &str) -> String {
    text.trim_end().replace(char::is_control, " ")
}

/// Returns a line about the container, unless it is ready or has succeeded.
pub(super) fn container_problem(container: &ContainerStatus) -> Option<String> {
    let state = container.state.clone().unwrap_or_default();
    let now = match (state.waiting, state.terminated) {
        (Some(waiting), _) => {
            let parts: Vec<_> = waiting.reason.into_iter().chain(waiting.message).collect();
            format!("is waiting: {}", parts.join(", "))
        }
        (None, Some(end)) if end.exit_code != 0 => ending(&end),
        (None, None) if !container.ready => "is running, but is not ready".to_owned(),
        (None, _) => return None,
    };
    let last = container
        .last_state
        .as_ref()
        .and_then(|last| last.terminated.as_ref());
    let before = last.map(|end| format!("; its previous run {}", ending(end)));
    Some(format!(
        "container {} {now}{}",
        container.name,
        before.unwrap_or_default()
    ))
}

fn ending(end: &ContainerStateTerminated) -> String {
    let details = end.reason.iter().chain(&end.message);
    let details: String = details
        .map(|text| format!(", {}", one_line(text)))
        .collect();
    format!("exited with code {}{details}", end.exit_code)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_latest_warning_of_each_reason_is_shown() {
        let event = |reason, message, second| json!({"metadata": {}, "reason": reason, "message": message, "lastTimestamp": format!("2026-01-01T00:00:0{second}Z")});
        let events = json!([
            event("Unhealthy", "second\nline", 2),
            event("Unhealthy", "first", 1),
            event("BackOff", "again", 3)
        ]);
        let lines = notes(&Pod::default(), serde_json::from_value(events).unwrap());
        assert_eq!(lines, ["last Unhealthy event: second line"]);
    }

    #[test]
    fn only_containers_with_a_problem_are_explained() {
        let end = |code| json!({"terminated": {"exitCode": code, "reason": "Error"}});
        let backoff = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        for (state, last, ready, expected) in [
            (json!({"running": {}}), end(1), true, None),
            (end(0), json!({}), false, None),
            (
                json!({"running": {}}),
                json!({}),
                false,
                Some("container c is running, but is not ready"),
            ),
            (
                backoff,
                end(3),
                false,
                Some(
                    "container c is waiting: CrashLoopBackOff; its previous run exited with code 3, Error",
                ),
            ),
        ] {
            let status = json!({"name": "c", "state": state, "lastState": last, "ready": ready});
            assert_eq!(
                container_problem(&serde_json::from_value(status).unwrap()).as_deref(),
                expected
            );
        }
    }
}
