//! The kinds whose controllers create Pods, one file each. This file has the rules that they share.

mod replica_set;

mod deployment;

mod stateful_set;

mod daemon_set;

mod revision;

mod job;

mod job_policies;

mod cron_job;

mod autoscaler;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PodTemplateSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::selector::{format_selector, matches_labels, selector_of};
use stoa_manifests::validate::placement;

use super::pod::template;
use super::{FieldCauses, STATUS};
use crate::kinds::ResourceStrategy;

pub(super) const DEPLOYMENT: ResourceStrategy = ResourceStrategy {
    controller_uses_annotations: true,
    ..ResourceStrategy::typed::<Deployment>()
};

pub(super) const JOB: ResourceStrategy = ResourceStrategy {
    orphans_by_default: true,
    ..ResourceStrategy::typed::<Job>()
};

pub(super) const REPLICATION_CONTROLLER: ResourceStrategy = ResourceStrategy {
    orphans_by_default: true,
    ..ResourceStrategy::typed::<ReplicationController>()
};

type Labels = BTreeMap<String, String>;

const NONE: &str = "<none>";

const ROLLING_UPDATE: &str = "RollingUpdate";

/// Formats the stored selector of a workload as the parameter `labelSelector` takes it. That of a
/// ReplicationController is a plain map.
#[must_use]
pub(crate) fn format_stored_selector(stored: &Value) -> String {
    let selector = codec::from_value::<Labels>(stored).map(|labels| selector_of(Some(&labels)));
    let selector = selector.or_else(|_| codec::from_value::<LabelSelector>(stored));
    format_selector(&selector.unwrap_or_default())
}

fn labels_of(template: &PodTemplateSpec) -> Option<&Labels> {
    template.metadata.as_ref()?.labels.as_ref()
}

/// Gives an object without labels those of its template.
fn default_labels(metadata: &mut ObjectMeta, template: &PodTemplateSpec) {
    if metadata.labels.as_ref().is_none_or(Labels::is_empty) {
        metadata.labels = labels_of(template).cloned();
    }
}

/// Checks `spec.selector`, and that it selects the Pods of the template.
fn validate_selector(causes: &mut FieldCauses, selector: &LabelSelector, pods: &PodTemplateSpec) {
    placement::selector(causes, "spec.selector", Some(selector));
    if !matches_labels(selector, labels_of(pods).unwrap_or(&Labels::new())) {
        let text = "`selector` does not match template `labels`";
        causes.invalid("spec.template.metadata.labels", labels_of(pods), text);
    }
}

/// Checks the selector and the template of a kind whose Pods run until they are deleted.
fn validate_replicated(
    causes: &mut FieldCauses,
    kind: &str,
    selector: &LabelSelector,
    pods: &PodTemplateSpec,
) {
    if *selector == LabelSelector::default() {
        causes.required("spec.selector", "must select the labels of the template");
    }
    validate_selector(causes, selector, pods);
    template::validate(causes, "spec.template", pods);
    let Some(spec) = &pods.spec else { return };
    let policy = spec.restart_policy.as_deref();
    causes.one_of("spec.template.spec.restartPolicy", policy, &["Always"]);
    if spec.active_deadline_seconds.is_some() {
        let text = format!("activeDeadlineSeconds in {kind} is not Supported");
        causes.forbidden("spec.template.spec.activeDeadlineSeconds", &text);
    }
}

/// Checks that these fields of the object at `path` are not negative.
fn validate_counts(causes: &mut FieldCauses, path: &str, counts: &[(&str, Option<i32>)]) {
    for (field, count) in counts {
        causes.within(format!("{path}.{field}"), *count, 0..=i64::MAX);
    }
}

/// Checks the counts of a status. `subset` is one more that cannot exceed `replicas`.
fn validate_replica_status(
    causes: &mut FieldCauses,
    [replicas, ready, available]: [Option<i32>; 3],
    subset: (&str, Option<i32>),
) {
    let subsets = [
        ("readyReplicas", ready),
        ("availableReplicas", available),
        subset,
    ];
    validate_counts(causes, "status", &[("replicas", replicas)]);
    validate_counts(causes, "status", &subsets);
    for (field, count) in subsets {
        if count.unwrap_or(0) > replicas.unwrap_or(0) {
            let text = "cannot be greater than status.replicas";
            causes.invalid(format!("status.{field}"), count, text);
        }
    }
    if available.unwrap_or(0) > ready.unwrap_or(0) {
        let text = "cannot be greater than readyReplicas";
        causes.invalid("status.availableReplicas", available, text);
    }
}

/// Checks `maxUnavailable` and `maxSurge` at `path`. Returns their numbers, or `None` for one that
/// is invalid.
fn validate_rollout_limits(
    causes: &mut FieldCauses,
    path: &str,
    [unavailable, surge]: [Option<&IntOrString>; 2],
    is_surge_capped: bool,
) -> [Option<u32>; 2] {
    let limits = [
        ("maxUnavailable", unavailable, true),
        ("maxSurge", surge, is_surge_capped),
    ];
    limits.map(|(field, limit, is_capped)| {
        parse_limit(limit?, is_capped)
            .inspect_err(|text| causes.invalid(format!("{path}.{field}"), limit, text))
            .ok()
    })
}

fn parse_limit(limit: &IntOrString, is_capped: bool) -> Result<u32, &'static str> {
    match limit {
        IntOrString::Int(count) => u32::try_from(*count)
            .ok()
            .ok_or("must be greater than or equal to 0"),
        IntOrString::String(text) => {
            let digits = text.strip_suffix('%').filter(|own| !own.starts_with('+'));
            match digits.and_then(|digits| digits.parse().ok()) {
                None => Err("must be an integer or a percentage, e.g. '25%'"),
                Some(101..) if is_capped => Err("must not be greater than 100%"),
                Some(percent) => Ok(percent),
            }
        }
    }
}

/// Returns `cells`, followed by those of the columns Containers, Images and Selector.
fn with_wide_cells(
    cells: impl Into<Vec<Value>>,
    pods: Option<&PodTemplateSpec>,
    selector: Option<&LabelSelector>,
) -> Vec<Value> {
    let specs = pods.and_then(|pods| pods.spec.as_ref()).into_iter();
    let containers = specs.flat_map(|spec| &spec.containers);
    let (names, images): (Vec<&str>, Vec<&str>) = containers
        .map(|one| (&*one.name, one.image.as_deref().unwrap_or_default()))
        .unzip();
    let mut cells = cells.into();
    cells.extend([names.join(",").into(), images.join(",").into()]);
    cells.push(selector_cell(selector));
    cells
}

fn selector_cell(selector: Option<&LabelSelector>) -> Value {
    let text = selector.map(format_selector);
    text.filter(|text| !text.is_empty())
        .map_or(NONE.into(), Value::from)
}

fn count_cell(count: Option<i32>) -> Value {
    count.unwrap_or(0).into()
}

fn ratio_cell(count: Option<i32>, total: Option<i32>) -> Value {
    format!("{}/{}", count.unwrap_or(0), total.unwrap_or(0)).into()
}
