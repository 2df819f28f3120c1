//! Derives the status of a Pod from its Task.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    HostIP, Pod, PodCondition, PodIP, PodSpec, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use stoa_manifests::kinds::{AgentStatus, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{
    AGENT_REBOOTED, AGENT_STOPPED, KILL_REQUESTED, TaskState, is_success,
};
use stoa_manifests::ports;

use super::{containers, is_sidecar, resources};
use crate::kinds::{node, quantity};

/// The reasons for which a Task ends that apply to the Pod as a whole.
const POD_REASONS: [&str; 4] = ["DeadlineExceeded", "Evicted", AGENT_STOPPED, AGENT_REBOOTED];

/// A condition's reason and message if it is false, and `None` if it is true.
type UnmetCondition = Option<(&'static str, Option<String>)>;

/// Returns the status of a Pod whose Task has this spec and status. `agent` reads the status of the
/// Task's agent. Conditions that others have written are kept.
#[must_use]
pub(crate) fn derive(
    pod: &Pod,
    (task, run): (&TaskSpec, &TaskStatus),
    agent: &dyn Fn() -> Option<AgentStatus>,
    now: Timestamp,
) -> PodStatus {
    let no_spec = PodSpec::default();
    let spec = pod.spec.as_ref().unwrap_or(&no_spec);
    let mut status = pod.status.clone().unwrap_or_default();
    status
        .qos_class
        .get_or_insert_with(|| resources::qos_class(spec).to_owned());
    status.phase.get_or_insert_with(|| "Pending".to_owned());
    let conditions = ConditionWriter {
        generation: pod.metadata.generation,
        now,
    };
    if task.agent.is_none() {
        if let Some(unmet) = unscheduled(spec, task, run) {
            conditions.set(&mut status, "PodScheduled", Some(unmet));
        }
        return status;
    }
    status.observed_generation = pod.metadata.generation;
    status
        .start_time
        .get_or_insert(Time(run.bound_at.as_ref().map_or(now, |at| at.0)));
    let host_ip = status.host_ip.take().or_else(|| node::host_ip(&agent()?));
    let own_ip = if ports::uses_host_network(task) {
        host_ip.clone()
    } else {
        run.address.clone()
    };
    status.pod_ip = own_ip.or(status.pod_ip);
    status.pod_ips = status.pod_ip.clone().map(|ip| vec![PodIP { ip }]);
    status.host_ips = host_ip.clone().map(|ip| vec![HostIP { ip }]);
    status.host_ip = host_ip;
    if let Some(process) = &run.process {
        let mut charged = quantity::from_list(&process.resources);
        charged.retain(|name, _| name == "cpu" || name == "memory");
        status.allocated_resources = Some(charged).filter(|all| !all.is_empty());
    }
    set_containers(&mut status, spec, run);
    // After any other end, a container's failure would hide the Pod's own reason.
    if run.state.is_terminal() && run.reason.as_deref() == Some(KILL_REQUESTED) {
        end_unstarted(&mut status);
    }
    set_phase(&mut status, &pod.metadata, spec, run);
    conditions.set_all(&mut status, spec, run);
    let resize = resize_condition(spec, (task, run), agent);
    let is_current = |type_: &str| resize.is_some_and(|(own, ..)| own == type_);
    let all = status.conditions.get_or_insert_default();
    all.retain(|one| !one.type_.starts_with("PodResize") || is_current(&one.type_));
    if let Some((type_, reason, message)) = resize {
        conditions.announce(&mut status, type_, reason, message);
    }
    status
}

/// Returns the type, reason and message of the condition of a resize that has not finished.
fn resize_condition(
    spec: &PodSpec,
    (task, run): (&TaskSpec, &TaskStatus),
    agent: &dyn Fn() -> Option<AgentStatus>,
) -> Option<(&'static str, &'static str, &'static str)> {
    if !run.state.is_active() {
        return None;
    }

    let process = run.process.as_ref()?;
    let charged = process.resources.exact().ok()?;
    let wanted = task.resources.exact().ok()?;
    if charged.without_ports() != wanted {
        let total = agent().and_then(|own| own.allocatable.exact().ok());
        return Some(if total.is_some_and(|total| !total.contains(&wanted)) {
            (
                "PodResizePending",
                "Infeasible",
                "the new requests exceed the node's capacity",
            )
        } else {
            (
                "PodResizePending",
                "Deferred",
                "the node or the pool has no capacity for the new requests yet",
            )
        });
    }
    let is_outdated = |container: &Container| {
        let mut all = run
            .containers
            .iter()
            .filter(|own| own.name == container.name);
        let is_running = |own: &&ContainerStatus| {
            own.state
                .as_ref()
                .is_some_and(|state| state.running.is_some())
        };
        all.find(is_running)
            .is_some_and(|own| own.resources.is_some() && own.resources != container.resources)
    };
    containers(spec).any(is_outdated).then_some((
        "PodResizeInProgress",
        "",
        "the agent has not applied the new resources yet",
    ))
}

/// Adds the condition that reports to controllers that the system ends the Pod.
pub(crate) fn mark_disrupted(pod: &mut Pod, reason: &str, message: &str, now: Timestamp) {
    let conditions = ConditionWriter {
        generation: pod.metadata.generation,
        now,
    };
    conditions.announce(
        pod.status.get_or_insert_default(),
        "DisruptionTarget",
        reason,
        message,
    );
}

/// Returns true if the phase is Succeeded or Failed.
#[must_use]
pub(crate) fn has_ended(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// Returns true if the status has this condition, and it is true.
pub(crate) fn is_true(status: &PodStatus, type_: &str) -> bool {
    status
        .conditions
        .iter()
        .flatten()
        .any(|one| one.type_ == type_ && one.status == "True")
}

pub(super) fn terminated(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.as_ref()?.terminated.as_ref()
}

pub(super) fn has_succeeded(container: &ContainerStatus) -> bool {
    terminated(container).is_some_and(|end| end.exit_code == 0)
}

/// Returns true if the container is running or has run.
fn has_started(container: &ContainerStatus) -> bool {
    let mut states = container.state.iter().chain(&container.last_state);
    states.any(|state| state.running.is_some() || state.terminated.is_some())
}

fn unscheduled(spec: &PodSpec, task: &TaskSpec, run: &TaskStatus) -> UnmetCondition {
    if spec.scheduling_gates.is_some() {
        return Some((
            "SchedulingGated",
            Some("Scheduling is blocked due to non-empty scheduling gates".to_owned()),
        ));
    }
    let is_gated = task.pod.as_ref().is_some_and(|pod| pod.gated);
    if is_gated {
        return None;
    }

    let waiting = run.waiting.as_ref()?;
    Some(("Unschedulable", Some(waiting.summary.clone())))
}

fn set_containers(status: &mut PodStatus, spec: &PodSpec, run: &TaskStatus) {
    let reason = if spec.init_containers.is_some() {
        "PodInitializing"
    } else {
        "ContainerCreating"
    };
    let find = |name: &String, image: &Option<String>| {
        let reported = run.containers.iter().find(|one| one.name == *name).cloned();
        let mut container = reported.unwrap_or_else(|| ContainerStatus {
            name: name.clone(),
            image: image.clone().unwrap_or_default(),
            started: Some(false),
            state: Some(ContainerState {
                waiting: Some(ContainerStateWaiting {
                    reason: Some(reason.to_owned()),
                    message: None,
                }),
                ..ContainerState::default()
            }),
            ..ContainerStatus::default()
        });
        container.last_state.get_or_insert_default();
        if run.state.is_terminal()
            && container
                .state
                .as_ref()
                .is_some_and(|state| state.running.is_some())
        {
            mark_unknown(&mut container, None);
        }
        container
    };
    status.container_statuses = Some(
        spec.containers
            .iter()
            .map(|one| find(&one.name, &one.image))
            .collect(),
    );
    status.init_container_statuses = spec
        .init_containers
        .as_ref()
        .map(|all| all.iter().map(|one| find(&one.name, &one.image)).collect());
    status.ephemeral_container_statuses = spec
        .ephemeral_containers
        .as_ref()
        .map(|all| all.iter().map(|one| find(&one.name, &one.image)).collect());
}

/// Gives an exit code to the containers of a deleted Pod that were next to start, as the kubelet's
/// `TerminatePod` does: to the first one, and to the main ones if the Pod is initialized.
fn end_unstarted(status: &mut PodStatus) {
    let init = status
        .init_container_statuses
        .as_deref_mut()
        .unwrap_or_default();
    let main = status.container_statuses.as_deref_mut().unwrap_or_default();
    let is_initialized = init.last().is_none_or(|last| last.ready) || main.iter().any(has_started);

    let mut next = Vec::from_iter(init.first_mut());
    if is_initialized {
        next.extend(main);
    }
    for container in next {
        let state = container.state.as_ref();
        if state.is_some_and(|state| state.waiting.is_some()) {
            let message = "the Pod was deleted before the container started";
            mark_unknown(container, Some(message.to_owned()));
        }
    }
}

/// Ends a container for which no agent will report an exit code.
fn mark_unknown(container: &mut ContainerStatus, message: Option<String>) {
    let end = ContainerStateTerminated {
        exit_code: 137,
        reason: Some("ContainerStatusUnknown".to_owned()),
        message,
        ..ContainerStateTerminated::default()
    };
    container.state = Some(ContainerState {
        terminated: Some(end),
        ..ContainerState::default()
    });
    (container.ready, container.started) = (false, Some(false));
}

fn set_phase(status: &mut PodStatus, metadata: &ObjectMeta, spec: &PodSpec, run: &TaskStatus) {
    if has_ended(status) {
        return;
    }
    let main = status.container_statuses.as_deref().unwrap_or_default();
    let reason = run.reason.as_deref().unwrap_or_default();
    // A Pod takes the result of its run, so one that has only saved a checkpoint completes no Job. For
    // any other Pod, such as a replica in a rollout, Kubernetes counts a clean exit on deletion as a
    // success. Nothing starts because of that: dependants read the Task.
    let is_deleted = run.state == TaskState::Killed && !POD_REASONS.contains(&reason);
    let may_succeed = is_success(run.state) || (is_deleted && !belongs_to_job(metadata));
    let phase = if !run.state.is_terminal() {
        let has_begun = uninitialized(status, spec).is_empty() && main.iter().all(has_started);
        if has_begun { "Running" } else { "Pending" }
    } else if may_succeed && main.iter().all(has_succeeded) {
        "Succeeded"
    } else {
        // The failure of a container is reported in that container's state.
        let mut all = status.init_container_statuses.iter().flatten().chain(main);
        let has_failed = all.any(|one| terminated(one).is_some() && !has_succeeded(one));
        if POD_REASONS.contains(&reason) || !has_failed || run.state == TaskState::GoneByOperator {
            let (reason, message) = run.cause();
            status.reason = reason.map(str::to_owned);
            status.message = message.map(str::to_owned);
        }
        "Failed"
    };
    status.phase = Some(phase.to_owned());
}

fn belongs_to_job(metadata: &ObjectMeta) -> bool {
    let mut owners = metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.api_version == "batch/v1" && owner.kind == "Job")
}

/// Returns the names of the init containers that the main containers wait for.
fn uninitialized(status: &PodStatus, spec: &PodSpec) -> Vec<String> {
    if status.container_statuses.iter().flatten().any(has_started) {
        return Vec::new();
    }
    let all = spec
        .init_containers
        .iter()
        .flatten()
        .zip(status.init_container_statuses.iter().flatten());
    let waiting = all.filter(|(container, own)| {
        if is_sidecar(container) {
            own.started != Some(true)
        } else {
            !has_succeeded(own)
        }
    });
    waiting
        .map(|(container, _)| container.name.clone())
        .collect()
}

fn unready(status: &PodStatus, spec: &PodSpec, run: &TaskStatus) -> UnmetCondition {
    let init = spec
        .init_containers
        .iter()
        .flatten()
        .zip(status.init_container_statuses.iter().flatten());
    let sidecars = init
        .filter(|(container, _)| is_sidecar(container))
        .map(|(_, own)| own);
    let all = sidecars.chain(status.container_statuses.iter().flatten());
    let names: Vec<&str> = all.filter(|one| !one.ready).map(|one| &*one.name).collect();
    match status.phase.as_deref() {
        Some("Succeeded") => Some(("PodCompleted", None)),
        Some("Failed") => Some(("PodFailed", None)),
        _ if run.state == TaskState::Unreachable => Some(("NodeNotReady", run.message.clone())),
        _ if names.is_empty() => None,
        _ => Some((
            "ContainersNotReady",
            Some(format!(
                "containers with unready status: [{}]",
                names.join(" ")
            )),
        )),
    }
}

/// Sets conditions. A condition keeps its transition time while its status stays.
struct ConditionWriter {
    generation: Option<i64>,
    now: Timestamp,
}

impl ConditionWriter {
    fn set_all(&self, status: &mut PodStatus, spec: &PodSpec, run: &TaskStatus) {
        let has_network =
            status.pod_ip.is_some() && run.state != TaskState::Staging && !run.state.is_terminal();
        self.set(
            status,
            "PodReadyToStartContainers",
            (!has_network).then_some(("", None)),
        );
        let names = uninitialized(status, spec);
        let message = || format!("containers with incomplete status: [{}]", names.join(" "));
        self.set(
            status,
            "Initialized",
            (!names.is_empty()).then(|| ("ContainersNotInitialized", Some(message()))),
        );
        let containers = unready(status, spec, run);
        let closed = spec
            .readiness_gates
            .iter()
            .flatten()
            .find(|gate| !is_true(status, &gate.condition_type));
        let gates = closed.map(|gate| {
            (
                "ReadinessGatesNotReady",
                Some(format!(
                    "the condition {:?} is not True",
                    gate.condition_type
                )),
            )
        });
        let is_stopping = run.reason.as_deref() == Some(AGENT_STOPPED) && !run.state.is_terminal();
        let cause = run
            .message
            .as_deref()
            .unwrap_or("the node is shutting down");
        let shutdown = is_stopping.then(|| (AGENT_STOPPED, Some(cause.to_owned())));
        self.set(
            status,
            "Ready",
            shutdown.or_else(|| containers.clone()).or(gates),
        );
        self.set(status, "ContainersReady", containers);
        self.set(status, "PodScheduled", None);
        if matches!(
            status.reason.as_deref(),
            Some(AGENT_STOPPED | AGENT_REBOOTED)
        ) {
            let message = "the Pod has ended because its node went down";
            self.announce(status, "DisruptionTarget", "TerminationByKubelet", message);
        } else if run.reason.as_deref() == Some(stoa_manifests::lifecycle::REQUEUED) {
            let message = "the Pod's script has requeued itself";
            self.announce(
                status,
                "DisruptionTarget",
                stoa_manifests::lifecycle::REQUEUED,
                message,
            );
        } else if run.state == TaskState::Dropped {
            let reason = stoa_manifests::lifecycle::POD_DROPPED;
            let message = "the Pod could not start on its node";
            self.announce(status, "DisruptionTarget", reason, message);
        } else if run.state == TaskState::GoneByOperator && !is_true(status, "DisruptionTarget") {
            let message = "PodGC: node no longer exists";
            self.announce(status, "DisruptionTarget", "DeletionByPodGC", message);
        }
    }

    fn set(&self, status: &mut PodStatus, type_: &str, unmet: UnmetCondition) {
        let is_true = unmet.is_none();
        let (reason, message) = unmet.unwrap_or_default();
        self.put(status, type_, is_true, (reason, message));
    }

    /// Sets a condition that is true and has a reason.
    fn announce(&self, status: &mut PodStatus, type_: &str, reason: &str, message: &str) {
        self.put(status, type_, true, (reason, Some(message.to_owned())));
    }

    fn put(
        &self,
        status: &mut PodStatus,
        type_: &str,
        is_true: bool,
        (reason, message): (&str, Option<String>),
    ) {
        let mut new = PodCondition {
            type_: type_.to_owned(),
            status: if is_true { "True" } else { "False" }.to_owned(),
            reason: Some(reason.to_owned()).filter(|reason| !reason.is_empty()),
            message,
            observed_generation: self.generation,
            last_transition_time: Some(Time(self.now)),
            last_probe_time: None,
        };
        let all = status.conditions.get_or_insert_default();
        match all.iter_mut().find(|old| old.type_ == type_) {
            Some(old) => {
                if old.status == new.status {
                    new.last_transition_time = old.last_transition_time.take();
                }
                *old = new;
            }
            None => all.push(new),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Returns the exit codes of a killed Pod with these init containers and two main containers.
    fn exit_codes(init: &Value, reason: &str, reported: &Value) -> Vec<Option<i32>> {
        let spec = json!({"initContainers": init, "containers": [{"name": "a"}, {"name": "b"}]});
        let pod: Pod = from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let task: TaskSpec = from_value(json!({"agent": "a1"})).unwrap();
        let run = json!({"state": "Killed", "reason": reason, "containers": reported});
        let run: TaskStatus = from_value(run).unwrap();

        let status = derive(&pod, (&task, &run), &|| None, Timestamp::UNIX_EPOCH);
        assert_eq!(status.phase.as_deref(), Some("Failed"));
        let lists = [status.init_container_statuses, status.container_statuses];
        let containers = lists.iter().flatten().flatten();
        containers
            .map(|container| terminated(container).map(|end| end.exit_code))
            .collect()
    }

    #[test]
    fn a_pod_that_is_deleted_before_its_start_reports_137_for_the_next_containers() {
        let none = json!([]);
        let init = json!([{"name": "init"}]);
        let completed = json!([{
            "name": "init", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "state": {"terminated": {"exitCode": 0}},
        }]);
        assert_eq!(exit_codes(&none, KILL_REQUESTED, &none), [Some(137); 2]);
        assert_eq!(
            exit_codes(&init, KILL_REQUESTED, &none),
            [Some(137), None, None]
        );
        assert_eq!(
            exit_codes(&init, KILL_REQUESTED, &completed),
            [Some(0), Some(137), Some(137)]
        );
        assert_eq!(exit_codes(&none, AGENT_STOPPED, &none), [None; 2]);
    }

    /// Returns the phase and the reason of a Pod whose container has exited with 0.
    fn result(owner: Option<&str>, state: &str, reason: Option<&str>) -> String {
        let owners = owner.map(|owner| {
            let (api_version, kind) = owner.rsplit_once('/').unwrap();
            json!([{"apiVersion": api_version, "kind": kind, "name": "o", "uid": "u"}])
        });
        let spec = json!({"containers": [{"name": "a"}]});
        let pod = json!({"metadata": {"ownerReferences": owners}, "spec": spec});
        let pod: Pod = from_value(pod).unwrap();
        let task: TaskSpec = from_value(json!({"agent": "a1"})).unwrap();
        let containers = json!([{"name": "a", "state": {"terminated": {"exitCode": 0}}}]);
        let run = json!({"state": state, "reason": reason, "containers": containers});
        let run: TaskStatus = from_value(run).unwrap();

        let status = derive(&pod, (&task, &run), &|| None, Timestamp::UNIX_EPOCH);
        Vec::from_iter(status.phase.into_iter().chain(status.reason)).join(" ")
    }

    #[test]
    fn a_pod_takes_the_result_of_its_run() {
        for owner in [Some("batch/v1/Job"), Some("apps/v1/ReplicaSet"), None] {
            assert_eq!(result(owner, "Finished", None), "Succeeded");
            assert_eq!(result(owner, "Finished", Some("OOMKilled")), "Succeeded");
            for (state, reason) in [
                ("Failed", "MemoryLimit"),
                ("Failed", "DeadlineExceeded"),
                ("Failed", "Evicted"),
                ("Failed", AGENT_REBOOTED),
                ("Killed", AGENT_STOPPED),
            ] {
                let expected = format!("Failed {reason}");
                assert_eq!(result(owner, state, Some(reason)), expected, "{owner:?}");
            }
        }
    }

    #[test]
    fn a_clean_exit_on_deletion_is_no_success_in_a_job() {
        let deleted = |owner| result(owner, "Killed", Some(KILL_REQUESTED));
        assert_eq!(deleted(Some("batch/v1/Job")), "Failed KillRequested");
        assert_eq!(deleted(Some("apps/v1/ReplicaSet")), "Succeeded");
        assert_eq!(deleted(None), "Succeeded");
    }
}
