//! Explains a workload: what its controller reports, and its Pods, grouped by what holds them up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod, PodCondition};
use kube::ResourceExt;
use stoa_manifests::condition::Condition;

use super::pod::{self, container_problem, latest_warnings};
use super::settings::find_container;
use crate::finding::{Finding, ObjectName, Reason, finding, phrase};
use crate::workload::{PodOwnerKind, WorkloadPhase, WorkloadView};

/// The label that distinguishes the ReplicaSets of a Deployment.
const TEMPLATE_HASH: &str = "pod-template-hash";

/// Pods that are not ready for the same cause.
#[derive(Clone, Debug)]
pub(crate) struct PodsWithCause<'a> {
    pub(crate) count: usize,
    /// The first of the Pods.
    pub(crate) example: &'a Pod,
    /// The cause, as the example shows it.
    pub(crate) cause: PodObstacle,
}

/// What keeps a Pod from being ready, or from succeeding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodObstacle {
    /// Equal for Pods with the same cause. It is never shown, but orders groups of equal size.
    pub(crate) key: String,
    /// True if Pods of different workloads can have this cause in common.
    pub(crate) is_shared: bool,
    pub(crate) finding: Finding,
    pub(crate) details: ObstacleDetails,
}

/// Where to find more about a [`PodObstacle`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ObstacleDetails {
    /// In the status of the Pod's Task.
    Scheduler,
    /// In the Pod's events.
    Events,
    /// In the events, and in the log of this container's current or previous run.
    Log { container: String, previous: bool },
}

impl PodObstacle {
    /// Creates an obstacle of the whole Pod, which is grouped by `category` and the status's message.
    fn of_pod(category: &str, finding: Finding, details: ObstacleDetails) -> Self {
        // The scheduler's messages contain amounts, which differ from Pod to Pod. Leave them out, or
        // each Pod would be a group of its own.
        let message = finding
            .quoted_text()
            .replace(|c: char| c.is_ascii_digit(), "");
        Self {
            key: format!("{category} {message}"),
            is_shared: true,
            finding,
            details,
        }
    }
}

impl PodsWithCause<'_> {
    /// Returns a finding such as `3 Pods, e.g. pod/web-1: CAUSE`.
    pub(crate) fn headline(&self) -> Finding {
        let name = self.example.metadata.name.as_deref().unwrap_or_default();
        match self.count {
            1 => Finding::new(
                self.cause.finding.reason,
                phrase!(
                    "{subject}: {root_cause}",
                    subject = ObjectName::new("pod", name),
                    root_cause = self.cause.finding
                ),
            ),
            count => Finding::new(
                self.cause.finding.reason,
                phrase!(
                    "{count} Pods, e.g. {subject}: {root_cause}",
                    count,
                    subject = ObjectName::new("pod", name),
                    root_cause = self.cause.finding
                ),
            ),
        }
    }
}

/// Groups the Pods that are neither healthy nor successful by cause, the most frequent first.
pub(crate) fn group_by_cause(pods: &[Pod], now: Timestamp) -> Vec<PodsWithCause<'_>> {
    let mut groups: BTreeMap<String, PodsWithCause<'_>> = BTreeMap::new();
    for (example, cause) in pods
        .iter()
        .filter_map(|pod| Some((pod, obstacle(pod, now)?)))
    {
        let group = groups.entry(cause.key.clone()).or_insert(PodsWithCause {
            count: 0,
            example,
            cause,
        });
        group.count += 1;
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse(group.count));
    groups
}

fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == kind)
}

/// Returns true if the Pod's condition Ready is True.
pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

/// Returns `None` if the Pod is healthy or has succeeded.
pub(crate) fn obstacle(pod: &Pod, now: Timestamp) -> Option<PodObstacle> {
    let status = pod.status.as_ref();

    let phase = status.and_then(|status| status.phase.as_deref());
    if pod.metadata.deletion_timestamp.is_some() && phase != Some("Failed") {
        let finding = finding!(Deleting, "is being deleted");
        return Some(PodObstacle::of_pod(
            "is deleted",
            finding,
            ObstacleDetails::Events,
        ));
    }
    if phase == Some("Succeeded")
        || stoa_health::of_pod(pod, now).level == stoa_health::HealthLevel::Healthy
    {
        return None;
    }
    if let Some(status) = status.filter(|status| status.reason.is_some()) {
        let cause = join(&status.reason, &status.message);
        let finding = finding!(PodFailed, "has failed: {cause}", cause);
        return Some(PodObstacle::of_pod(
            "has failed",
            finding,
            ObstacleDetails::Events,
        ));
    }

    let scheduled = condition(pod, "PodScheduled");
    if scheduled.is_none_or(|scheduled| scheduled.status != "True") {
        let message = scheduled
            .and_then(|scheduled| scheduled.message.as_deref())
            .unwrap_or("the scheduler has not considered it yet");
        let finding = finding!(NotScheduled, "is not scheduled: {message}", message);
        return Some(PodObstacle::of_pod(
            "is unscheduled",
            finding,
            ObstacleDetails::Scheduler,
        ));
    }
    if let Some(obstacle) = worst_container_obstacle(pod, now) {
        return Some(obstacle);
    }
    if let Some(finding) = pod::unfinished_sidecars(pod) {
        return Some(PodObstacle::of_pod(
            "container runs",
            finding,
            ObstacleDetails::Events,
        ));
    }

    let ready = condition(pod, "Ready").cloned().unwrap_or_default();
    let finding = match join(&ready.reason, &ready.message).trim_end_matches([':', ' ']) {
        "" => finding!(PodNotReady, "is not ready"),
        cause => finding!(PodNotReady, "is not ready: {cause}", cause),
    };
    Some(PodObstacle::of_pod(
        "is unready",
        finding,
        ObstacleDetails::Events,
    ))
}

/// Returns the obstacle of the container that most likely holds up the others.
fn worst_container_obstacle(pod: &Pod, now: Timestamp) -> Option<PodObstacle> {
    // A container that is only not ready, or waits to be created, is often waiting for another one.
    // Prefer a container with an error, so that the user sees the cause and not a symptom.
    let (container, mut obstacle) = pod::containers(pod)
        .filter_map(|container| Some((container, container_obstacle(container, now)?)))
        .min_by_key(|(container, _)| {
            let has_error = pod::waiting_reason(container).is_some()
                || pod::relevant_end(container, now).is_some();
            (pod::is_being_created(container), !has_error)
        })?;
    if !is_initializing(pod) {
        return Some(obstacle);
    }

    // An init container has to finish, not to become ready.
    let problem = obstacle.finding;
    obstacle.finding = if problem.reason == Reason::ContainerNotReady {
        finding!(
            InitContainerRunning,
            "init container {name} is running, and has not finished{before}",
            name = container.name,
            before = pod::previous_run(container)
        )
    } else {
        Finding::new(problem.reason, phrase!("init {problem}", problem))
    };
    Some(obstacle)
}

/// Returns true while an init container runs that must finish before the others start.
fn is_initializing(pod: &Pod) -> bool {
    let mut init = pod
        .status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().flatten());
    init.any(|container| {
        let must_finish =
            find_container(pod, &container.name).is_some_and(|spec| spec.restart_policy.is_none());
        must_finish
            && container.restart_count == 0
            && container.state.iter().any(|state| state.running.is_some())
    }) && pod::containers(pod).all(|container| {
        pod::waiting_reason(container).is_none() || pod::is_being_created(container)
    })
}

fn container_obstacle(container: &ContainerStatus, now: Timestamp) -> Option<PodObstacle> {
    let finding = container_problem(container).or_else(|| pod::restart_note(container, now))?;
    let end = pod::relevant_end(container, now);
    let waiting = pod::waiting_reason(container);
    let name = container.name.clone();

    // A container alternates between an error, the backoff and the next run. All have one cause.
    let (key, is_shared) = match (waiting, end) {
        (Some("ErrImagePull" | "ImagePullBackOff"), _) => {
            (format!("pull {}", container.image), true)
        }
        (Some("CreateContainerConfigError"), _) => {
            // The message names the missing ConfigMap or Secret, which any container may need.
            let message = container
                .state
                .as_ref()?
                .waiting
                .as_ref()?
                .message
                .as_deref();
            let before = pod::previous_run(container).unwrap_or_default();
            (format!(" config {message:?} {:?}", before.evidence()), true)
        }
        (_, Some(end)) => (format!("{name} {} {:?}", end.exit_code, end.reason), false),
        (reason, None) => (format!("{name} {reason:?}"), false),
    };
    let is_running = container
        .state
        .as_ref()
        .is_some_and(|state| state.running.is_some());
    let details = if !is_shared && (is_running || end.is_some()) {
        ObstacleDetails::Log {
            container: name,
            previous: is_running && end.is_some(),
        }
    } else {
        ObstacleDetails::Events
    };
    Some(PodObstacle {
        key,
        is_shared,
        finding,
        details,
    })
}

fn join(reason: &Option<String>, message: &Option<String>) -> String {
    let parts = reason.iter().chain(message).map(String::as_str);
    parts.collect::<Vec<_>>().join(", ")
}

/// Formats a condition as `Type=Status: Reason, message`.
pub(crate) fn condition_line(condition: &Condition) -> Finding {
    let details = join(&condition.reason, &condition.message);
    finding!(
        Condition,
        "{condition}={status}: {details}",
        condition = condition.kind,
        status = condition.status,
        details
    )
}

/// Returns what the workload's spec, conditions and own warnings say about its state.
pub(crate) fn controller_notes(workload: &WorkloadView, warnings: Vec<Event>) -> Vec<Finding> {
    let label = ObjectName::of_workload(workload);
    let mut findings = Vec::new();
    if workload.spec.paused {
        findings.push(finding!(
            Suspended,
            "changes of its template wait for `stoa rollout resume {label}`",
            label
        ));
    }
    if workload.spec.suspend {
        findings.push(finding!(
            Suspended,
            "it starts no Pods until spec.suspend is false"
        ));
    }
    if workload.kind == PodOwnerKind::DaemonSet && workload.is_observed() && workload.desired() == 0
    {
        findings.push(finding!(
            NoNodes,
            "no node meets its nodeSelector, affinity and tolerations"
        ));
    }
    if workload.phase() == WorkloadPhase::Done {
        return findings;
    }
    findings.extend(super::further_dependencies(&workload.unmet_dependencies()));
    for condition in workload.waiting_indexes() {
        let message = condition.message.as_deref().unwrap_or(&condition.kind);
        findings.push(Finding::quote(
            Reason::UnmetDependency,
            &pod::one_line(message),
        ));
    }

    let conditions = workload.status.conditions.iter();
    let problems: Vec<_> = conditions
        .filter(|condition| match condition.kind.as_str() {
            "ReplicaFailure" | "Failed" => condition.status == "True",
            "FailureTarget" => condition.status == "True" && workload.failure().is_none(),
            "Progressing" => condition.status == "False",
            _ => false,
        })
        .collect();
    findings.extend(problems.iter().copied().map(condition_line));

    let has_all_pods = match workload.kind {
        PodOwnerKind::Job => workload.status.active > 0,
        PodOwnerKind::Deployment
        | PodOwnerKind::ReplicaSet
        | PodOwnerKind::ReplicationController
        | PodOwnerKind::StatefulSet
        | PodOwnerKind::DaemonSet => workload.status.replicas >= workload.desired(),
    };

    // An event outlives its cause. Omit one that a condition repeats, and a failure to create Pods
    // that exist by now.
    findings.extend(latest_warnings(warnings, |reason| {
        let is_reported = problems
            .iter()
            .any(|condition| condition.reason.as_deref() == Some(reason));
        !(is_reported || reason == "FailedCreate" && has_all_pods)
    }));
    findings
}

/// Explains a new Pod of a Deployment that cannot be scheduled while the old Pods run.
pub(crate) fn waits_for_old_pods(pod: &Pod, siblings: &[Pod]) -> Option<Finding> {
    let hash = pod.labels().get(TEMPLATE_HASH)?;
    let mut old = siblings
        .iter()
        .filter(|sibling| sibling.labels().get(TEMPLATE_HASH) != Some(hash));
    let old =
        old.find(|sibling| is_ready(sibling) && sibling.metadata.deletion_timestamp.is_none())?;
    Some(finding!(
        RolloutBlocked,
        "the rollout keeps {pod} of the old template until this one is ready; if it holds a \
         node, a port or a claim that this one needs, set maxUnavailable to 1 or the strategy to \
         Recreate",
        pod = ObjectName::new("pod", &old.name_any())
    ))
}

/// Returns the selector of a Deployment's Pods of all templates.
pub(crate) fn sibling_selector(pod: &Pod) -> Option<String> {
    let mut labels = pod.labels().clone();
    labels.remove(TEMPLATE_HASH)?;
    Some(super::service::format_labels(&labels))
}

/// Explains why a StatefulSet whose template was repaired makes no progress.
pub(crate) fn blocked_update(workload: &WorkloadView, pods: &[Pod]) -> Option<Finding> {
    let wanted = &workload.status.update_revision;
    let is_outdated = |pod: &Pod| {
        let labels = pod.metadata.labels.as_ref();
        let revision = labels.and_then(|labels| labels.get("controller-revision-hash"));
        !wanted.is_empty() && revision.is_some_and(|revision| revision != wanted)
    };
    let blocking = pods.iter().find(|pod| {
        is_outdated(pod) && !is_ready(pod) && pod.metadata.deletion_timestamp.is_none()
    })?;
    let name = blocking.metadata.name.as_deref()?;
    Some(finding!(
        RolloutBlocked,
        "{subject} has an old template, and the update waits until it is ready; if it never will \
         be, delete it",
        subject = ObjectName::new("pod", name)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::finding::text_of;
    use crate::workload::fixtures::{rows, view};

    fn pod(status: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p"}, "status": status})).unwrap()
    }

    fn with_container(state: &Value, last: &Value) -> Pod {
        pod(&json!({
            "conditions": [{"type": "PodScheduled", "status": "True"}],
            "containerStatuses": [
                {"name": "b", "state": {"waiting": {"reason": "ContainerCreating"}}},
                {"name": "c", "image": "i", "state": state, "lastState": last},
            ],
        }))
    }

    #[test]
    fn pods_are_grouped_by_their_root_cause() {
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let exit = json!({"terminated": {"exitCode": 3}});
        let none = json!({});
        let unscheduled = |message: &str| {
            let condition = json!({"type": "PodScheduled", "status": "False", "message": message});
            pod(&json!({"conditions": [condition]}))
        };
        let mut pods = vec![
            pod(&json!({"conditions": [{"type": "Ready", "status": "True"}]})),
            pod(&json!({"phase": "Succeeded"})),
            pod(&json!({"phase": "Failed", "reason": "Evicted", "message": "disk"})),
            with_container(&waiting("CrashLoopBackOff"), &exit),
            with_container(&exit, &exit),
            with_container(&waiting("ErrImagePull"), &none),
            with_container(&waiting("ImagePullBackOff"), &none),
            with_container(&waiting("ImagePullBackOff"), &none),
            with_container(&json!({"running": {}}), &none),
        ];
        pods.extend((0..5_000).map(|free| unscheduled(&format!("needs 9 cpus, {free} free"))));
        let groups = group_by_cause(&pods, Timestamp::MAX);
        let lines: Vec<_> = groups.iter().map(PodsWithCause::headline).collect();
        assert_eq!(
            lines,
            [
                "5000 Pods, e.g. pod/p: is not scheduled: needs 9 cpus, 0 free",
                "3 Pods, e.g. pod/p: container c is waiting: ErrImagePull",
                "2 Pods, e.g. pod/p: container c is waiting: CrashLoopBackOff; its previous run exited with code 3",
                "pod/p: container c is running, but is not ready",
                "pod/p: has failed: Evicted, disk",
            ]
        );
        let log = ObstacleDetails::Log {
            container: "c".to_owned(),
            previous: false,
        };
        assert_eq!(groups[2].cause.details, log);
    }

    #[test]
    fn a_cause_is_reported_once_and_only_while_it_applies() {
        let table = r#"
            Deployment | | conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate, message: quota}] | ReplicaFailure=True: FailedCreate, quota
            StatefulSet | | | last FailedCreate event: exceeded quota
            StatefulSet | replicas: 0 | |
            StatefulSet | | replicas: 1 |
            DaemonSet | | | no node meets its nodeSelector, affinity and tolerations
            Deployment | replicas: 0, paused: true | | changes of its template wait for `stoa rollout resume deployment/w`"#;
        for [kind, spec, status, expected] in rows(table) {
            let event = Event {
                reason: Some("FailedCreate".to_owned()),
                message: Some("exceeded quota".to_owned()),
                ..Event::default()
            };
            let lines = controller_notes(&view(kind, spec, status), vec![event]);
            assert_eq!(text_of(lines), expected);
        }
    }

    #[test]
    fn an_outdated_pod_that_is_not_ready_blocks_a_stateful_set() {
        let mut pods = [pod(&json!({}))];
        let label = ("controller-revision-hash".to_owned(), "w-1".to_owned());
        pods[0].metadata.labels = Some([label].into());
        let blocked = |status| blocked_update(&view("StatefulSet", "", status), &pods);
        assert!(blocked("updateRevision: w-2").is_some());
        assert_eq!(blocked("updateRevision: w-1"), None);
    }

    #[test]
    fn pods_that_hold_each_other_up_are_named() {
        use crate::workload::fixtures::read;
        let scheduled = "conditions: [{type: PodScheduled, status: 'True'}]";
        let runs = "ready: true, state: {running: {}}";
        let ended = "state: {terminated: {exitCode: 0}}";
        for (spec, statuses, wanted) in [
            (
                "restartPolicy: Never",
                format!("containerStatuses: [{{name: a, {ended}}}, {{name: b, {runs}}}]"),
                "container a has completed, but b still runs",
            ),
            (
                "initContainers: [{name: a}]",
                "initContainerStatuses: [{name: a, state: {running: {}}}]".to_owned(),
                "init container a is running, and has not finished",
            ),
        ] {
            let pod = read(&format!(
                "{{spec: {{{spec}}}, status: {{{scheduled}, {statuses}}}}}"
            ));
            let text = obstacle(&pod, Timestamp::MAX).unwrap().finding.text();
            assert!(text.starts_with(wanted), "{text}");
        }
        let ready = "status: {conditions: [{type: Ready, status: 'True'}]}";
        let [new, old] = ["new", "old"].map(|name| {
            read::<Pod>(&format!(
                "{{metadata: {{name: {name}, labels: {{{TEMPLATE_HASH}: {name}}}}}, {ready}}}"
            ))
        });
        assert!(
            waits_for_old_pods(&new, &[old])
                .unwrap()
                .text()
                .contains("keeps pod/old")
        );
        assert_eq!(waits_for_old_pods(&new, std::slice::from_ref(&new)), None);
    }
}
