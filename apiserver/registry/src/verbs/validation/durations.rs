//! Stores the durations of fields and annotations with short units, however they were written.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use stoa_manifests::duration::{normalize_fields, normalize_text};
use stoa_objects::registry::ResourceDescriptor;

use super::is_stoa_kind;
use crate::kinds::pod::task::PodAnnotations;

pub(super) fn normalize(resource: &ResourceDescriptor, object: &mut Value) {
    // A template stays as it is written, because that of a Job cannot change. Its Pods pass here.
    if resource.is::<Pod>() {
        let annotations = object.pointer_mut("/metadata/annotations");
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
    fn an_annotation_of_a_pod_is_stored_with_short_units() {
        let pod =
            |text: &str| json!({"metadata": {"annotations": {"stoa.dev/expected-duration": text}}});
        let mut written = pod("90min");
        normalize(testing::resource("Pod"), &mut written);
        assert_eq!(written, pod("1h30m"));
    }
}
