//! `ProblemList`: the objects that need attention, grouped by cause, worst first.

pub(crate) mod certificates;
mod counts;
pub(crate) mod kinds;
mod objects;
mod quotas;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhook;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_health::{Health, HealthLevel};
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::submitter::ACCOUNT_MISSING;

use self::certificates::SecretUsers;
pub use self::counts::ProblemCount;
use crate::explain::workload::{self, PodObstacle};
use crate::explain::{self, cronjob, service};
use crate::finding::{Finding, ObjectName, Phrase, finding};
use crate::response::Why;
use crate::workload::{PodOwnerKind, WorkloadPhase, WorkloadView};

/// A failed Task or Pod that no workload owns is listed for this long. Nothing marks it as resolved.
const FAILURE_MEMORY: SignedDuration = SignedDuration::from_hours(24);

/// A workload is listed if two of its Pods were evicted within this time, although it has replaced them.
const EVICTION_MEMORY: SignedDuration = SignedDuration::from_mins(15);

/// The response of `GET /apis/stoa.dev/v1/problems`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub struct ProblemList {
    pub(crate) api_version: String,
    /// The worst first.
    pub items: Vec<Problem>,
    /// The number of further problems.
    pub omitted: usize,
    /// The number of Pods and Tasks that are starting or stopping, and have no problem so far.
    pub progressing: usize,
    /// What was not examined, and why.
    pub unchecked: BTreeSet<String>,
    /// Whether every check that exists was made.
    pub(crate) is_complete: bool,
}

impl ProblemList {
    /// Returns true if nothing is wrong, and no check was skipped. Webhook URLs are never checked, so
    /// they do not count.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.items.is_empty() && self.is_complete
    }
}

/// Objects that are not healthy for one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// `Degraded` or `Failing`.
    pub level: HealthLevel,
    /// The reason of their health.
    pub reason: String,
    /// Empty for what is in no namespace.
    pub namespace: String,
    /// The number of objects with this cause.
    pub count: usize,
    /// The first few objects or their workloads, for a row of a table.
    #[serde(default)]
    pub(crate) title: String,
    /// The cause in a few words, for the same row.
    #[serde(default)]
    pub(crate) cause: String,
    /// Its summary has the reason, and the objects or their workloads.
    pub why: Why,
}

/// The object that explains a group.
#[derive(Debug)]
pub(crate) enum ProblemExample {
    Pod(Box<Pod>, PodObstacle),
    Task(Box<Task>),
    Workload(Box<WorkloadView>),
    Service(Box<Service>),
    Ingress(Box<Ingress>),
    /// With the line that says which run is missing.
    CronJob(Box<CronJob>, Finding),
    /// The API path of an object of any kind.
    Object(String),
    /// The explanation is already known.
    Findings(Vec<Finding>),
}

/// A [`Problem`] before it is explained.
#[derive(Debug)]
pub(crate) struct ProblemGroup {
    pub(crate) health: Health,
    pub(crate) namespace: String,
    pub(crate) count: usize,
    /// The objects or their workloads.
    pub(crate) subjects: BTreeSet<ObjectName>,
    pub(crate) example: ProblemExample,
}

/// Groups objects as they are read. It keeps all workloads, but only one Pod or Task for each cause.
#[derive(Debug, Default)]
pub(crate) struct ProblemGroups {
    pub(crate) now: Timestamp,
    /// The plural of the only kind whose problems are wanted.
    resource: Option<String>,
    /// The name of the only Service or Ingress whose problems are wanted.
    pub(crate) only_name: Option<String>,
    /// By uid.
    workloads: BTreeMap<String, WorkloadView>,
    /// The uids of failed Jobs whose CronJob has finished a later one.
    superseded: BTreeSet<String>,
    /// The uids of the workloads whose Pods are in a group.
    explained: BTreeSet<String>,
    /// The uids of the workloads of which a Pod was evicted recently.
    evicted: BTreeSet<String>,
    /// The namespace and name of each Pod and Task that is in a group.
    unhealthy: BTreeSet<(String, String)>,
    /// By namespace and cause.
    groups: BTreeMap<(String, String), ProblemGroup>,
    pub(crate) progressing: usize,
    /// Pending claims, to be judged later. Their StorageClass decides whether they are stuck, or
    /// only wait for their first task.
    pub(crate) pending_claims: Vec<PersistentVolumeClaim>,
    /// Those whose failure rejects requests, each with the `KIND/NAME` of its configuration.
    pub(crate) required_webhooks: Vec<(ObjectName, ValidatingWebhook)>,
    /// The configurations with such a webhook that has a URL, which is never checked.
    pub(crate) url_webhooks: BTreeSet<ObjectName>,
    /// What uses each Secret that may hold a certificate.
    pub(crate) secret_users: SecretUsers,
    /// The names of the agents that are cordoned, as a drain does first.
    pub(crate) cordoned: BTreeSet<String>,
    /// The budgets that have allowed no eviction for some time.
    pub(crate) exhausted_budgets: Vec<PodDisruptionBudget>,
    /// The number of agents whose condition `AuthenticationFailed` says why they are unreachable.
    pub(crate) refused_agents: usize,
    /// What was not examined, and why.
    pub(crate) unchecked: BTreeSet<String>,
}

impl ProblemGroups {
    pub(crate) fn new(
        workloads: Vec<WorkloadView>,
        resource: Option<&str>,
        now: Timestamp,
    ) -> Self {
        // A CronJob keeps its old Jobs. Only the latest finished one says whether it works now, so
        // the others are superseded, and their failures are not listed.
        let mut finished: Vec<_> = workloads
            .iter()
            .filter(|workload| {
                workload.kind == PodOwnerKind::Job
                    && matches!(
                        workload.phase(),
                        WorkloadPhase::Done | WorkloadPhase::Failed
                    )
            })
            .collect();
        finished.sort_by_key(|job| {
            let created = job.metadata.creation_timestamp.as_ref();
            Reverse(created.filter(|time| !stoa_health::is_from_the_future(time.0, now)))
        });

        // The newest Job of each CronJob comes first. Drop it, so that the superseded ones remain.
        let mut seen = BTreeSet::new();
        finished.retain(|job| {
            controller(&job.metadata)
                .is_some_and(|owner| owner.kind == "CronJob" && !seen.insert(&owner.uid))
        });

        let superseded = finished
            .iter()
            .filter_map(|job| job.metadata.uid.clone())
            .collect();
        let by_uid = workloads
            .into_iter()
            .filter_map(|workload| Some((workload.metadata.uid.clone()?, workload)));
        Self {
            now,
            resource: resource.map(str::to_owned),
            superseded,
            workloads: by_uid.collect(),
            ..Self::default()
        }
    }

    /// Returns true unless only the problems of another kind are wanted.
    pub(crate) fn wants(&self, plural: &str) -> bool {
        self.resource.as_deref().is_none_or(|only| only == plural)
    }

    /// Returns true unless only the problems of another Service or Ingress are wanted.
    pub(crate) fn wants_name(&self, name: &str) -> bool {
        self.only_name.as_deref().is_none_or(|only| only == name)
    }

    /// Names the configurations whose webhooks were not checked, because they have no Service.
    pub(crate) fn webhook_urls_note(&self) -> Option<String> {
        if self.url_webhooks.is_empty() {
            return None;
        }
        let names = Vec::from_iter(self.url_webhooks.iter().cloned());
        Some(format!(
            "the webhook URLs of {}",
            Phrase::first_objects(&names)
        ))
    }

    /// Returns the object's controller and, if that is a workload, its controller too.
    fn owners<'a>(&'a self, object: &'a ObjectMeta) -> impl Iterator<Item = &'a OwnerReference> {
        let next = |owner: &&OwnerReference| controller(&self.workloads.get(&owner.uid)?.metadata);
        // Two levels reach a Pod's Deployment or CronJob. The bound also ends a cycle of owners.
        std::iter::successors(controller(object), next).take(2)
    }

    fn wants_owner(&self, object: &ObjectMeta) -> bool {
        self.owners(object)
            .any(|owner| self.wants(&format!("{}s", owner.kind.to_lowercase())))
    }

    fn is_recent(&self, end: Option<Timestamp>) -> bool {
        end.is_none_or(|end| self.now.duration_since(end).abs() < FAILURE_MEMORY)
    }

    /// Adds the CronJobs that have no failed Job to show their problem. Call it before adding Pods.
    pub(crate) fn add_cron_jobs(&mut self, all: Vec<CronJob>) {
        let last_success = |cron_job: &CronJob| {
            let time = cron_job.status.as_ref()?.last_successful_time.clone();
            let time = time.filter(|time| !stoa_health::is_from_the_future(time.0, self.now));
            Some((cron_job.uid()?, time))
        };
        let successes: BTreeMap<_, _> = all.iter().filter_map(last_success).collect();
        let mut shown = BTreeSet::new();
        for (uid, job) in &self.workloads {
            let Some((owner, failure)) = controller(&job.metadata).zip(job.failure()) else {
                continue;
            };
            // The Job that has succeeded since may be deleted already.
            let failed_at = failure.last_transition_time.as_ref();
            let failed_at =
                failed_at.filter(|time| !stoa_health::is_from_the_future(time.0, self.now));
            if successes
                .get(&owner.uid)
                .is_some_and(|at| at.as_ref() > failed_at)
            {
                self.superseded.insert(uid.clone());
            } else if !self.superseded.contains(uid) {
                shown.insert(Some(owner.uid.clone()));
            }
        }

        for cron_job in all {
            if self.wants("cronjobs")
                && !shown.contains(&cron_job.metadata.uid)
                && let Some((reason, line)) = cronjob::problem(&cron_job, self.now)
            {
                let subject = ObjectName::new("cronjob", &cron_job.name_any());
                let key = (
                    cron_job.namespace().unwrap_or_default(),
                    subject.to_string(),
                );
                let example = ProblemExample::CronJob(Box::new(cron_job), line);
                self.add(key, subject, Health::problem(reason), example);
            }
        }
    }

    /// Adds a Pod that has a problem now, under the name of its topmost workload.
    pub(crate) fn add_pod(&mut self, pod: Pod) {
        let is_wanted =
            self.wants("pods") || self.wants("tasks") || self.wants_owner(&pod.metadata);
        let mut health = stoa_health::of_pod(&pod, self.now);
        self.progressing += usize::from(is_wanted && health.level == HealthLevel::Progressing);

        if !health.is_problem() {
            return;
        }
        let owner = self
            .owners(&pod.metadata)
            .filter_map(|owner| self.workloads.get_key_value(&owner.uid))
            .last();
        let status = pod.status.iter();
        let has_failed = status
            .clone()
            .any(|status| status.phase.as_deref() == Some("Failed"));
        let is_evicted = status
            .clone()
            .any(|status| status.reason.as_deref() == Some("Evicted"));
        let changes = status.flat_map(|status| status.conditions.iter().flatten());
        let changed = changes
            .filter_map(|condition| Some(condition.last_transition_time.as_ref()?.0))
            .max();
        let is_current = match owner {
            _ if !has_failed => true,
            // A Job's failed Pod is listed while the Job has a problem and is not superseded.
            Some((uid, job)) if job.kind == PodOwnerKind::Job => {
                !self.superseded.contains(uid) && job.health(self.now).is_problem()
            }
            // Any other workload replaces a failed Pod, so the failure matters only if it recurs.
            Some((uid, _)) => {
                let is_recent =
                    changed.is_some_and(|at| self.now.duration_since(at).abs() < EVICTION_MEMORY);
                is_evicted && is_recent && !self.evicted.insert(uid.clone())
            }
            None => self.is_recent(changed),
        };
        if !is_current {
            return;
        }

        let Some(cause) = workload::obstacle(&pod, self.now) else {
            return;
        };
        let subject = owner.map_or_else(
            || ObjectName::new("pod", &pod.name_any()),
            |(_, workload)| ObjectName::of_workload(workload),
        );

        // A missing image is one problem for all workloads. A crash is one for each program, and
        // bare Pods are taken to run the same program if their names differ only in digits.
        let key = match (cause.is_shared, owner) {
            (true, _) => cause.key.clone(),
            (false, Some(_)) => format!("{} {subject}", cause.key),
            (false, None) => format!("{} {}", cause.key, without_digits(&subject)),
        };
        if owner.is_some_and(|(_, workload)| workload.failure().is_some()) {
            health.level = HealthLevel::Failing;
        }
        self.explained.extend(owner.map(|(uid, _)| uid.clone()));

        let namespace = pod.namespace().unwrap_or_default();
        self.unhealthy.insert((namespace.clone(), pod.name_any()));
        if is_wanted {
            self.add(
                (namespace, key),
                subject,
                health,
                ProblemExample::Pod(Box::new(pod), cause),
            );
        }
    }

    /// Adds a Task. That of a Pod counts only if its host lacks an account.
    pub(crate) fn add_task(&mut self, task: Task) {
        let Some(status) = &task.status else {
            return;
        };
        if let Some(account) = status.missing_account() {
            if self.is_recent(status.finished_at.as_ref().map(|at| at.0)) {
                self.add_missing_account(&task, account);
            }
            return;
        }
        if task.spec.pod.is_some() {
            return;
        }

        let health = stoa_health::of_task(&task, self.now);
        self.progressing +=
            usize::from(self.wants("tasks") && health.level == HealthLevel::Progressing);
        if !health.is_problem() || !self.is_recent(status.finished_at.as_ref().map(|at| at.0)) {
            return;
        }

        let namespace = task.namespace().unwrap_or_default();
        let subject = explain::label(&task);
        // Failures are grouped by program, which is guessed from the task's name without digits.
        // Ignore the name if the cause is not in the program, and for Mesos tasks, whose names are
        // often random. Otherwise one cause would be listed many times.
        let is_shared = task.spec.mesos.is_some()
            || matches!(&*health.reason, "Unschedulable" | "Pending" | "Unreachable");
        let program = if is_shared {
            String::new()
        } else {
            without_digits(&subject)
        };
        let key = format!(
            "{} {:?} {program}",
            health.reason,
            explain::cause_key(&task)
        );
        self.unhealthy.insert((namespace.clone(), task.name_any()));

        if self.wants("tasks") {
            self.add(
                (namespace, key),
                subject,
                health,
                ProblemExample::Task(Box::new(task)),
            );
        }
    }

    /// Lists a host that lacks an account. A Job that has retried elsewhere is healthy, and so is the agent,
    /// so nothing else would show it.
    fn add_missing_account(&mut self, task: &Task, account: &str) {
        let namespace = task.namespace().unwrap_or_default();
        let is_new = self.unhealthy.insert((namespace.clone(), task.name_any()));
        let is_wanted = self.wants("tasks") || (task.spec.pod.is_some() && self.wants("pods"));
        if !is_new || !is_wanted {
            return;
        }

        let agent = task.spec.agent.as_deref().unwrap_or_default();
        let line = finding!(
            AccountMissing,
            "agent {agent} had no account {account}; an administrator must create it on every host",
            agent,
            account
        );
        self.add(
            (namespace, format!("{ACCOUNT_MISSING} {agent} {account}")),
            explain::label(task),
            Health::problem(ACCOUNT_MISSING),
            ProblemExample::Findings(vec![line]),
        );
    }

    /// Adds the workloads whose problem is not that of their Pods. Call it after adding the Pods.
    pub(crate) fn add_workloads(&mut self) {
        // A ReplicaSet is shown by its Deployment, and a workload by its unhealthy Pods. But a Pod
        // that was rejected does not exist, so that failure is listed even beside other Pods.
        let unexplained = self.workloads.iter().filter(|(uid, workload)| {
            let is_nested = controller(&workload.metadata)
                .is_some_and(|owner| self.workloads.contains_key(&owner.uid));
            let is_rejected = workload
                .status
                .conditions
                .iter()
                .any(|condition| condition.kind == "ReplicaFailure");
            (self.wants(&format!("{}s", workload.kind.singular()))
                || self.wants_owner(&workload.metadata))
                && !is_nested
                && !self.superseded.contains(*uid)
                && (is_rejected || !self.explained.contains(*uid))
                && workload_health(workload, self.now).is_problem()
        });
        for workload in unexplained
            .map(|(_, workload)| workload.clone())
            .collect::<Vec<_>>()
        {
            let key = (workload.namespace().to_owned(), workload.label());
            let health = workload_health(&workload, self.now);
            self.add(
                key,
                ObjectName::of_workload(&workload),
                health,
                ProblemExample::Workload(Box::new(workload)),
            );
        }
    }

    /// Returns true if the Pod or Task is already in a group.
    pub(crate) fn has_problem(&self, namespace: &str, name: &str) -> bool {
        self.unhealthy
            .contains(&(namespace.to_owned(), name.to_owned()))
    }

    /// Returns true if the Service selects the Pods of a workload that has none available.
    pub(crate) fn waits_for_workload(&self, service: &Service) -> bool {
        let selector = service
            .spec
            .as_ref()
            .and_then(|spec| spec.selector.as_ref());
        let mut selected = self
            .workloads
            .values()
            .filter(|workload| {
                workload.metadata.namespace == service.metadata.namespace
                    && selector
                        .is_some_and(|selector| service::selects(selector, workload.pod_labels()))
            })
            .peekable();
        selected.peek().is_some()
            && selected.all(|workload| workload.status.available_replicas == 0)
    }

    /// Adds an object to the group with this namespace and key.
    pub(crate) fn add(
        &mut self,
        key: (String, String),
        subject: ObjectName,
        health: Health,
        example: ProblemExample,
    ) {
        let namespace = key.0.clone();
        let group = self.groups.entry(key).or_insert_with(|| ProblemGroup {
            health: health.clone(),
            namespace,
            count: 0,
            subjects: BTreeSet::new(),
            example,
        });
        group.health = group.health.clone().or_worse(health);
        group.count += 1;
        group.subjects.insert(subject);
    }

    /// Returns the groups by level, and then by size. An agent's problem causes others, so it is first.
    pub(crate) fn into_sorted(self) -> Vec<ProblemGroup> {
        let mut all: Vec<_> = self.groups.into_values().collect();
        let weight =
            |group: &ProblemGroup| (group.health.level, group.namespace.is_empty(), group.count);
        all.sort_by(|a, b| {
            weight(b)
                .cmp(&weight(a))
                .then_with(|| a.subjects.cmp(&b.subjects))
        });
        all
    }
}

/// A Deployment whose ReplicaSet is rejected has no Pod that could show the problem.
fn workload_health(workload: &WorkloadView, now: Timestamp) -> Health {
    const REJECTED: &str = "ReplicaSetCreateError";
    let mut conditions = workload.status.conditions.iter();
    let is_rejected = conditions.any(|condition| condition.reason.as_deref() == Some(REJECTED));
    if is_rejected && workload.phase() == WorkloadPhase::Progressing {
        return workload.health(now).or_worse(Health::problem(REJECTED));
    }
    workload.health(now)
}

fn controller(object: &ObjectMeta) -> Option<&OwnerReference> {
    let mut owners = object.owner_references.iter().flatten();
    owners.find(|owner| owner.controller == Some(true))
}

fn without_digits(name: &ObjectName) -> String {
    name.to_string().replace(|c: char| c.is_ascii_digit(), "")
}

#[cfg(test)]
mod tests;
