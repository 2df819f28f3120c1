//! What the defaults of Pods, templates and claims share.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Sets a text field if it is absent.
pub(crate) fn default_to(field: &mut Option<String>, value: &str) {
    field.get_or_insert_with(|| value.to_owned());
}

/// Converts between two types by the fields that they have in common.
pub(super) fn convert<T: DeserializeOwned + Default>(from: &impl Serialize) -> T {
    let converted =
        serde_json::to_value(from).and_then(|tree| stoa_manifests::codec::from_value(&tree));
    converted.unwrap_or_default()
}

/// Removes the empty fields of a template's metadata, as Go's encoder does.
pub(in crate::kinds) fn omit_empty_metadata(metadata: &mut ObjectMeta) {
    metadata.labels.take_if(|all| all.is_empty());
    metadata.annotations.take_if(|all| all.is_empty());
    metadata.finalizers.take_if(|all| all.is_empty());
    for text in [&mut metadata.name, &mut metadata.namespace] {
        text.take_if(|text| text.is_empty());
    }
}
