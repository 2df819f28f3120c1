//! Follows a task to its log, a group to its tasks, and an external framework to its offers.

use std::collections::BTreeSet;

use stoa_health::UnmetDependency;
use stoa_manifests::accept::WaitReasons;
use stoa_manifests::kinds::gpu::{GpuHealth, GpuList};
use stoa_manifests::kinds::{Framework, Offer, OfferPhase, Task, TaskGroup};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::GPUS;

use super::Diagnosis;
use crate::edge::read::{self, ReadResult};
use crate::explain;
use crate::explain::framework::{FrameworkOffers, lacks_gpu_capability};
use crate::explain::stopped_runs::StoppedRuns;
use crate::finding::{Finding, ObjectName, finding};
use crate::url::with_query;
use crate::workload::{WorkloadView, is_owned_by};

impl Diagnosis<'_> {
    /// Explains a task, starting with a one-line summary.
    pub(in crate::edge) async fn task(self, task: &Task) -> Vec<Finding> {
        let mut findings = explain::task(task);
        if !UnmetDependency::of_task(task).is_empty() {
            return findings;
        }

        let health = stoa_health::of_task(task, self.now);
        let state = explain::state(task);
        if state == TaskState::Running {
            findings[0].append(explain::health_suffix(&health));
        }
        if state == TaskState::Pending {
            findings.splice(1..1, Box::pin(self.scheduler_reason(task)).await);
        }
        findings.extend(explain::health_notes(task, &health, self.now));

        // The log of an unreachable task would take the whole timeout.
        let has_log = !matches!(&*health.reason, "Unschedulable" | "Pending" | "Unreachable");
        if health.is_problem() && task.spec.pod.is_none() && has_log {
            let name = task.metadata.name.as_deref().unwrap_or_default();
            let path = read::stoa_object(Some(self.namespace), "tasks", name);
            let mut containers = task.status.iter().flat_map(|status| &status.containers);
            let failed = containers.find(|container| explain::pod::has_failed(container));
            let previous = state == TaskState::Pending || health.reason == "Restarted";
            let container = failed.map_or("", |container| &container.name);
            let excerpt = self.log_excerpt(&path, container, previous).await;
            findings.extend(explain::log::quote(&excerpt));
        }
        if health.is_problem() && task.spec.extended_resources().contains_key(GPUS) {
            findings.extend(
                Box::pin(self.failing_gpus(task.spec.agent.iter().cloned().collect())).await,
            );
        }
        findings
    }

    /// Describes the runs of a Job that were interrupted.
    pub(super) async fn stopped_runs(self, job: &WorkloadView) -> Vec<Finding> {
        let path = with_query(
            &self.path("apis/stoa.dev/v1", "tasks"),
            &[("labelSelector", &job.selector())],
        );
        let mut runs = StoppedRuns::default();
        let mut with_failures = BTreeSet::new();
        let add = |task: Task| {
            runs.add(&task);
            if explain::state(&task) == TaskState::Failed
                && task.spec.extended_resources().contains_key(GPUS)
            {
                with_failures.extend(task.spec.agent);
            }
        };
        let _may_be_forbidden = read::for_each(self.client, &path, add).await;
        [runs.lines(), self.failing_gpus(with_failures).await].concat()
    }

    /// Names the cards of these agents on which runs keep failing.
    pub(super) async fn failing_gpus(self, agents: BTreeSet<String>) -> Vec<Finding> {
        if agents.is_empty() {
            return Vec::new();
        }
        let list = read::get::<GpuList>(self.client, &read::stoa_collection(None, "gpus")).await;
        let cards = list.unwrap_or_default().items.into_iter();
        let failing = cards
            .filter(|gpu| gpu.card.health == GpuHealth::Failing && agents.contains(&gpu.agent));
        let findings = failing.map(|gpu| {
            let problem = explain::pod::one_line(&gpu.card.failure_text(&gpu.agent));
            finding!(GpuFailing, "{problem}", problem)
        });
        findings.collect()
    }

    /// Returns the reason that the task's external scheduler gives for its wait.
    async fn scheduler_reason(self, task: &Task) -> Option<Finding> {
        let framework = self.get("apis/stoa.dev/v1", "frameworks", &task.spec.framework);
        let reasons = WaitReasons::of(&framework.await.ok()??);
        let reason = reasons.of_task(task.metadata.name.as_deref()?)?;
        Some(finding!(
            SchedulerNote,
            "its scheduler says: {reason}",
            reason = explain::pod::one_line(reason)
        ))
    }

    /// Reads the objects that explain an external framework's offers.
    pub(in crate::edge) async fn offers_of(self, framework: Framework) -> FrameworkOffers {
        let name = framework.metadata.name.as_deref().unwrap_or_default();
        let path = with_query(
            &self.path("apis/stoa.dev/v1", "offers"),
            &[("fieldSelector", &format!("spec.framework={name}"))],
        );
        let mut offers: Vec<Offer> = read::list(self.client, &path).await.unwrap_or_default();
        offers.retain(|offer| {
            offer
                .status
                .iter()
                .all(|status| status.phase == OfferPhase::Open)
        });

        let mut agents = None;
        if lacks_gpu_capability(&framework) {
            let path = read::stoa_collection(None, "agents");
            agents = read::list(self.client, &path).await.ok();
        }
        FrameworkOffers {
            framework,
            offers,
            agents,
        }
    }

    /// Explains a group: why its tasks are pending, or why they cannot be created.
    pub(in crate::edge) async fn group(self, group: &TaskGroup) -> ReadResult<Vec<Finding>> {
        let name = group.metadata.name.as_deref().unwrap_or_default();
        let unmet = UnmetDependency::of_group(group);
        if let Some(first) = unmet.first() {
            let summary = vec![finding!(
                UnmetDependency,
                "{subject} {first}",
                subject = ObjectName::new("taskgroup", name),
                first
            )];
            return Ok([summary, explain::further_dependencies(&unmet)].concat());
        }

        let mut findings = Vec::new();
        findings.extend(explain::false_conditions(&serde_json::json!(group)));

        // The explanation of the previous member, if that is pending.
        let mut explained = None;
        let mut pending_count = 0;
        for member in &group.spec.tasks {
            let member = format!("{name}-{}", member.name);
            let task = self.get::<Task>("apis/stoa.dev/v1", "tasks", &member);
            findings.extend(match task.await? {
                None => vec![finding!(
                    ObjectMissing,
                    "{subject} does not exist",
                    subject = ObjectName::new("task", &member)
                )],
                Some(task) if is_owned_by(&task.metadata, &group.metadata) => {
                    let is_pending = explain::state(&task) == TaskState::Pending;
                    pending_count += usize::from(is_pending);
                    let waiting = task
                        .status
                        .as_ref()
                        .and_then(|status| status.waiting.clone());
                    let cause = is_pending.then_some(waiting);
                    let has_same_cause = is_pending && explained == cause;
                    explained = cause;
                    if has_same_cause {
                        vec![finding!(
                            TaskState,
                            "{subject} is pending for the same reason",
                            subject = ObjectName::new("task", &member)
                        )]
                    } else {
                        self.task(&task).await
                    }
                }
                Some(_) => vec![finding!(
                    NameConflict,
                    "{subject} exists, but is not owned by this group",
                    subject = ObjectName::new("task", &member)
                )],
            });
        }

        let status = group.status.as_ref();
        let phase = match status.and_then(|status| status.phase.as_deref()) {
            // The phase stays while an evicted gang waits.
            Some("Running") if pending_count == group.spec.tasks.len() => "waiting to start again",
            Some(phase) => phase,
            None => "Pending",
        };
        let summary = finding!(
            State,
            "{subject} is {phase}",
            subject = ObjectName::new("taskgroup", name),
            phase
        );
        findings.insert(0, summary);
        Ok(findings)
    }
}
