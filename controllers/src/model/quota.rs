//! `CachedQuota`: the entries of a ResourceQuota that can refuse a new task of an external framework.
//! Admission defines what they count (`apiserver/registry/src/admission/quota/measure.rs`).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceQuota, ResourceQuotaSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, Milli, canonical};
use stoa_manifests::selector::LabelOperator;
use stoa_manifests::{stored_bytes, task_quota};

use super::{Cacheable, CachedMeta, ObjectKey};
use crate::time::UnixMillis;

/// A parsed ResourceQuota.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedQuota {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// None if its scopes leave out the tasks that run no Pod.
    pub(crate) entries: Vec<QuotaEntry>,
    /// Whether admission has found that the stored bytes leave no space for a launch.
    pub(crate) is_out_of_bytes: bool,
}

impl CachedQuota {
    /// Returns the entry `pods`, if the allocator is to keep the namespace's bound tasks within it.
    pub(crate) fn bound_task_entry(&self) -> Option<&QuotaEntry> {
        let entry = |name: &str| self.entries.iter().find(|entry| entry.name == name);
        if !task_quota::tasks_wait_for_pods(|name| entry(name).is_some()) {
            return None;
        }
        entry("pods")
    }
}

/// One entry of `spec.hard`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QuotaEntry {
    pub name: String,
    pub measure: TaskMeasure,
    pub hard: Milli,
    /// The limit as its author wrote it.
    pub hard_text: String,
    pub used: Milli,
}

/// What an entry counts of tasks that run no Pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TaskMeasure {
    Tasks,
    Requests(String),
    Limits(String),
    /// The size of all objects in the namespace.
    StoredBytes,
}

impl Cacheable for CachedQuota {
    type Kind = ResourceQuota;

    fn parse(quota: ResourceQuota, _now: UnixMillis) -> Self {
        let spec = quota.spec.unwrap_or_default();
        let used = quota.status.and_then(|status| status.used);
        let entries = if covers_tasks(&spec) {
            entries(&spec.hard.unwrap_or_default(), &used.unwrap_or_default())
        } else {
            Vec::new()
        };
        let annotations = quota.metadata.annotations.as_ref();
        Self {
            key: ObjectKey::from_metadata(&quota.metadata),
            meta: CachedMeta::from_metadata(&quota.metadata),
            entries,
            is_out_of_bytes: annotations
                .is_some_and(|all| all.contains_key(stored_bytes::FULL_ANNOTATION)),
        }
    }
}

fn entries(
    hard: &BTreeMap<String, Quantity>,
    used: &BTreeMap<String, Quantity>,
) -> Vec<QuotaEntry> {
    let entry = |(name, Quantity(limit)): (&String, &Quantity)| {
        let measure = measure(name, hard.contains_key("tasks"))?;
        let used = used.get(name).and_then(|amount| amount.0.parse().ok());
        Some(QuotaEntry {
            name: name.clone(),
            measure,
            hard: limit.parse().ok()?,
            hard_text: limit.clone(),
            used: used.unwrap_or_default(),
        })
    };
    hard.iter().filter_map(entry).collect()
}

/// Returns `None` for an entry that counts something else.
fn measure(name: &str, has_tasks_entry: bool) -> Option<TaskMeasure> {
    if name == task_quota::COUNT_ENTRY || name == "tasks" || name == "pods" && !has_tasks_entry {
        return Some(TaskMeasure::Tasks);
    }
    if name == stored_bytes::QUOTA_ENTRY {
        return Some(TaskMeasure::StoredBytes);
    }
    match name.split_once('.') {
        Some(("limits", resource)) if canonical(resource) != GPUS => {
            Some(TaskMeasure::Limits(canonical(resource).to_owned()))
        }
        Some(("limits" | "requests", resource)) if resource != "storage" => {
            Some(TaskMeasure::Requests(canonical(resource).to_owned()))
        }
        Some(_) | None => [CPUS, MEM, DISK, GPUS, "network"]
            .contains(&canonical(name))
            .then(|| TaskMeasure::Requests(canonical(name).to_owned())),
    }
}

/// Whether the scopes select a task that requests resources, and has no deadline and no priority class.
fn covers_tasks(spec: &ResourceQuotaSpec) -> bool {
    let covers = |scope: &str| matches!(scope, "NotTerminating" | "NotBestEffort");
    let selector = spec.scope_selector.iter();
    let mut selected = selector.flat_map(|selector| selector.match_expressions.iter().flatten());
    spec.scopes.iter().flatten().all(|scope| covers(scope))
        && selected.all(|scope| {
            let operator = LabelOperator::parse(&scope.operator);
            let allows_none = operator.is_some_and(|operator| operator.matches(&[], None));
            covers(&scope.scope_name) || scope.scope_name == "PriorityClass" && allows_none
        })
}
