//! Warns of Stoa's annotations in places where nothing reads them, and of a preemption cost that is ignored.

use serde_json::Value;
use stoa_manifests::dependency::RequiredEnd;
use stoa_manifests::kinds::gpu::GpuSelector;
use stoa_manifests::kinds::namespace_uid::UID_ANNOTATION;
use stoa_manifests::kinds::pool::POOLS_ANNOTATION;
use stoa_manifests::kinds::submission::{SealedVariables, Submission};
use stoa_manifests::kinds::submitter::RUN_AS_ANNOTATION;
use stoa_manifests::kinds::tenant::LOCAL_IMAGES_ANNOTATION;
use stoa_manifests::kinds::{GROUP, PREEMPTION_COST_ANNOTATION, PodGang, PodSettings};
use stoa_manifests::storage::{AWAITS_IMPORT_ANNOTATION, RESTORED_FROM_ANNOTATION};
use stoa_manifests::workload::{
    AFTER_EACH_ANNOTATION, AFTER_EACH_UIDS_ANNOTATION, INDEXES_ANNOTATION, JobCancellation,
    PEERS_ANNOTATION, RERUN_ANNOTATION, RERUN_INDEXES_ANNOTATION,
};
use stoa_objects::registry::builtin::admission::RAISE_LIMITS_ANNOTATION;
use stoa_objects::status::StatusError;

use crate::admission::matching::EXEMPT_ANNOTATION;
use crate::kinds::pod::task::PodAnnotations;
use crate::kinds::task::pod_security::URI_HOSTS_ANNOTATION;
use crate::plugins::{AdmissionAttributes, workload};

/// Returns the kinds on which an annotation has an effect, if it is one that users set.
fn kinds_of(key: &str) -> Option<&'static [&'static str]> {
    Some(match key {
        PodAnnotations::POOL
        | PodAnnotations::BID
        | PodAnnotations::EXPECTED_DURATION
        | PodAnnotations::REVOCABLE
        | PodAnnotations::URIS
        | PodAnnotations::RLIMITS
        | PodAnnotations::HOST_PORTS
        | PodGang::NAME_ANNOTATION
        | PodGang::SIZE_ANNOTATION
        | PEERS_ANNOTATION
        | Submission::ANNOTATION
        | GpuSelector::MODEL_ANNOTATION
        | GpuSelector::MEMORY_ANNOTATION
        | PodSettings::EXPECT_OOM_KILLS_ANNOTATION
        | PodSettings::JOB_DEADLINE_ANNOTATION => &["Pod"],
        PodGang::REQUIRED_TOPOLOGY_ANNOTATION | PodGang::PREFERRED_TOPOLOGY_ANNOTATION => {
            &["Pod", "Job", "Task"]
        }
        PREEMPTION_COST_ANNOTATION => &["Pod", "Task"],
        PodGang::JOB_ANNOTATION
        | INDEXES_ANNOTATION
        | RERUN_ANNOTATION
        | RERUN_INDEXES_ANNOTATION
        | AFTER_EACH_ANNOTATION
        | AFTER_EACH_UIDS_ANNOTATION
        | SealedVariables::ANNOTATION
        | JobCancellation::ANNOTATION => &["Job"],
        stoa_cron::START_ANNOTATION | stoa_cron::RUNS_ANNOTATION => &["CronJob"],
        POOLS_ANNOTATION | UID_ANNOTATION | RUN_AS_ANNOTATION | URI_HOSTS_ANNOTATION => {
            &["Namespace"]
        }
        LOCAL_IMAGES_ANNOTATION => &["Namespace"],
        RAISE_LIMITS_ANNOTATION => &["LimitRange"],
        EXEMPT_ANNOTATION => &[
            "ValidatingAdmissionPolicy",
            "MutatingAdmissionPolicy",
            "ValidatingWebhookConfiguration",
            "MutatingWebhookConfiguration",
        ],
        AWAITS_IMPORT_ANNOTATION => &["PersistentVolumeClaim", "Volume"],
        RESTORED_FROM_ANNOTATION => &["PersistentVolumeClaim", "PersistentVolume"],
        _ if RequiredEnd::ALL.iter().any(|end| end.annotation() == key) => &["Job"],
        _ => return None,
    })
}

/// Checks the annotations of the object, and of its templates.
pub(crate) fn warn(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let (group, plural) = request.write.resource.id();
    // The operator of a custom resource may pass its annotations on to Jobs and Pods.
    let is_custom = group.contains('.') && group != GROUP && !group.ends_with(".k8s.io");
    if !is_custom && !request.context.user.is_system() {
        let template = workload::template_path(group, plural);
        request.warnings.extend(warnings(&request.object, template));
    }
    Ok(())
}

fn warnings(object: &Value, pod_template: Option<&str>) -> Vec<String> {
    let own_kind = object["kind"].as_str().unwrap_or_default();
    let places = [
        Some((own_kind, "")),
        (own_kind == "CronJob").then_some(("Job", "spec.jobTemplate")),
        pod_template.map(|path| ("Pod", path)),
    ];
    let mut warnings = Vec::new();
    for (kind, path) in places.into_iter().flatten() {
        let owner = path
            .split_terminator('.')
            .fold(object, |outer, field| &outer[field]);
        let annotations = owner["metadata"]["annotations"].as_object();
        for (key, value) in annotations.into_iter().flatten() {
            if let Some(advice) = advice(key, kind, &places) {
                warnings.push(format!(
                    "annotation {key} has no effect on a {kind}: {advice}"
                ));
            } else if key == PREEMPTION_COST_ANNOTATION && !is_cost(value) {
                warnings.push(format!(
                    "annotation {key} is ignored: it must be an integer from {} to {}",
                    i32::MIN,
                    i32::MAX
                ));
            }
        }
    }
    warnings
}

fn is_cost(value: &Value) -> bool {
    value
        .as_str()
        .is_some_and(|text| text.parse::<i32>().is_ok())
}

/// Says where the annotation belongs, unless that is this kind. `places` has the kind and path of the
/// object and of its templates.
fn advice(key: &str, kind: &str, places: &[Option<(&str, &str)>]) -> Option<String> {
    let Some(kinds) = kinds_of(key) else {
        // A misspelt dependency would start the Job at once.
        return key.starts_with("stoa.dev/after").then(|| {
            let known = RequiredEnd::ALL.map(RequiredEnd::annotation).join(", ");
            format!("only {known} and {AFTER_EACH_ANNOTATION} name the parents of a Job")
        });
    };
    let right = places.iter().flatten().find(|(it, _)| kinds.contains(it));
    (!kinds.contains(&kind)).then(|| match right {
        Some((_, "")) => "move it to metadata.annotations".to_owned(),
        Some((_, path)) => format!("move it to {path}.metadata.annotations"),
        None => format!("it applies only to a {}", kinds.join(" or ")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_preemption_cost_that_is_no_integer_gets_a_warning() {
        for (cost, count) in [("-5", 0), ("high", 1), ("1.5", 1), ("3000000000", 1)] {
            let metadata = json!({"annotations": {PREEMPTION_COST_ANNOTATION: cost}});
            let task = json!({"kind": "Task", "metadata": metadata});
            assert_eq!(warnings(&task, None).len(), count, "{cost}");
        }
    }

    #[test]
    fn a_misplaced_annotation_gets_its_right_place() {
        let annotations = json!({"stoa.dev/pool": "a", "stoa.dev/gang": "true", "other": ""});
        let metadata = json!({"annotations": annotations});
        let job = json!({"kind": "Job", "metadata": metadata, "spec": {"template": {"metadata": metadata}}});
        assert_eq!(
            warnings(&job, Some("spec.template")),
            [
                "annotation stoa.dev/pool has no effect on a Job: move it to spec.template.metadata.annotations",
                "annotation stoa.dev/gang has no effect on a Pod: move it to metadata.annotations",
            ]
        );
        assert_eq!(
            warnings(&json!({"kind": "Pod", "metadata": metadata}), None),
            ["annotation stoa.dev/gang has no effect on a Pod: it applies only to a Job"]
        );
    }
}
