//! One view of the kinds that own Pods, how far such an object is from its spec, and its health.

pub mod fixtures;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, Time};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::selector::{format_selector, selector_of};
use stoa_manifests::workload::{
    ARRAY_MANAGER, IndexParent, IndexParentState, required_completions,
};

use crate::PODS_HEALTHY;
use crate::dependency::UnmetDependency;
use crate::level::{Health, HealthLevel};

/// The kinds that run Pods from a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[expect(missing_docs, reason = "named as in Kubernetes")]
pub enum PodOwnerKind {
    Deployment,
    ReplicaSet,
    ReplicationController,
    StatefulSet,
    DaemonSet,
    Job,
}

impl PodOwnerKind {
    /// Returns the name on a command line, e.g. `deployment`.
    pub fn singular(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the kind's `apiVersion`.
    pub const fn api_version(self) -> &'static str {
        match self {
            Self::Deployment | Self::ReplicaSet | Self::StatefulSet | Self::DaemonSet => "apps/v1",
            Self::ReplicationController => "v1",
            Self::Job => "batch/v1",
        }
    }

    /// Returns the API path of the kind's objects in a namespace. The caller percent-encodes a name
    /// that may be invalid.
    pub fn collection_path(self, namespace: impl std::fmt::Display) -> String {
        let version = self.api_version();
        let root = if version == "v1" { "api" } else { "apis" };
        let singular = self.singular();
        format!("/{root}/{version}/namespaces/{namespace}/{singular}s")
    }
}

/// The fields that explanations and the CLI read of any [`PodOwnerKind`]. Those that a kind lacks are empty.
#[derive(Clone, Debug, Deserialize)]
#[expect(missing_docs, reason = "named as in Kubernetes")]
pub struct WorkloadView {
    pub kind: PodOwnerKind,
    #[serde(default)]
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: WorkloadViewSpec,
    #[serde(default)]
    pub status: WorkloadViewStatus,
}

/// The spec of a [`WorkloadView`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[expect(missing_docs, reason = "named as in Kubernetes")]
pub struct WorkloadViewSpec {
    replicas: Option<i32>,
    completions: Option<i32>,
    managed_by: String,
    pub paused: bool,
    pub suspend: bool,
    selector: Option<EitherSelector>,
    pub template: PodTemplateSpec,
    update_strategy: UpdateStrategyView,
    pub volume_claim_templates: Option<IgnoredAny>,
}

/// A ReplicationController has a plain map where the other kinds have a `LabelSelector`.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
enum EitherSelector {
    Labels(BTreeMap<String, String>),
    Expressions(LabelSelector),
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct UpdateStrategyView {
    r#type: String,
    rolling_update: Option<PartitionView>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct PartitionView {
    partition: i32,
}

/// The status of a [`WorkloadView`]. A DaemonSet has other names for the same counts.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[expect(missing_docs, reason = "named as in Kubernetes")]
pub struct WorkloadViewStatus {
    observed_generation: i64,
    #[serde(alias = "currentNumberScheduled")]
    pub replicas: i32,
    #[serde(alias = "updatedNumberScheduled")]
    pub updated_replicas: i32,
    #[serde(alias = "numberAvailable")]
    pub available_replicas: i32,
    pub ready_replicas: i32,
    desired_number_scheduled: i32,
    pub update_revision: String,
    pub active: i32,
    ready: i32,
    start_time: Option<Time>,
    succeeded: i32,
    failed: i32,
    pub failed_indexes: String,
    pub conditions: Vec<Condition>,
}

/// Where a workload is on the way to its spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadPhase {
    /// Its controller has work left.
    Progressing,
    /// All replicas are up to date and available, or the Job is complete.
    Done,
    /// It is paused or suspended, so waiting does not help.
    Stopped,
    /// The Job has failed, or the Deployment has exceeded its progress deadline.
    Failed,
    /// The Job has a dependency that can no longer be met.
    Blocked,
}

impl WorkloadView {
    /// Reads an object. Returns `None` for other kinds, such as a custom resource named `Job`.
    pub fn read(object: &Value) -> Option<Self> {
        let kind = codec::from_value::<PodOwnerKind>(&object["kind"]).ok()?;
        (object["apiVersion"] == kind.api_version())
            .then(|| codec::from_value::<Self>(object).ok())?
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Returns its namespace.
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Returns a label such as `deployment/web`.
    pub fn label(&self) -> String {
        format!("{}/{}", self.kind.singular(), self.name())
    }

    /// Returns the selector of its Pods as the value of a `labelSelector` parameter.
    pub fn selector(&self) -> String {
        match &self.spec.selector {
            Some(EitherSelector::Labels(labels)) => format_selector(&selector_of(Some(labels))),
            Some(EitherSelector::Expressions(selector)) => format_selector(selector),
            None => String::new(),
        }
    }

    /// Returns the labels of the Pods that it creates.
    pub fn pod_labels(&self) -> Option<&BTreeMap<String, String>> {
        self.spec.template.metadata.as_ref()?.labels.as_ref()
    }

    /// Returns the number of Pods that should run. It does not apply to a Job.
    pub fn desired(&self) -> i32 {
        if self.kind == PodOwnerKind::DaemonSet {
            return self.status.desired_number_scheduled;
        }
        self.spec.replicas.unwrap_or(1)
    }

    /// Returns true if the status describes the current spec. A Job's status does not say.
    pub fn is_observed(&self) -> bool {
        self.kind == PodOwnerKind::Job
            || self.status.observed_generation >= self.metadata.generation.unwrap_or(0)
    }

    /// Returns true if only a deletion brings a Pod up to date.
    pub fn updates_on_delete(&self) -> bool {
        self.spec.update_strategy.r#type == "OnDelete"
    }

    /// Returns the number of Pods that the controller brings up to date.
    pub fn desired_updated(&self) -> i32 {
        let has_revisions = !matches!(
            self.kind,
            PodOwnerKind::ReplicaSet | PodOwnerKind::ReplicationController
        );
        if self.updates_on_delete() || !has_revisions {
            return 0;
        }
        let rolling = self.spec.update_strategy.rolling_update;
        self.desired()
            .saturating_sub(rolling.unwrap_or_default().partition)
    }

    fn has_condition(&self, kind: &str) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|one| one.kind == kind && one.status == "True")
    }

    /// Returns the condition that reports the workload's failure, if it has failed.
    pub fn failure(&self) -> Option<&Condition> {
        if !self.is_observed() {
            return None;
        }
        self.status.conditions.iter().find(|condition| {
            (condition.kind == "Failed" && condition.status == "True")
                || condition.reason.as_deref() == Some("ProgressDeadlineExceeded")
        })
    }

    /// Returns the dependencies that keep a Job from starting or an array from succeeding, the decisive
    /// one first.
    pub fn unmet_dependencies(&self) -> Vec<UnmetDependency> {
        let status = &self.status;
        let counts = [status.active, status.succeeded, status.failed];
        let has_started = status.start_time.is_some() || counts != [0; 3];
        if self.kind != PodOwnerKind::Job || self.failure().is_some() {
            return Vec::new();
        }
        if has_started {
            let parents = IndexParent::all_of(&self.metadata);
            return UnmetDependency::of_indexes(parents, &status.conditions);
        }
        let parents = stoa_manifests::dependency::of_job(self.metadata.annotations.as_ref());
        UnmetDependency::among(parents, &status.conditions)
    }

    /// Returns the conditions that say how many indexes of an array wait for each parent, unless it has
    /// ended or can no longer succeed because of that parent.
    pub fn waiting_indexes(&self) -> impl Iterator<Item = &Condition> {
        let is_open = self.failure().is_none();
        self.status.conditions.iter().filter(move |condition| {
            let state = IndexParentState::of(condition);
            is_open
                && matches!(
                    state,
                    Some(IndexParentState::Waiting | IndexParentState::ParentFailed)
                )
        })
    }

    /// Returns the dependency because of which a Job can no longer start.
    pub fn blocking_dependency(&self) -> Option<UnmetDependency> {
        let first = self.unmet_dependencies().into_iter().next();
        first.filter(UnmetDependency::is_final)
    }

    /// Whether it is a Job with pilots instead of Pods.
    pub fn is_array(&self) -> bool {
        self.spec.managed_by == ARRAY_MANAGER
    }

    /// Returns where it is on the way to its spec.
    pub fn phase(&self) -> WorkloadPhase {
        let status = &self.status;
        let is_done = if self.kind == PodOwnerKind::Job {
            self.has_condition("Complete")
        } else {
            status.replicas == self.desired()
                && status.available_replicas >= self.desired()
                && status.updated_replicas >= self.desired_updated()
        };
        if !self.is_observed() {
            WorkloadPhase::Progressing
        } else if self.failure().is_some() {
            WorkloadPhase::Failed
        } else if is_done {
            WorkloadPhase::Done
        } else if self.spec.paused || self.spec.suspend {
            WorkloadPhase::Stopped
        } else if self.blocking_dependency().is_some() {
            WorkloadPhase::Blocked
        } else {
            WorkloadPhase::Progressing
        }
    }

    /// Returns its health, which is never better than that of its worst Pod.
    pub fn health(&self, now: Timestamp) -> Health {
        let conditions = self.status.conditions.iter();
        let reported = conditions.filter(|one| {
            matches!(
                (&*one.kind, &*one.status),
                ("ReplicaFailure", "True") | (PODS_HEALTHY, "False")
            ) || one.reason.as_deref() == Some("ReplicaSetCreateError")
        });
        let problems = reported.chain(self.failure());
        let problems =
            problems.map(|one| Health::problem(one.reason.as_deref().unwrap_or(&one.kind)));
        problems.fold(self.health_of_counts(now), Health::or_worse)
    }

    /// These kinds get their first status together with their first Pod, which admission may reject.
    fn has_no_status(&self) -> bool {
        matches!(
            self.kind,
            PodOwnerKind::StatefulSet | PodOwnerKind::DaemonSet
        ) && !self.is_observed()
            && self.status.observed_generation == 0
    }

    fn health_of_counts(&self, now: Timestamp) -> Health {
        use PodOwnerKind::{DaemonSet, Deployment, Job};
        let status = &self.status;
        // A Deployment with the strategy Recreate has no Pods for a while.
        let lacks_pods = self.kind != Deployment
            && self.is_observed()
            && status.replicas == status.available_replicas
            && status.replicas < self.desired();
        let unmet = self.unmet_dependencies();
        match (self.phase(), self.kind) {
            _ if self.has_no_status() => {
                let created = self.metadata.creation_timestamp.as_ref();
                Health::after_grace("PodsMissing", created.map(|at| at.0), now)
            }
            (WorkloadPhase::Done, Job) => HealthLevel::Completed.into(),
            (WorkloadPhase::Done, DaemonSet) if self.desired() == 0 => Health::problem("NoNodes"),
            (WorkloadPhase::Done, _) if self.desired() > 0 => HealthLevel::Healthy.into(),
            (WorkloadPhase::Done | WorkloadPhase::Stopped, _) => HealthLevel::Stopped.into(),
            (_, Job) if !unmet.is_empty() => unmet[0].health(),
            (_, Job) if status.failed > 0 && status.ready == 0 => Health::problem("PodsFailed"),
            (_, Job) if self.waiting_indexes().next().is_some() => HealthLevel::Progressing.into(),
            (_, Job) if status.ready == 0 && status.succeeded == 0 => {
                Health::after_grace("NotReady", status.start_time.as_ref().map(|at| at.0), now)
            }
            (_, kind) if kind != Job && lacks_pods => Health::problem("PodsMissing"),
            (WorkloadPhase::Progressing | WorkloadPhase::Failed | WorkloadPhase::Blocked, _) => {
                HealthLevel::Progressing.into()
            }
        }
    }

    /// Describes the state, to follow the label: `is rolled out: 3 of 3 replicas available`.
    pub fn state(&self) -> String {
        if self.has_no_status() {
            return "has no Pods yet".to_owned();
        }
        if !self.is_observed() {
            return "is waiting for its controller".to_owned();
        }
        let is_job = self.kind == PodOwnerKind::Job;
        if let Some(unmet) = self.unmet_dependencies().first()
            && !self.spec.suspend
        {
            return unmet.to_string();
        }
        let state = match (self.phase(), is_job) {
            (WorkloadPhase::Progressing, true) | (WorkloadPhase::Blocked, _) => "is not complete",
            (WorkloadPhase::Progressing, false) => "is not rolled out",
            (WorkloadPhase::Done, true) => "is complete",
            (WorkloadPhase::Done, false) => "is rolled out",
            (WorkloadPhase::Stopped, true) => "is suspended",
            (WorkloadPhase::Stopped, false) => "is paused",
            (WorkloadPhase::Failed, true) => "has failed",
            (WorkloadPhase::Failed, false) => "has exceeded its progress deadline",
        };
        format!("{state}: {}", self.counts())
    }

    fn counts(&self) -> String {
        let status = &self.status;
        let (first, others) = if self.kind == PodOwnerKind::Job {
            let required = required_completions(&self.metadata, self.spec.completions);
            let of = required.map(|all| format!(" of {all}"));
            let first = format!("{}{} succeeded", status.succeeded, of.unwrap_or_default());
            (
                first,
                vec![(status.active, "active"), (status.failed, "failed")],
            )
        } else {
            let available = status.available_replicas;
            let desired = self.desired();
            let old = status.replicas.saturating_sub(status.updated_replicas);
            let old = if self.desired_updated() > 0 { old } else { 0 };
            (
                format!("{available} of {desired} replicas available"),
                vec![(old, "with an old template")],
            )
        };
        let others = others.into_iter().filter(|(count, _)| *count > 0);
        others.fold(first, |text, (count, word)| {
            format!("{text}, {count} {word}")
        })
    }
}

/// Returns true if the controlling owner of an object has one of these uids.
pub fn is_controlled_by(object: &ObjectMeta, uids: &[String]) -> bool {
    let mut owners = object.owner_references.iter().flatten();
    owners.any(|owner| owner.controller == Some(true) && uids.contains(&owner.uid))
}

/// Returns true if an object has this owner, whether that is its controller or not.
pub fn is_owned_by(object: &ObjectMeta, owner: &ObjectMeta) -> bool {
    let mut references = object.owner_references.iter().flatten();
    references.any(|reference| Some(&reference.uid) == owner.uid.as_ref())
}

#[cfg(test)]
mod tests;
