//! Embeds the schemas of Kubernetes types in Stoa's CRDs.
//!
//! `kube` converts a schema again at each nesting level, so a deep one takes seconds in a debug
//! build. Stoa's types therefore use placeholders for Kubernetes types, and [`fill_placeholders`]
//! substitutes the real schemas afterwards. Those need no conversion.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::codec;
use k8s_openapi::api::core::v1::{
    Affinity, CSIVolumeSource, Capabilities, ConfigMapVolumeSource, Container, ContainerPort,
    ContainerStatus, DownwardAPIVolumeSource, EmptyDirVolumeSource, EnvFromSource, HostAlias,
    HostPathVolumeSource, Lifecycle, PodDNSConfig, Probe, ProjectedVolumeSource, SeccompProfile,
    SecretVolumeSource, Sysctl, Taint, Toleration, TopologySpreadConstraint, VolumeMount,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray,
};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

/// The schemas, by type name.
static ALL: LazyLock<BTreeMap<String, JSONSchemaProps>> = LazyLock::new(|| {
    let all = [
        schema::<Affinity>(),
        schema::<CSIVolumeSource>(),
        schema::<Capabilities>(),
        schema::<ConfigMapVolumeSource>(),
        schema::<Container>(),
        schema::<ContainerPort>(),
        schema::<ContainerStatus>(),
        schema::<DownwardAPIVolumeSource>(),
        schema::<EmptyDirVolumeSource>(),
        schema::<EnvFromSource>(),
        schema::<HostAlias>(),
        schema::<HostPathVolumeSource>(),
        schema::<Lifecycle>(),
        schema::<PodDNSConfig>(),
        schema::<Probe>(),
        schema::<ProjectedVolumeSource>(),
        schema::<SeccompProfile>(),
        schema::<SecretVolumeSource>(),
        schema::<Sysctl>(),
        schema::<Taint>(),
        schema::<Toleration>(),
        schema::<TopologySpreadConstraint>(),
        schema::<VolumeMount>(),
    ];
    all.into_iter().flatten().collect()
});

fn schema<T: JsonSchema>() -> Option<(String, JSONSchemaProps)> {
    let settings = SchemaSettings::openapi3().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    let schema = settings.into_generator().into_root_schema_for::<T>();
    let mut schema = schema.to_value();
    shorten_descriptions(&mut schema);
    let mut schema: JSONSchemaProps = codec::from_value(&schema).ok()?;
    schema.title = None;
    Some((T::schema_name().into_owned(), schema))
}

/// Truncates each description to its first sentence. Full descriptions would make up two thirds of
/// the CRD, which every schema client downloads.
fn shorten_descriptions(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(text)) = fields.get_mut("description") {
                let end = text.find(". ").or_else(|| text.find(".\n"));
                text.truncate(end.map_or(text.len(), |end| end + 1));
            }
            fields.values_mut().for_each(shorten_descriptions);
        }
        Value::Array(items) => items.iter_mut().for_each(shorten_descriptions),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns the placeholder for a value of this type.
pub(super) fn one<T: JsonSchema>(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "title": T::schema_name() })
}

/// Returns the placeholder for a list of this type.
pub(super) fn list<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "array", "items": one::<T>(generator) })
}

/// Replaces placeholders with the real schemas.
pub(super) fn fill_placeholders(schema: &mut JSONSchemaProps) {
    if let Some(found) = schema.title.as_ref().and_then(|name| ALL.get(name)) {
        let description = schema.description.take();
        schema.clone_from(found);
        schema.description = description.or_else(|| schema.description.take());
        return;
    }
    let properties = schema.properties.iter_mut().flatten();
    properties.for_each(|(_, property)| fill_placeholders(property));
    match &mut schema.items {
        Some(JSONSchemaPropsOrArray::Schema(item)) => fill_placeholders(item),
        Some(JSONSchemaPropsOrArray::Schemas(items)) => {
            items.iter_mut().for_each(fill_placeholders)
        }
        None => {}
    }
}

/// Returns the CEL rule that makes an optional spec field immutable.
pub(super) fn immutable_rule(field: &str) -> String {
    let now = format!("self.spec.{field}");
    let before = format!("oldSelf.spec.{field}");
    format!("has({now}) == has({before}) && (!has({now}) || {now} == {before})")
}
