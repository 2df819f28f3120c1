//! Explains why a Pod is not ready, not resized or not removed.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateTerminated, ContainerStatus, Event, Pod,
};

use super::settings::find_container;
use crate::finding::{Finding, Phrase, finding, phrase};

/// Returns findings about a pending resize, unmet readiness gates and a deletion. Unless the Pod is
/// healthy, adds the latest warning of each reason that still applies, which names the probe or
/// hook that has failed.
pub(crate) fn notes(pod: &Pod, mut warnings: Vec<Event>, now: Timestamp) -> Vec<Finding> {
    let status = pod.status.clone().unwrap_or_default();
    let conditions = status.conditions.unwrap_or_default();
    let is_healthy = stoa_health::of_pod(pod, now).level == stoa_health::HealthLevel::Healthy;
    warnings.retain(|event| !is_resolved(pod, event, now));

    let open = conditions.into_iter().filter(|condition| {
        condition.type_.starts_with("PodResize")
            || condition.reason.as_deref() == Some("ReadinessGatesNotReady")
    });
    let mut findings: Vec<Finding> = open
        .map(|condition| {
            finding!(
                Condition,
                "{condition}={status}: {message}",
                condition = condition.type_,
                status = condition.status,
                message = condition.message.unwrap_or_default()
            )
        })
        .collect();

    // The lines about the Task and its containers already cover these two.
    let is_covered = |reason: &str| matches!(reason, "FailedScheduling" | "BackOff");
    findings.extend(latest_warnings(warnings, |reason| {
        (!is_healthy || reason == "ResizeError") && !is_covered(reason)
    }));

    if let Some(deadline) = &pod.metadata.deletion_timestamp {
        findings.push(finding!(
            Deleting,
            "it is being deleted; its grace period ends at {deadline}",
            deadline = deadline.0
        ));
        let finalizers = pod.metadata.finalizers.iter().flatten();
        findings.extend(
            finalizers.map(|name| finding!(Finalizer, "waiting for the finalizer {name}", name)),
        );
    }
    findings
}

/// Returns the first word of the event of a failed probe, which is the probe's kind.
pub(super) fn probe_of(event: &Event) -> &str {
    if event.reason.as_deref() != Some("Unhealthy") {
        return "";
    }
    // As in Kubernetes, an Event has no field for the kind of probe.
    let message = event.message.as_deref();
    let parts = message.and_then(|text| text.split_once(" probe "));
    parts.map_or("", |(kind, _)| kind)
}

/// Explains a Pod that is meant to finish, such as a Job's, in which one container has exited while
/// another still runs.
pub(super) fn unfinished_sidecars(pod: &Pod) -> Option<Finding> {
    pod.spec
        .as_ref()?
        .restart_policy
        .as_ref()
        .filter(|policy| *policy != "Always")?;

    let all = pod.status.as_ref()?.container_statuses.as_ref()?;
    let names = |is_it: fn(&ContainerState) -> bool| {
        let found = all
            .iter()
            .filter(|container| container.state.as_ref().is_some_and(is_it));
        Some(
            found
                .map(|container| &*container.name)
                .collect::<Vec<_>>()
                .join(", "),
        )
        .filter(|names| !names.is_empty())
    };
    let ended = names(|state| state.terminated.is_some())?;
    let running = names(|state| state.running.is_some())?;
    Some(finding!(
        SidecarRunning,
        "container {ended} has completed, but {running} still runs; if that is a sidecar, move \
         it to initContainers with restartPolicy: Always",
        ended,
        running
    ))
}

/// Returns the statuses of the init containers, and then those of the others.
pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        let init = status.init_container_statuses.iter().flatten();
        init.chain(status.container_statuses.iter().flatten())
    })
}

/// Returns true if the container's present run has ended with an error.
pub(crate) fn has_failed(container: &ContainerStatus) -> bool {
    let mut ends = container.state.iter().flat_map(|state| &state.terminated);
    ends.any(|end| end.exit_code != 0)
}

/// Returns true if the container waits without an error of its own.
pub(super) fn is_being_created(container: &ContainerStatus) -> bool {
    matches!(
        waiting_reason(container),
        Some("ContainerCreating" | "PodInitializing")
    )
}

pub(crate) fn waiting_reason(container: &ContainerStatus) -> Option<&str> {
    container
        .state
        .as_ref()?
        .waiting
        .as_ref()?
        .reason
        .as_deref()
}

/// Returns the exit that explains the container's state. That is the present run's, if it has
/// ended. The previous run's counts only in a crash loop or soon after a restart.
pub(super) fn relevant_end(
    container: &ContainerStatus,
    now: Timestamp,
) -> Option<&ContainerStateTerminated> {
    let is_crashing = waiting_reason(container) == Some("CrashLoopBackOff")
        || stoa_health::recent_restart(container, now).is_some();
    let last = if is_crashing {
        container.last_state.as_ref()
    } else {
        None
    };
    container
        .state
        .iter()
        .chain(last)
        .find_map(|state| state.terminated.as_ref())
}

/// Returns true if the Pod has got past what a warning reports.
pub(super) fn is_resolved(pod: &Pod, event: &Event, now: Timestamp) -> bool {
    // The container cannot start, as with ImagePullBackOff. One in a crash loop did start.
    let is_blocked = |container| {
        !is_being_created(container)
            && waiting_reason(container).is_some_and(|reason| reason != "CrashLoopBackOff")
    };
    match event.reason.as_deref().unwrap_or_default() {
        "FailedMount" | "FailedAttachVolume" | "FailedCreatePodSandBox" => {
            // These come from setting up the Pod. Once any container has started, or waits with an
            // error of its own, its state is more current than the event.
            !containers(pod).all(is_being_created)
        }
        "Failed" => !containers(pod).all(is_being_created) && !containers(pod).any(is_blocked),
        "Unhealthy" | "FailedPostStartHook" => {
            // A warning from before the earliest run that still has a problem is about an older run.
            let troubled_run_start =
                |container: &ContainerStatus| match relevant_end(container, now) {
                    Some(end) if container.restart_count > 0 || !container.ready => {
                        end.started_at.clone()
                    }
                    None if !container.ready => container.state.clone()?.running?.started_at,
                    Some(_) | None => None,
                };
            let first = containers(pod).filter_map(troubled_run_start).min();
            event.last_timestamp.is_some() && event.last_timestamp < first
        }
        _ => false,
    }
}

/// Returns what the Pod's spec says about the end of a container.
pub(crate) fn end_note(pod: &Pod, name: &str, now: Timestamp) -> Option<Finding> {
    let end = relevant_end(
        containers(pod).find(|container| container.name == name)?,
        now,
    )?;
    let spec = pod.spec.as_ref()?;
    if end.reason.as_deref() == Some("OOMKilled") {
        let limits = find_container(pod, name)?
            .resources
            .as_ref()?
            .limits
            .as_ref()?;
        let limit = &limits.get("memory")?.0;
        let unit = limit.strip_suffix('m').map(|number| {
            phrase!(
                "; m means thousandths of a byte, so write {number}Mi",
                number
            )
        });
        return Some(finding!(
            OutOfMemory,
            "it needs more than its memory limit of {limit}, unless its agent ran out of \
             memory{unit}",
            limit,
            unit
        ));
    }
    (end.exit_code == 0 && spec.restart_policy.as_deref() == Some("Always")).then(|| {
        finding!(
            RestartedAfterSuccess,
            "restartPolicy Always restarts it even after a success: keep its program in the \
             foreground, or use a Job"
        )
    })
}

/// Returns a finding about a container that is ready, but has restarted recently.
pub(super) fn restart_note(container: &ContainerStatus, now: Timestamp) -> Option<Finding> {
    let is_running = container.state.as_ref()?.running.is_some();
    if !is_running || !container.ready {
        return None;
    }
    let end = ending(relevant_end(container, now)?);
    let times = Phrase::count(container.restart_count.try_into().ok()?, "time");
    Some(finding!(
        ContainerRestarted,
        "container {container} is running, but has restarted {times}; its previous run {end}",
        container = container.name,
        times,
        end
    ))
}

/// Returns a finding for the latest warning of each reason that `is_shown` accepts, and of each probe.
pub(crate) fn latest_warnings(
    mut warnings: Vec<Event>,
    is_shown: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    warnings.sort_by_key(|event| event.last_timestamp.clone());
    let latest: BTreeMap<_, _> = warnings
        .iter()
        .filter_map(|event| {
            Some((
                (event.reason.as_ref()?, probe_of(event)),
                event.message.as_ref()?,
            ))
        })
        .collect();
    let latest = latest.iter().filter(|((reason, _), _)| is_shown(reason));
    latest
        .map(|((reason, _), message)| {
            finding!(
                WarningEvent,
                "last {reason} event: {root_cause}",
                reason,
                root_cause = one_line(message)
            )
        })
        .collect()
}

/// Replaces line breaks and terminal escapes with spaces.
pub(crate) fn one_line(text: &str) -> String {
    let plain = anstream::adapter::strip_str(text).to_string();
    plain.trim_end().replace(char::is_control, " ")
}

/// Returns a finding about the container, unless it is ready or has succeeded.
pub(super) fn container_problem(container: &ContainerStatus) -> Option<Finding> {
    let name = &container.name;
    let state = container.state.clone().unwrap_or_default();
    let before = previous_run(container);

    match (state.waiting, state.terminated) {
        (Some(waiting), _) => Some(match (waiting.reason, waiting.message) {
            (Some(reason), Some(message)) => finding!(
                ContainerWaiting,
                "container {name} is waiting: {reason}, {root_cause}",
                name,
                reason,
                root_cause = phrase!("{message}{before}", message, before)
            ),
            (reason, message) => finding!(
                ContainerWaiting,
                "container {name} is waiting: {reason}{before}",
                name,
                reason = reason.or(message),
                before
            ),
        }),
        (None, Some(end)) if end.exit_code != 0 => Some(finding!(
            ContainerFailed,
            "container {name} {end}{before}",
            name,
            end = ending(&end),
            before
        )),
        (None, None) if !container.ready => Some(finding!(
            ContainerNotReady,
            "container {name} is running, but is not ready{before}",
            name,
            before
        )),
        (None, _) => None,
    }
}

/// Says how the container's previous run ended, to follow its present state.
pub(super) fn previous_run(container: &ContainerStatus) -> Option<Phrase> {
    let end = container.last_state.as_ref()?.terminated.as_ref()?;
    Some(phrase!("; its previous run {end}", end = ending(end)))
}

fn ending(end: &ContainerStateTerminated) -> Phrase {
    let details: String = end
        .reason
        .iter()
        .chain(&end.message)
        .map(|text| format!(", {}", one_line(text)))
        .collect();
    phrase!(
        "exited with code {exit_code}{details}",
        exit_code = end.exit_code,
        details
    )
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
        let lines = notes(
            &Pod::default(),
            serde_json::from_value(events).unwrap(),
            Timestamp::MAX,
        );
        assert_eq!(lines, ["last Unhealthy event: second line"]);
    }

    #[test]
    fn a_liveness_failure_is_not_hidden_by_a_later_readiness_failure() {
        let event = |kind: &str, second| json!({"reason": "Unhealthy", "metadata": {}, "message": format!("{kind} probe failed"), "lastTimestamp": format!("2026-01-01T00:00:{second}Z")});
        let end = json!({"exitCode": 137, "startedAt": "2026-01-01T00:00:10Z", "finishedAt": "2026-01-01T00:00:25Z"});
        let pod = json!({
            "spec": {"containers": [{"name": "c", "livenessProbe": {}}]},
            "status": {"containerStatuses": [{"name": "c", "state": {"terminated": end}}]},
        });
        let events = serde_json::from_value(json!([event("Liveness", 20), event("Readiness", 30)]));
        let lines = notes(
            &serde_json::from_value(pod).unwrap(),
            events.unwrap(),
            Timestamp::MAX,
        );
        assert_eq!(lines[0], "last Unhealthy event: Liveness probe failed");
    }

    #[test]
    fn a_warning_is_dropped_once_the_pod_has_got_past_it() {
        let at = |second: u8| format!("2026-01-01T00:00:0{second}Z");
        let waiting = |reason| json!({"waiting": {"reason": reason}});
        let running = |second| json!({"running": {"startedAt": at(second)}});
        for (reason, state, is_shown) in [
            ("FailedMount", waiting("ContainerCreating"), true),
            ("FailedMount", waiting("CrashLoopBackOff"), false),
            ("Failed", waiting("ImagePullBackOff"), true),
            ("Failed", running(5), false),
            ("Unhealthy", running(4), true),
            ("Unhealthy", running(6), false),
        ] {
            let pod = json!({"status": {"containerStatuses": [{"state": state}]}});
            let events = json!([{"reason": reason, "message": "m", "lastTimestamp": at(5)}]);
            let pod = serde_json::from_value(pod).unwrap();
            let lines = notes(
                &pod,
                serde_json::from_value(events).unwrap(),
                Timestamp::MAX,
            );
            assert_eq!(lines.len(), usize::from(is_shown), "{reason} {state}");
        }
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
                container_problem(&serde_json::from_value(status).unwrap())
                    .map(|finding| finding.text())
                    .as_deref(),
                expected
            );
        }
    }
}
