//! The columns of `kubectl get pods` and `kubectl get podtemplates`.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodSpec, PodStatus, PodTemplateSpec};
use serde_json::Value;

use super::is_sidecar;
use super::status::{has_succeeded, is_true, terminated};
use crate::kinds::AgeFormatter;

const NONE: &str = "<none>";

/// Ready, Status, Restarts, IP, Node, Nominated Node, Readiness Gates.
pub(super) fn cells(pod: &Pod, age: AgeFormatter<'_>) -> Vec<Value> {
    let spec = pod.spec.clone().unwrap_or_default();
    let status = pod.status.clone().unwrap_or_default();
    let init = spec
        .init_containers
        .iter()
        .flatten()
        .zip(status.init_container_statuses.iter().flatten());
    let sidecars = init
        .filter(|(container, _)| is_sidecar(container))
        .map(|(_, status)| status);
    let long_running: Vec<&ContainerStatus> = sidecars
        .chain(status.container_statuses.iter().flatten())
        .collect();
    let total = spec.containers.len()
        + spec
            .init_containers
            .iter()
            .flatten()
            .filter(|one| is_sidecar(one))
            .count();
    let ready = long_running.iter().filter(|one| one.ready).count();
    let initializing = init_text(&spec, &status);
    let restarts = match initializing {
        Some(_) => restarts_text(status.init_container_statuses.iter().flatten(), age),
        None => restarts_text(long_running.into_iter(), age),
    };
    let has_ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    let state = match pod.metadata.deletion_timestamp {
        Some(_) if !has_ended => "Terminating".to_owned(),
        // The phase stays `Running`, as in Kubernetes, but nobody knows whether the Pod runs.
        None if !has_ended && is_unreachable(&status) => "Unreachable".to_owned(),
        Some(_) | None => initializing.unwrap_or_else(|| status_text(&status)),
    };
    let gates = spec.readiness_gates.as_ref().map(|gates| {
        let open = gates
            .iter()
            .filter(|gate| is_true(&status, &gate.condition_type));
        format!("{}/{}", open.count(), gates.len())
    });
    let wide = [
        status.pod_ip,
        spec.node_name,
        status.nominated_node_name,
        gates,
    ];
    let wide = wide.map(|text| text.unwrap_or_else(|| NONE.to_owned()));
    [format!("{ready}/{total}"), state, restarts]
        .into_iter()
        .chain(wide)
        .map(Value::from)
        .collect()
}

fn is_unreachable(status: &PodStatus) -> bool {
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|condition| condition.reason.as_deref() == Some("NodeNotReady"))
}

/// Returns the progress or the problem of the init containers, or `None` once they are done.
fn init_text(spec: &PodSpec, status: &PodStatus) -> Option<String> {
    if is_true(status, "Initialized") {
        return None;
    }

    let containers = spec.init_containers.as_ref()?;
    let mut all = status.init_container_statuses.iter().flatten().enumerate();
    let (done, current) = all.find(|(_, one)| {
        let mut sidecars = containers.iter().filter(|own| is_sidecar(own));
        let is_up = one.started == Some(true) && sidecars.any(|own| own.name == one.name);
        !has_succeeded(one) && !is_up
    })?;
    let reason = reason(current)
        .filter(|reason| reason != "PodInitializing" && reason != "ContainerCreating");
    Some(format!(
        "Init:{}",
        reason.unwrap_or_else(|| format!("{done}/{}", containers.len()))
    ))
}

fn status_text(status: &PodStatus) -> String {
    let containers = status.container_statuses.as_deref().unwrap_or_default();
    let reasons: Vec<String> = containers.iter().filter_map(reason).collect();
    let mut conditions = status.conditions.iter().flatten();
    let gated = conditions.find_map(|one| {
        one.reason
            .clone()
            .filter(|reason| reason == "SchedulingGated")
    });
    let first = reasons
        .iter()
        .find(|reason| *reason != "Completed")
        .or(reasons.first());
    match first {
        Some(reason) if reason == "Completed" && containers.iter().any(|one| one.ready) => {
            if is_true(status, "Ready") {
                "Running"
            } else {
                "NotReady"
            }
            .to_owned()
        }
        Some(reason) if status.reason.is_none() => reason.clone(),
        Some(_) | None => gated
            .or(status.reason.clone())
            .or(status.phase.clone())
            .unwrap_or_default(),
    }
}

/// Returns why a container waits or has ended.
fn reason(container: &ContainerStatus) -> Option<String> {
    match terminated(container) {
        Some(end) => Some(
            end.reason
                .clone()
                .unwrap_or_else(|| format!("ExitCode:{}", end.exit_code)),
        ),
        None => container.state.as_ref()?.waiting.as_ref()?.reason.clone(),
    }
}

/// Formats `3 (5m ago)`.
fn restarts_text<'a>(
    containers: impl Iterator<Item = &'a ContainerStatus>,
    age: AgeFormatter<'_>,
) -> String {
    let mut count = 0;
    let mut last = None;
    for container in containers {
        count += i64::from(container.restart_count);
        let end = container
            .last_state
            .as_ref()
            .and_then(|state| state.terminated.as_ref());
        last = last.max(end.and_then(|end| Some(end.finished_at.as_ref()?.0)));
    }
    match last {
        Some(time) if count > 0 => format!("{count} ({} ago)", age(time)),
        Some(_) | None => count.to_string(),
    }
}

/// Containers, Images, Pod Labels.
pub(super) fn template_cells(template: &PodTemplateSpec) -> Vec<Value> {
    let containers = template.spec.iter().flat_map(|spec| &spec.containers);
    let labels = template
        .metadata
        .iter()
        .flat_map(|metadata| metadata.labels.iter().flatten());
    let lists: [Vec<String>; 3] = [
        containers.clone().map(|one| one.name.clone()).collect(),
        containers.filter_map(|one| one.image.clone()).collect(),
        labels
            .map(|(key, value)| format!("{key}={value}"))
            .collect(),
    ];
    lists
        .map(|list| {
            if list.is_empty() {
                NONE.into()
            } else {
                list.join(",").into()
            }
        })
        .into()
}
