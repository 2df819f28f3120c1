//! Job. The rules for its failure and success policies are in `job_policies.rs`.

mod array;
mod rerun;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use stoa_manifests::dependency;
use stoa_manifests::kinds::PodGang;
use stoa_manifests::names;
use stoa_manifests::selector::matches_labels;
use stoa_manifests::workload::{
    AFTER_EACH_ANNOTATION, AFTER_EACH_UIDS_ANNOTATION, INDEXES_ANNOTATION, JobCancellation,
    is_array, required_completions,
};

use self::array::is_array_spec;
use super::{
    Labels, STATUS, default_labels, job_policies, ratio_cell, validate_counts, validate_selector,
    with_wide_cells,
};
use crate::duration::human_duration;
use crate::kinds::defaulting::default_to;
use crate::kinds::pod::{containers, containers_mut, template};
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";

use stoa_manifests::workload::{PEERS_ANNOTATION, pod_has_peers};

const GANG: &str = PodGang::JOB_ANNOTATION;

/// Limits on an Indexed Job, which keep the lists of indexes in its status small.
const INDEXES_MAX: i64 = 100_000;

/// The tighter limit for a Job that tracks the failures of more than [`INDEXES_MAX`] indexes.
const INDEXES_OF_LARGE_JOB_MAX: i64 = 10_000;

impl KindStrategy for Job {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        if spec.parallelism.is_none() {
            spec.parallelism = Some(1);
            spec.completions.get_or_insert(1);
        }
        let limit = spec.backoff_limit_per_index.map_or(6, |_| i32::MAX);
        spec.backoff_limit.get_or_insert(limit);
        default_to(&mut spec.completion_mode, "NonIndexed");
        spec.suspend.get_or_insert(false);
        spec.manual_selector.get_or_insert(false);
        let replacement = job_policies::replacement_policies(spec)[0];
        default_to(&mut spec.pod_replacement_policy, replacement);
        set_template_defaults(spec);
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self, causes: &mut FieldCauses) {
        let Some(spec) = &mut self.spec else { return };
        if spec.manual_selector != Some(true) {
            generate_selector(causes, &self.metadata, spec);
        }
        default_labels(&mut self.metadata, &spec.template);
    }

    fn prepare_update(&mut self, old: &Self, subresource: &str, causes: &mut FieldCauses) {
        let reopened = subresource
            .is_empty()
            .then(|| rerun::reopen(self, old, causes))
            .flatten();
        let old = reopened.as_ref().unwrap_or(old);
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(before) = &old.spec else {
            return;
        };
        let Some(status) = &old.status else {
            return;
        };
        default_labels(&mut self.metadata, &spec.template);
        // A manifest lacks what the server has recorded.
        if let Some(uids) = annotation(&old.metadata, AFTER_EACH_UIDS_ANNOTATION) {
            let annotations = self.metadata.annotations.get_or_insert_default();
            annotations.insert(AFTER_EACH_UIDS_ANNOTATION.to_owned(), uids.to_owned());
        }
        for key in [GANG, INDEXES_ANNOTATION, AFTER_EACH_ANNOTATION] {
            let path = format!("metadata.annotations[{key}]");
            causes.immutable(
                path,
                &annotation(&self.metadata, key),
                &annotation(&old.metadata, key),
            );
        }
        let extended = with_raised_time_limit(old, spec);
        let before = extended.as_ref().unwrap_or(before);
        causes.below("spec", |causes| check_changes(causes, spec, before, status));
        for type_ in ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"] {
            if is_true(status, type_) && !self.status.iter().any(|new| is_true(new, type_)) {
                let text = format!("cannot disable the terminal {type_}=True condition");
                causes.forbidden("status.conditions", &text);
            }
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(status) = &self.status else {
            return;
        };
        validate_spec(causes, &self.metadata, spec);
        match &spec.selector {
            Some(selector) => validate_selector(causes, selector, &spec.template),
            None => causes.required("spec.selector", ""),
        }
        if let Some(name) = &self.metadata.name
            && let Some(count @ 1..) = spec.completions
        {
            let hostname = format!("{name}-{}", count - 1);
            if is_indexed(spec) && !is_array_spec(spec) && names::dns_label(&hostname).is_some() {
                let text =
                    format!("would give a Pod the hostname {hostname}, which is no DNS label");
                causes.invalid("metadata.name", name, &text);
            }
        }
        let counts = [
            ("active", status.active),
            ("succeeded", status.succeeded),
            ("failed", status.failed),
            ("ready", status.ready),
            ("terminating", status.terminating),
        ];
        validate_counts(causes, "status", &counts);
    }

    fn cells(&self, age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let first = |types: &[&'static str]| types.iter().copied().find(|one| is_true(status, one));
        let state = first(&["Complete", "Failed"])
            .or(self
                .metadata
                .deletion_timestamp
                .as_ref()
                .map(|_| "Terminating"))
            .or(first(&["Suspended", "FailureTarget", "SuccessCriteriaMet"]))
            .or(dependency::job_awaits_parents(self).then_some("Waiting"))
            .or(rerun::is_blocked(status).then_some("Blocked"));
        let required = required_completions(&self.metadata, spec.completions);
        let completions = match (required, spec.parallelism) {
            (None, Some(count @ 2..)) => {
                format!("{}/1 of {count}", status.succeeded.unwrap_or(0)).into()
            }
            (count, _) => ratio_cell(status.succeeded, count.or(Some(1))),
        };
        let duration = match (&status.start_time, &status.completion_time) {
            (None, _) => String::new(),
            (Some(start), None) => age(start.0),
            (Some(start), Some(end)) => human_duration(end.0.as_second() - start.0.as_second()),
        };
        let cells = [
            state.unwrap_or("Running").into(),
            completions,
            duration.into(),
        ];
        with_wide_cells(cells, Some(&spec.template), spec.selector.as_ref())
    }
}

/// Applies the defaults that the Job template of a CronJob gets too.
pub(super) fn set_template_defaults(spec: &mut JobSpec) {
    template::set_defaults(&mut spec.template);
    let rules = spec
        .pod_failure_policy
        .iter_mut()
        .flat_map(|own| &mut own.rules);
    for pattern in rules.flat_map(|rule| rule.on_pod_conditions.iter_mut().flatten()) {
        default_to(&mut pattern.status, "True");
    }
}

/// Checks what a Job has in common with the Job template of a CronJob.
pub(super) fn validate_spec(causes: &mut FieldCauses, metadata: &ObjectMeta, spec: &JobSpec) {
    let counts = [
        ("parallelism", spec.parallelism),
        ("completions", spec.completions),
        ("backoffLimit", spec.backoff_limit),
        ("ttlSecondsAfterFinished", spec.ttl_seconds_after_finished),
        ("backoffLimitPerIndex", spec.backoff_limit_per_index),
        ("maxFailedIndexes", spec.max_failed_indexes),
    ];
    validate_counts(causes, "spec", &counts);
    causes.within(
        "spec.activeDeadlineSeconds",
        spec.active_deadline_seconds,
        0..=i64::MAX,
    );
    causes.name("spec.managedBy", spec.managed_by.as_deref(), |name| {
        let domain = name.split_once('/').filter(|(_, path)| !path.is_empty());
        let is_valid =
            name.len() <= 63 && domain.is_some_and(|(own, _)| names::dns_subdomain(own).is_none());
        (!is_valid).then(|| {
            "must be a domain-prefixed path of at most 63 bytes, e.g. acme.io/foo".to_owned()
        })
    });
    let mode = spec.completion_mode.as_deref();
    causes.one_of("spec.completionMode", mode, &["NonIndexed", "Indexed"]);
    let gang_path = format!("metadata.annotations[{GANG}]");
    causes.one_of(&gang_path, gang(metadata), &["true", "false"]);
    if is_array_spec(spec) {
        array::validate(causes, metadata, spec);
    } else if is_indexed(spec) {
        validate_indexes(causes, spec);
    }
    for (path, is_set) in [
        (
            "spec.backoffLimitPerIndex",
            spec.backoff_limit_per_index.is_some(),
        ),
        ("spec.maxFailedIndexes", spec.max_failed_indexes.is_some()),
        ("spec.successPolicy", spec.success_policy.is_some()),
        (&gang_path, gang(metadata) == Some("true")),
    ] {
        if is_set && !is_indexed(spec) {
            causes.forbidden(path, "requires indexed completion mode");
        }
    }
    let is_whole_gang = gang(metadata) == Some("true")
        && spec.completions == spec.parallelism
        && spec.backoff_limit_per_index.is_none();
    if spec.template.metadata.as_ref().is_some_and(pod_has_peers) && !is_whole_gang {
        causes.forbidden(
            format!("spec.template.metadata.annotations[{PEERS_ANNOTATION}]"),
            "requires the Job's annotation stoa.dev/gang, a parallelism equal to completions, and no backoffLimitPerIndex",
        );
    }
    if gang(metadata) == Some("true") {
        causes.within(
            "spec.parallelism",
            spec.parallelism,
            0..=PodGang::SIZE_MAX.into(),
        );
    }
    validate_named_indexes(causes, metadata, spec);
    validate_cancellation(causes, metadata, spec);
    job_policies::validate(causes, spec);
    template::validate(causes, "spec.template", &spec.template);
    validate_restart_policy(causes, spec);
}

fn validate_restart_policy(causes: &mut FieldCauses, spec: &JobSpec) {
    const RESTART: &str = "spec.template.spec.restartPolicy";
    match spec
        .template
        .spec
        .as_ref()
        .and_then(|own| own.restart_policy.as_deref())
    {
        Some("Always") => causes.required(RESTART, r#"valid values: "OnFailure", "Never""#),
        Some(policy @ "OnFailure") if spec.pod_failure_policy.is_some() => {
            let text = r#"only "Never" is supported when podFailurePolicy is specified"#;
            causes.invalid(RESTART, policy, text);
        }
        Some(_) | None => {}
    }
}

fn validate_named_indexes(causes: &mut FieldCauses, metadata: &ObjectMeta, spec: &JobSpec) {
    let Some(text) = annotation(metadata, INDEXES_ANNOTATION) else {
        return;
    };
    let path = format!("metadata.annotations[{INDEXES_ANNOTATION}]");
    let completions = match spec.completions {
        Some(completions) if is_indexed(spec) => completions,
        _ => return causes.forbidden(path, "requires indexed completion mode"),
    };

    if job_policies::count_indexes(text, completions.into()).is_none() {
        let problem = "must be increasing indexes below spec.completions, e.g. 1,3-5";
        causes.invalid(path, text, problem);
    }
}

fn validate_cancellation(causes: &mut FieldCauses, metadata: &ObjectMeta, spec: &JobSpec) {
    let Some(text) = annotation(metadata, JobCancellation::ANNOTATION) else {
        return;
    };
    let path = format!("metadata.annotations[{}]", JobCancellation::ANNOTATION);
    if rerun::has_other_manager(spec) {
        return causes.forbidden(
            path,
            "another controller manages the Job; delete it instead",
        );
    }
    if text == JobCancellation::ALL {
        return;
    }
    if job_policies::count_indexes(text, i32::MAX.into()).is_none() {
        causes.invalid(
            path,
            text,
            "must be all, or increasing indexes such as 1,3-5",
        );
    } else if spec.backoff_limit_per_index.is_none() {
        causes.forbidden(
            path,
            "an index fails alone only with spec.backoffLimitPerIndex; cancel the whole Job",
        );
    }
}

fn validate_indexes(causes: &mut FieldCauses, spec: &JobSpec) {
    let Some(completions) = spec.completions.map(i64::from) else {
        return causes.required("spec.completions", "when completion mode is Indexed");
    };
    let is_large = completions > INDEXES_MAX && spec.backoff_limit_per_index.is_some();
    let limit = if is_large {
        INDEXES_OF_LARGE_JOB_MAX
    } else {
        INDEXES_MAX
    };
    causes.within("spec.parallelism", spec.parallelism, 0..=limit);
    causes.within(
        "spec.maxFailedIndexes",
        spec.max_failed_indexes,
        0..=limit.min(completions),
    );
    if is_large && spec.max_failed_indexes.is_none() {
        let text = format!("must be specified when completions is above {INDEXES_MAX}");
        causes.required("spec.maxFailedIndexes", &text);
    }
    if spec.max_failed_indexes.is_some() && spec.backoff_limit_per_index.is_none() {
        causes.required(
            "spec.backoffLimitPerIndex",
            "when maxFailedIndexes is specified",
        );
    }
}

/// Selects the Job's Pods by its uid, so that no two Jobs select the same ones.
fn generate_selector(causes: &mut FieldCauses, metadata: &ObjectMeta, spec: &mut JobSpec) {
    let [name, uid] = [&metadata.name, &metadata.uid].map(|text| text.clone().unwrap_or_default());
    let generated = [
        ("job-name", &name),
        ("batch.kubernetes.io/job-name", &name),
        ("controller-uid", &uid),
        (CONTROLLER_UID, &uid),
    ];
    let generated: Labels = generated
        .map(|(key, value)| (key.to_owned(), value.clone()))
        .into();
    let labels = spec
        .template
        .metadata
        .get_or_insert_default()
        .labels
        .get_or_insert_default();
    for (key, value) in &generated {
        let own = labels.entry(key.clone()).or_insert_with(|| value.clone());
        if own != value {
            let path = format!("spec.template.metadata.labels[{key}]");
            causes.invalid(path, own, &format!("must be '{value}'"));
        }
    }
    let selector = spec.selector.get_or_insert_default();
    let equalities = selector.match_labels.get_or_insert_default();
    equalities.entry(CONTROLLER_UID.to_owned()).or_insert(uid);
    if !matches_labels(selector, &generated) {
        causes.invalid("spec.selector", selector, "`selector` not auto-generated");
    }
}

/// Returns the old spec of an array with the longer time limit of `new`. That is the one change of its
/// template that is allowed at any time.
fn with_raised_time_limit(old: &Job, new: &JobSpec) -> Option<JobSpec> {
    let limit = |spec: &JobSpec| spec.template.spec.as_ref()?.active_deadline_seconds;
    let before = old.spec.as_ref()?;
    if !is_array(old) || limit(new)? <= limit(before)? {
        return None;
    }
    let mut allowed = before.clone();
    allowed.template.spec.as_mut()?.active_deadline_seconds = limit(new);
    Some(allowed)
}

fn check_changes(causes: &mut FieldCauses, spec: &JobSpec, old: &JobSpec, status: &JobStatus) {
    if !is_indexed(spec) || is_array_spec(spec) {
        causes.immutable("completions", &spec.completions, &old.completions);
    } else if spec.completions != old.completions && spec.completions != spec.parallelism {
        let text = "can only be modified in tandem with spec.parallelism";
        causes.invalid("completions", spec.completions, text);
    }
    causes.immutable("selector", &spec.selector, &old.selector);
    causes.immutable(
        "completionMode",
        &spec.completion_mode,
        &old.completion_mode,
    );
    causes.immutable(
        "podFailurePolicy",
        &spec.pod_failure_policy,
        &old.pod_failure_policy,
    );
    causes.immutable(
        "backoffLimitPerIndex",
        &spec.backoff_limit_per_index,
        &old.backoff_limit_per_index,
    );
    causes.immutable("managedBy", &spec.managed_by, &old.managed_by);
    causes.immutable("successPolicy", &spec.success_policy, &old.success_policy);
    let is_idle = old.suspend == Some(true)
        && (status.start_time.is_none() || is_true(status, "Suspended"))
        && status.active.unwrap_or(0) == 0;
    if !is_idle || with_placement_of(&old.template, &spec.template) != spec.template {
        causes.immutable("template", &spec.template, &old.template);
    }
}

/// Returns `old` with the fields of `new` that a queue may change while the Job is suspended.
fn with_placement_of(old: &PodTemplateSpec, new: &PodTemplateSpec) -> PodTemplateSpec {
    let mut allowed = old.clone();
    if let Some(metadata) = &mut allowed.metadata
        && let Some(new) = &new.metadata
    {
        metadata.labels.clone_from(&new.labels);
        metadata.annotations.clone_from(&new.annotations);
    }
    if let Some(spec) = &mut allowed.spec
        && let Some(new) = &new.spec
    {
        spec.node_selector.clone_from(&new.node_selector);
        spec.tolerations.clone_from(&new.tolerations);
        spec.scheduling_gates.clone_from(&new.scheduling_gates);
        let [before, after] = [&spec.affinity, &new.affinity].map(|all| {
            let all = all.clone().unwrap_or_default();
            (all.pod_affinity, all.pod_anti_affinity)
        });
        if before == after {
            spec.affinity.clone_from(&new.affinity);
        }
        for (container, new) in containers_mut(spec).zip(containers(new)) {
            container.resources.clone_from(&new.resources);
        }
    }
    allowed
}

fn gang(metadata: &ObjectMeta) -> Option<&str> {
    annotation(metadata, GANG)
}

fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

fn is_true(status: &JobStatus, type_: &str) -> bool {
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|one| one.type_ == type_ && one.status == "True")
}
