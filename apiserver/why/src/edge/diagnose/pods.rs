//! Follows Pods to their events, their Tasks, their logs and their sockets.

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;

use super::{AGENT_TIMEOUT, CAUSES_MAX, Diagnosis, nested};
use crate::explain::log_line::LogLine;
use crate::explain::probes::{self, FailedProbe};
use crate::explain::workload::{self, ObstacleDetails, PodObstacle, PodsWithCause};
use crate::explain::{self, log, pod, references};
use crate::finding::{Finding, ObjectName, Phrase, Reason, finding};
use crate::url::path_segment;
use crate::workload::WorkloadView;

impl Diagnosis<'_> {
    /// Returns one finding for each cause that keeps some of the Pods from being healthy.
    pub(super) async fn pod_causes(self, pods: &[Pod]) -> Vec<Finding> {
        let mut groups = workload::group_by_cause(pods, self.now);
        let others = groups.split_off(groups.len().min(CAUSES_MAX));
        let shown = join_all(groups.iter().map(|group| self.pod_cause(group))).await;
        let mut findings = shown.concat();
        if !others.is_empty() {
            let pods = Phrase::count(others.iter().map(|group| group.count).sum(), "Pod");
            findings.push(finding!(Omitted, "and {pods} with other causes", pods));
        }
        findings
    }

    /// Explains Pods with one cause by their example: its events and log, what its Task says about
    /// scheduling and claims, and the old Pods of a rollout that may be in its way.
    pub(in crate::edge) async fn pod_cause(self, group: &PodsWithCause<'_>) -> Vec<Finding> {
        let example = group.example;
        let mut findings = vec![group.headline()];
        findings.extend(self.pod_evidence(example, Some(&group.cause)).await);
        // `pod_evidence` puts the causes that it finds after the log lines. So if the findings end
        // with log lines, it found none. Only then are those lines compared below with the features
        // that the agent lacks. The Pod's own message is always compared.
        let log = findings
            .iter()
            .rev()
            .take_while(|line| line.reason == Reason::Log);
        let unexplained: Vec<_> = log
            .chain([&group.cause.finding])
            .map(Finding::quoted_text)
            .collect();
        let mut volumes = example
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten());
        let has_claims = volumes
            .any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
        let needs_task = match group.cause.details {
            ObstacleDetails::Scheduler => true,
            ObstacleDetails::Events => has_claims,
            ObstacleDetails::Log { .. } => true,
        };
        let name = example.metadata.name.as_deref().unwrap_or_default();
        if needs_task
            && let Ok(Some(task)) = self.get::<Task>("apis/stoa.dev/v1", "tasks", name).await
        {
            let status = task
                .status
                .iter()
                .filter(|status| status.state == TaskState::Pending);
            findings.extend(
                status
                    .flat_map(|status| &status.waiting)
                    .flat_map(explain::details),
            );
            let errors = Vec::from_iter(unexplained.iter().map(|line| LogLine::new(line)));
            let lacks = task
                .status
                .as_ref()
                .map_or(&[][..], |status| &status.not_enforced);
            findings.extend(references::missing_on_host(lacks, &errors));
            findings.extend(Box::pin(self.blocking_claims(&task)).await);
        }

        // An old Pod can be in the way on its agent, or hold a lock on a shared claim.
        if (has_claims || group.cause.details == ObstacleDetails::Scheduler)
            && let Some(selector) = workload::sibling_selector(example)
            && let Ok(siblings) = self.list("api/v1", "pods", &selector).await
        {
            findings.extend(workload::waits_for_old_pods(example, &siblings));
        }
        nested(findings)
    }

    /// Says that the Pod's cause may be repaired in its StatefulSet, which does not replace it.
    pub(in crate::edge) async fn outdated_replica(self, pod: &Pod) -> Option<Finding> {
        let mut owners = pod.metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.kind == "StatefulSet")?;
        let set = self
            .get("apis/apps/v1", "statefulsets", &owner.name)
            .await
            .ok()??;
        workload::blocked_update(&set, std::slice::from_ref(pod))
    }

    /// Says that a container is slow because of its CPU limit.
    async fn throttling(self, pod: &Pod, container: &str) -> Option<Finding> {
        let limit = probes::cpu_limit(pod, container)?;
        let metrics = self.get(
            "apis/metrics.k8s.io/v1beta1",
            "pods",
            pod.metadata.name.as_deref()?,
        );
        let metrics = tokio::time::timeout(AGENT_TIMEOUT, metrics)
            .await
            .ok()?
            .ok()??;
        probes::throttling_note(&metrics, container, limit)
    }

    /// Returns what the Pod's conditions, events, sockets and log add to its cause.
    pub(in crate::edge) async fn pod_evidence(
        self,
        pod: &Pod,
        cause: Option<&PodObstacle>,
    ) -> Vec<Finding> {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let mut warnings = self.warnings(&pod.metadata).await;
        let failed_probes = probes::failures(pod, &warnings, self.now);
        // An event often repeats the container's message.
        warnings.retain(|event| {
            let message = event.message.as_deref().unwrap_or_default();
            cause.is_none_or(|cause| {
                !cause
                    .finding
                    .quoted_text()
                    .contains(message.trim_start_matches("Error: "))
            })
        });

        let mut findings = pod::notes(pod, warnings, self.now);
        findings.extend(Box::pin(self.loaded_images(pod)).await);
        if let Some(ObstacleDetails::Log {
            container,
            previous,
        }) = cause.map(|cause| &cause.details)
        {
            let failed = failed_probes.iter().filter(|probe| probe.is_of(container));
            let sockets = if failed.clone().any(FailedProbe::needs_sockets) {
                self.sockets(name).await
            } else {
                None
            };
            let mut causes = Vec::from_iter(
                failed
                    .clone()
                    .filter_map(|probe| probe.cause(sockets.as_deref())),
            );
            if failed.clone().next().is_some()
                && let Some(throttled) = Box::pin(self.throttling(pod, container)).await
            {
                causes.retain(|cause| cause.reason != Reason::ProbeTimeout);
                causes.push(throttled);
            }
            findings.extend(causes);
            // A program that is stopped for a failed probe may exit with 0. Prefer the probe's
            // note, because `end_note` would say that the program had finished by itself.
            let restart = failed
                .clone()
                .find_map(|probe| probe.restart_note(self.now));
            findings.extend(restart.or_else(|| pod::end_note(pod, container, self.now)));
            let path = format!("{}/{}", self.path("api/v1", "pods"), path_segment(name));
            let mut errors = self.log_excerpt(&path, container, *previous).await;
            findings.extend(log::quote(&errors));
            errors.extend(cause.map(|cause| cause.finding.quoted_text()));
            let is_waiting =
                cause.is_some_and(|cause| cause.finding.reason == Reason::ContainerWaiting);
            findings.extend(Box::pin(self.error_causes(pod, container, &errors, is_waiting)).await);
        }
        findings
    }

    /// Explains server errors by the log of one of the Pods that have returned them.
    pub(super) async fn backend_errors(self, name: &str) -> Vec<Finding> {
        let Ok(Some(pod)) = self.get::<Pod>("api/v1", "pods", name).await else {
            return Vec::new();
        };
        self.reported_errors(&pod, false).await
    }

    /// Returns the errors in the log of a healthy workload, if the cluster shows their cause.
    pub(super) async fn explained_errors(self, workload: &WorkloadView) -> Vec<Finding> {
        let pods = self.pods(workload).await.unwrap_or_default();
        match pods
            .iter()
            .find(|pod| pod.metadata.deletion_timestamp.is_none())
        {
            Some(pod) => self.reported_errors(pod, true).await,
            None => Vec::new(),
        }
    }

    /// Returns the errors of the first container that has any, and their causes. With
    /// `needs_cause`, a container counts only if a cause is found and its excerpt ends in an error.
    async fn reported_errors(self, pod: &Pod, needs_cause: bool) -> Vec<Finding> {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let path = format!("{}/{}", self.path("api/v1", "pods"), path_segment(name));
        for container in pod
            .spec
            .iter()
            .flat_map(|spec| &spec.containers)
            .take(CAUSES_MAX)
        {
            let errors = self.log_excerpt(&path, &container.name, false).await;
            if errors.iter().any(|line| log::has_error_word(line)) {
                let headline = finding!(
                    ErrorsLogged,
                    "{subject}: container {container} reports errors",
                    subject = ObjectName::new("pod", name),
                    container = container.name
                );
                let causes =
                    Box::pin(self.error_causes(pod, &container.name, &errors, false)).await;
                // A program that has logged more since may have recovered.
                let is_latest = errors.last().is_some_and(|line| log::has_error_word(line));
                if needs_cause && (causes.is_empty() || !is_latest) {
                    continue;
                }
                return nested([vec![headline], log::quote(&errors), causes].concat());
            }
        }
        Vec::new()
    }

    /// Returns the Pod of a Task.
    pub(in crate::edge) async fn pod_of(self, task: &Task) -> Option<Pod> {
        let name = match task.spec.pod {
            Some(_) => task.metadata.name.as_deref()?,
            None => return None,
        };
        self.get("api/v1", "pods", name).await.ok()?
    }
}
