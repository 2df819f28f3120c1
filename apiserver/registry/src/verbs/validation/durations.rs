//! Stores the durations of fields and annotations with short units, however they were written.

use manifests::duration::{normalize_fields, normalize_text};
use objects::registry::{ResourceDescriptor, ResourceOrigin};
use serde_json::Value;

use super::is_stoa_kind;
use crate::kinds::pod::task::PodAnnotations;

pub(super) fn normalize(resource: &ResourceDescriptor, object: &mut Value) {
    if resource.origin == ResourceOrigin::BuiltIn {
        let annotations = pod_annotations(&resource.kind).and_then(|path| object.pointer_mut(path));
        let expected = annotations.and_then(|all| all.get_mut(PodAnnotations::EXPECTED_DURATION));
        if let Some(Value::String(text)) = expected {
            normalize_text(text);
        }
    } else if is_stoa_kind(resource)
        && let Some(schema) = resource.schema()
    {
        normalize_fields(schema, object);
    }
}

/// Returns the pointer to the annotations that a Pod gets from an object of this kind.
fn pod_annotations(kind: &str) -> Option<&'static str> {
    match kind {
        "Pod" => Some("/metadata/annotations"),
        "CronJob" => Some("/spec/jobTemplate/spec/template/metadata/annotations"),
        "PodTemplate" => Some("/template/metadata/annotations"),
        "DaemonSet"
        | "Deployment"
        | "Job"
        | "ReplicaSet"
        | "ReplicationController"
        | "StatefulSet" => Some("/spec/template/metadata/annotations"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing;
    use crate::verbs::admit::fixture::{AdmissionFixture, object};

    #[test]
    fn a_field_is_stored_with_short_units() {
        let spec = json!({
            "framework": "f", "command": ["id"], "maxRunTime": "01:30:00", "expectedDuration": "90m",
        });
        let mut fixture = AdmissionFixture::new();
        fixture.create(&object("Task", spec)).unwrap();
        let stored = fixture.list("Task").remove(0);
        assert_eq!(stored["spec"]["maxRunTime"], "1h30m");
        assert_eq!(stored["spec"]["expectedDuration"], "90m");
    }

    #[test]
    fn an_annotation_of_a_template_is_stored_with_short_units() {
        let job = |text: &str| {
            let metadata = json!({"annotations": {"stoa.dev/expected-duration": text}});
            json!({"spec": {"template": {"metadata": metadata}}})
        };
        let mut written = job("90min");
        normalize(&testing::resource("Job"), &mut written);
        assert_eq!(written, job("1h30m"));
    }
}
