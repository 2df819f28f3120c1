//! Builds the Kubernetes `ContainerStatus` of each container of a run.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::container_prober::ProbeResults;
use crate::task::container_spec::{
    ContainerRole, ProcessRecord, RunContainer, RunContainers, UnpackedImage,
};

/// What the agent knows about one container.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContainerObservation {
    /// The supervisor's record of the container's process. It has its default value until the
    /// container first starts.
    pub(crate) record: ProcessRecord,
    /// The container's probe results, or `None` while the container is not running.
    pub(crate) results: Option<ProbeResults>,
}

/// Returns the status of each container. `has_ended` means that the run and all its containers have
/// ended.
pub(crate) fn statuses(
    pod: &RunContainers,
    images: &BTreeMap<String, UnpackedImage>,
    observations: &BTreeMap<String, ContainerObservation>,
    has_ended: bool,
) -> Vec<ContainerStatus> {
    let has_init = pod
        .containers
        .iter()
        .any(|container| container.role == ContainerRole::Init);
    let unknown = ContainerObservation::default();
    let status = |container: &RunContainer| {
        let name = &container.spec.name;
        let ContainerObservation { record, results } = observations.get(name).unwrap_or(&unknown);
        let results = results.filter(|_| record.running.is_some() && !has_ended);
        let waits_for_others = has_init && container.role == ContainerRole::Main;
        let (state, last_state) = states(container, record, waits_for_others, has_ended);
        // An init container counts as ready once it has succeeded.
        let is_done = container.role == ContainerRole::Init && has_succeeded(&state);
        ContainerStatus {
            name: name.clone(),
            image: container.spec.image.clone().unwrap_or_default(),
            image_id: images
                .get(name)
                .map(|image| image.id.clone())
                .unwrap_or_default(),
            ready: is_done || results.is_some_and(|results| results.is_started && results.is_ready),
            started: Some(results.is_some_and(|results| results.is_started)),
            restart_count: i32::try_from(record.restarts).unwrap_or(i32::MAX),
            state: Some(state),
            last_state,
            ..ContainerStatus::default()
        }
    };
    pod.containers.iter().map(status).collect()
}

/// Returns the current state and the last termination state.
fn states(
    container: &RunContainer,
    record: &ProcessRecord,
    waits_for_others: bool,
    has_ended: bool,
) -> (ContainerState, Option<ContainerState>) {
    let end = last_termination(record);
    if record.running.is_some() {
        return if has_ended {
            (unknown_termination(record), end)
        } else {
            (running(record), end)
        };
    }
    match end {
        None if waits_for_others => (waiting("PodInitializing", None), None),
        None => (waiting("ContainerCreating", None), None),
        Some(end) if !has_ended && will_restart(container, record) => {
            let message = "it has exited, and will restart after a backoff".to_owned();
            (waiting("CrashLoopBackOff", Some(message)), Some(end))
        }
        Some(end) => (end, None),
    }
}

/// Whether the supervisor restarts this container within the run.
pub(crate) fn is_restarted(container: &RunContainer, has_failed: bool) -> bool {
    match (container.role, container.spec.restart_policy.as_deref()) {
        (ContainerRole::Sidecar, _) | (ContainerRole::Main, Some("Always")) => true,
        (ContainerRole::Init | ContainerRole::Main, Some("OnFailure")) => has_failed,
        (ContainerRole::Init | ContainerRole::Main | ContainerRole::Ephemeral, _) => false,
    }
}

fn will_restart(container: &RunContainer, record: &ProcessRecord) -> bool {
    is_restarted(container, record.ended.is_none_or(|(code, _at)| code != 0))
}

pub(crate) fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    let waiting = ContainerStateWaiting {
        reason: Some(reason.to_owned()),
        message,
    };
    ContainerState {
        waiting: Some(waiting),
        ..ContainerState::default()
    }
}

fn running(record: &ProcessRecord) -> ContainerState {
    let running = ContainerStateRunning {
        started_at: record.started_us.and_then(time),
    };
    ContainerState {
        running: Some(running),
        ..ContainerState::default()
    }
}

/// Returns the container's last termination state, if any. A failed start counts as a termination.
fn last_termination(record: &ProcessRecord) -> Option<ContainerState> {
    /// Exit code of a container that could not be started.
    const NOT_STARTED: i32 = 128;
    let refused = record.refused.clone();
    let (code, at_us) = match record.ended {
        Some((code, at_us)) => (code, Some(at_us)),
        None if refused.is_some() => (NOT_STARTED, None),
        None => return None,
    };
    let reason = match code {
        _ if refused.is_some() => "StartError",
        _ if record.out_of_memory => "OOMKilled",
        0 => "Completed",
        _ => "Error",
    };
    let started_us = record.started_us.filter(|started_us| {
        // The recorded start time may belong to a restart that happened after this termination.
        at_us.is_some_and(|at_us| *started_us <= at_us)
    });
    Some(terminated(ContainerStateTerminated {
        exit_code: code,
        signal: (code > NOT_STARTED).then(|| code - NOT_STARTED),
        reason: Some(reason.to_owned()),
        message: refused,
        started_at: started_us.and_then(time),
        finished_at: at_us.and_then(time),
        container_id: None,
    }))
}

/// The termination state of a container whose exit was not observed, because its supervisor or the
/// host died.
fn unknown_termination(record: &ProcessRecord) -> ContainerState {
    /// The exit code for SIGKILL, as in Kubernetes.
    const SIGKILL_EXIT_CODE: i32 = 137;
    terminated(ContainerStateTerminated {
        exit_code: SIGKILL_EXIT_CODE,
        reason: Some("ContainerStatusUnknown".to_owned()),
        message: Some("its exit status was not recorded".to_owned()),
        started_at: record.started_us.and_then(time),
        ..ContainerStateTerminated::default()
    })
}

pub(crate) fn terminated(end: ContainerStateTerminated) -> ContainerState {
    ContainerState {
        terminated: Some(end),
        ..ContainerState::default()
    }
}

fn has_succeeded(state: &ContainerState) -> bool {
    let end = state.terminated.as_ref();
    end.is_some_and(|end| end.exit_code == 0)
}

/// Converts Unix microseconds to a `Time`, truncated to whole seconds as in Kubernetes.
pub(crate) fn time(at_us: i64) -> Option<Time> {
    let at = Timestamp::from_second(at_us.div_euclid(1_000_000));
    at.ok().map(Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(role: ContainerRole, policy: Option<&str>) -> RunContainer {
        let mut container = RunContainer {
            role,
            ..RunContainer::default()
        };
        container.spec.name = "web".to_owned();
        container.spec.restart_policy = policy.map(str::to_owned);
        container
    }

    /// Summarises a status.
    fn summarize(container: &RunContainer, record: ProcessRecord, is_over: bool) -> String {
        let pod = RunContainers {
            containers: vec![container.clone()],
            ..RunContainers::default()
        };
        let results = Some(ProbeResults {
            is_started: true,
            is_ready: true,
        });
        let observations =
            BTreeMap::from([("web".to_owned(), ContainerObservation { record, results })]);
        let all = statuses(&pod, &BTreeMap::new(), &observations, is_over);
        let state = |state: Option<ContainerState>| {
            let state = state.unwrap_or_default();
            let waiting = state.waiting.and_then(|waiting| waiting.reason);
            let end = state.terminated.map(|end| {
                let reason = end.reason.unwrap_or_default();
                format!("{reason} {}", end.exit_code)
            });
            let running = state.running.map(|_| "running".to_owned());
            waiting
                .or(end)
                .or(running)
                .unwrap_or_else(|| "-".to_owned())
        };
        let status = all[0].clone();
        let ready = if status.ready { ", ready" } else { "" };
        format!(
            "{}, {}{ready}",
            state(status.state),
            state(status.last_state)
        )
    }

    #[test]
    fn container_statuses_follow_the_process_record() {
        let fresh = ProcessRecord::default();
        let running = ProcessRecord {
            running: Some((7, 70)),
            started_us: Some(9_000_000),
            ..ProcessRecord::default()
        };
        let ended = |code| ProcessRecord {
            ended: Some((code, 5_000_000)),
            started_us: Some(1_000_000),
            ..ProcessRecord::default()
        };
        let again = ProcessRecord {
            ended: Some((1, 5_000_000)),
            restarts: 1,
            ..running.clone()
        };
        let hungry = ProcessRecord {
            out_of_memory: true,
            ..ended(137)
        };
        let refused = ProcessRecord {
            refused: Some("no such program".to_owned()),
            ..ProcessRecord::default()
        };
        let main = container(ContainerRole::Main, None);
        let init = container(ContainerRole::Init, None);
        let sidecar = container(ContainerRole::Sidecar, Some("Always"));
        let stubborn = container(ContainerRole::Main, Some("OnFailure"));
        for (container, record, is_over, expected) in [
            (&main, fresh, false, "ContainerCreating, -"),
            (&main, running.clone(), false, "running, -, ready"),
            (&main, again, false, "running, Error 1, ready"),
            (&main, running, true, "ContainerStatusUnknown 137, -"),
            (&main, ended(0), false, "Completed 0, -"),
            (&main, ended(143), true, "Error 143, -"),
            (&main, hungry, true, "OOMKilled 137, -"),
            (&main, refused, false, "StartError 128, -"),
            (&init, ended(0), false, "Completed 0, -, ready"),
            (&sidecar, ended(0), false, "CrashLoopBackOff, Completed 0"),
            (&sidecar, ended(0), true, "Completed 0, -"),
            (&stubborn, ended(1), false, "CrashLoopBackOff, Error 1"),
            (&stubborn, ended(0), false, "Completed 0, -"),
        ] {
            let found = summarize(container, record.clone(), is_over);
            assert_eq!(found, expected, "{record:?}");
        }
    }
}
