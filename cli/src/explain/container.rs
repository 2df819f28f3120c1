//! Explains why a container of a Pod is not ready.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus};

/// Returns a line about the container, unless it is ready or has succeeded.
pub(super) fn problem(container: &ContainerStatus) -> Option<String> {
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
        .map(|text| format!(", {}", text.trim_end().replace(char::is_control, " ")))
        .collect();
    format!("exited with code {}{details}", end.exit_code)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
                problem(&serde_json::from_value(status).unwrap()).as_deref(),
                expected
            );
        }
    }
}
