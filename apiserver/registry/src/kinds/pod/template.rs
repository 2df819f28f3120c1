//! The Pod template of a workload. Every kind defaults it with this code, because clients and
//! controllers compare the template of a Deployment with those of its ReplicaSets.

use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use stoa_manifests::names;
use stoa_objects::metadata::ANNOTATION_BYTES_MAX;

use super::{defaults, validate};
use crate::kinds::defaulting::omit_empty_metadata;
use crate::kinds::{FieldCauses, KindStrategy};

pub(in crate::kinds) fn set_defaults(template: &mut PodTemplateSpec) {
    // Go's encoder writes the metadata even if it is empty.
    omit_empty_metadata(template.metadata.get_or_insert_default());
    defaults::template(template.spec.get_or_insert_default());
}

/// Returns the Pod that a template describes, before admission.
#[must_use]
pub(crate) fn to_pod(template: PodTemplateSpec) -> Pod {
    let mut pod = Pod {
        metadata: template.metadata.unwrap_or_default(),
        spec: template.spec,
        status: None,
    };
    pod.set_defaults();
    pod
}

/// Does to a Pod from a valid template what its creation does before admission.
pub(crate) fn prepare_new_pod(pod: &mut Pod) {
    pod.set_defaults();
    pod.prepare_create(&mut FieldCauses::default());
}

/// Reports everything for which the template's Pods would be invalid.
pub(in crate::kinds) fn validate(causes: &mut FieldCauses, path: &str, template: &PodTemplateSpec) {
    let pod = to_pod(template.clone());
    causes.below(path, |causes| {
        causes.labels("labels", pod.metadata.labels.as_ref());
        let mut bytes = 0;
        for (key, value) in pod.metadata.annotations.iter().flatten() {
            causes.name("annotations", Some(&key.to_lowercase()), names::label_key);
            bytes += key.len() + value.len();
        }
        causes.at_most_bytes("annotations", bytes, ANNOTATION_BYTES_MAX);
        let Some(spec) = &pod.spec else { return };
        validate::spec(causes, "spec", spec);
        validate::pod(causes, &pod, spec);
        if spec.ephemeral_containers.is_some() {
            let text = "ephemeral containers not allowed in pod template";
            causes.forbidden("spec.ephemeralContainers", text);
        }
    });
}
