//! Builds a descriptor for each served version of a stored CustomResourceDefinition (CRD).

mod check;
mod columns;
mod conversion;
mod defaults;
mod lists;
mod openapi;
mod path;

use std::cmp::Ordering;
use std::sync::Arc;

use manifests::jsonpath::JsonPathExpr;
use serde_json::Value;

use super::crd_versions::CrdVersions;
use super::lazy_schema::LazySchema;
use super::{
    Column, ColumnSource, ResourceDescriptor, ResourceOrigin, ScalePaths, SpecialKind, Subresources,
};
use crate::metadata;
use crate::status::StatusCause;
use crate::task_subresources::{SESSION_SUBRESOURCES, STREAM_SUBRESOURCES};
use crate::webhook::WebhookClientConfig;

pub use check::spec as check_spec;

/// JSON pointer to the schema within a version.
const SCHEMA: &str = "/schema/openAPIV3Schema";

/// Returns the descriptors of a CRD, preferred version first. Parts that do not parse are skipped,
/// because the CRD was validated when it was written. `crd_revision` is the CRD's revision, if it
/// is stored.
#[must_use]
pub fn descriptors(definition: &Value, crd_revision: Option<u64>) -> Vec<ResourceDescriptor> {
    if !is_established(definition) {
        return Vec::new();
    }
    let spec = &definition["spec"];
    let versions = spec["versions"].as_array().map_or(&[][..], Vec::as_slice);
    let storage = versions
        .iter()
        .find(|v| v["storage"] == true)
        .map(|v| string_at(v, "/name"));
    let served = versions.iter().filter(|version| version["served"] == true);
    // Stoa's own kinds have one version, and their readers apply the defaults themselves.
    let crd_versions = (spec["group"] != manifests::kinds::GROUP).then(|| {
        Arc::new(CrdVersions::from_spec(
            spec,
            WebhookClientConfig::from_spec(spec),
            crd_revision,
        ))
    });
    let mut found: Vec<ResourceDescriptor> = served
        .map(|version| ResourceDescriptor {
            storage_version: storage
                .clone()
                .unwrap_or_else(|| string_at(version, "/name")),
            crd_versions: crd_versions.clone(),
            crd_revision,
            ..descriptor(definition, spec, version)
        })
        .collect();
    found.sort_by(|a, b| by_priority(&a.version, &b.version));
    found
}

/// Returns false while one of the CRD's names conflicts with another kind. Stoa's own CRDs have no
/// status and are always established.
fn is_established(definition: &Value) -> bool {
    let conditions = definition
        .pointer("/status/conditions")
        .and_then(Value::as_array);
    conditions.is_none_or(|all| {
        let established = |one: &Value| one["type"] == "Established" && one["status"] == "True";
        all.iter().any(established)
    })
}

fn descriptor(definition: &Value, spec: &Value, version: &Value) -> ResourceDescriptor {
    let (group, kind) = (string_at(spec, "/group"), string_at(spec, "/names/kind"));
    let version_name = string_at(version, "/name");
    ResourceDescriptor {
        special: special_kind(&group, &kind),
        subresources: subresources(&group, &kind, version),
        list_kind: non_empty_or(string_at(spec, "/names/listKind"), || format!("{kind}List")),
        singular: non_empty_or(string_at(spec, "/names/singular"), || kind.to_lowercase()),
        plural: string_at(spec, "/names/plural"),
        short_names: strings_at(spec, "/names/shortNames"),
        categories: strings_at(spec, "/names/categories"),
        namespaced: spec["scope"] != "Cluster",
        verbs: verbs(metadata::is_deleting(definition)),
        schema: version.pointer(SCHEMA).map(LazySchema::from_value),
        columns: columns(version),
        selectable: selectable(version),
        origin: ResourceOrigin::Definition,
        deprecation: deprecation(&group, &version_name, &kind, version),
        generation: true,
        group,
        kind,
        version: version_name,
        ..ResourceDescriptor::default()
    }
}

fn string_at(value: &Value, path: &str) -> String {
    value
        .pointer(path)
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned()
}

fn non_empty_or(text: String, otherwise: impl FnOnce() -> String) -> String {
    if text.is_empty() { otherwise() } else { text }
}

fn strings_at(value: &Value, path: &str) -> Vec<String> {
    let list = value.pointer(path).and_then(Value::as_array);
    list.into_iter()
        .flatten()
        .filter_map(|word| word.as_str().map(String::from))
        .collect()
}

fn special_kind(group: &str, kind: &str) -> SpecialKind {
    match (group, kind) {
        (manifests::kinds::GROUP, "Task") => SpecialKind::Task,
        (manifests::kinds::GROUP, "Offer") => SpecialKind::Offer,
        _ => SpecialKind::None,
    }
}

/// Returns the verbs of a custom resource. A terminating CRD accepts no new objects.
fn verbs(terminating: bool) -> Vec<String> {
    const ALL: [&str; 8] = [
        "delete",
        "deletecollection",
        "get",
        "list",
        "patch",
        "create",
        "update",
        "watch",
    ];
    ALL.into_iter()
        .filter(|verb| !terminating || *verb != "create")
        .map(String::from)
        .collect()
}

fn subresources(group: &str, kind: &str, version: &Value) -> Subresources {
    let declared = &version["subresources"];
    let scale = declared
        .get("scale")
        .filter(|scale| scale.is_object())
        .map(|scale| ScalePaths {
            spec: string_at(scale, "/specReplicasPath"),
            status: string_at(scale, "/statusReplicasPath"),
            selector: Some(string_at(scale, "/labelSelectorPath")).filter(|path| !path.is_empty()),
        });
    let extra = match special_kind(group, kind) {
        SpecialKind::Offer => vec!["accept", "decline"],
        SpecialKind::Task => {
            let streams = STREAM_SUBRESOURCES.iter().map(|stream| stream.name);
            let sessions = SESSION_SUBRESOURCES.iter().copied();
            streams.chain(sessions).chain(["binding"]).collect()
        }
        SpecialKind::None
        | SpecialKind::Typed
        | SpecialKind::Namespace
        | SpecialKind::ServiceAccount
        | SpecialKind::ConfigMap
        | SpecialKind::Secret
        | SpecialKind::Event
        | SpecialKind::Admission
        | SpecialKind::Lease
        | SpecialKind::Definition
        | SpecialKind::Rbac
        | SpecialKind::Csr
        | SpecialKind::Review => Vec::new(),
    };
    Subresources {
        status: declared.get("status").is_some_and(Value::is_object),
        scale,
        extra,
    }
}

fn columns(version: &Value) -> Vec<Column> {
    let declared = version["additionalPrinterColumns"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    if declared.is_empty() {
        return vec![super::builtin::age_column()];
    }
    declared.iter().map(column).collect()
}

fn column(declared: &Value) -> Column {
    let path = JsonPathExpr::parse(&string_at(declared, "/jsonPath")).ok();
    Column {
        name: string_at(declared, "/name"),
        type_: string_at(declared, "/type"),
        format: string_at(declared, "/format"),
        description: string_at(declared, "/description"),
        priority: declared["priority"].as_i64().unwrap_or(0),
        source: ColumnSource::First(path.into_iter().collect()),
    }
}

fn selectable(version: &Value) -> Vec<String> {
    let declared = version["selectableFields"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    declared
        .iter()
        .map(|field| {
            string_at(field, "/jsonPath")
                .trim_start_matches('.')
                .to_owned()
        })
        .collect()
}

fn deprecation(group: &str, version: &str, kind: &str, declared: &Value) -> Option<String> {
    let deprecated = declared["deprecated"] == true;
    let own = string_at(declared, "/deprecationWarning");
    deprecated.then(|| non_empty_or(own, || format!("{group}/{version} {kind} is deprecated")))
}

/// Orders versions by Kubernetes priority: v2, v1, v1beta1, v1alpha1, then all others by name.
#[must_use]
pub(crate) fn by_priority(a: &str, b: &str) -> Ordering {
    match (rank(a), rank(b)) {
        (Some(a), Some(b)) => b.cmp(&a),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => a.cmp(b),
    }
}

/// Parses a version into its stability (3 is stable), major and minor number.
fn rank(version: &str) -> Option<(u8, u32, u32)> {
    let rest = version.strip_prefix('v')?;
    let digits = rest
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(rest.len());
    let major = rest[..digits].parse().ok()?;
    let (stability, minor) = match &rest[digits..] {
        "" => (3, ""),
        tail if tail.starts_with("beta") => (2, &tail[4..]),
        tail if tail.starts_with("alpha") => (1, &tail[5..]),
        _ => return None,
    };
    let minor = if minor.is_empty() {
        0
    } else {
        minor.parse().ok()?
    };
    Some((stability, major, minor))
}

/// Returns the cause `Unsupported value: "x": supported values: "a", "b"`.
fn unsupported_value(field: String, value: &str, supported: &[&str]) -> StatusCause {
    let supported: Vec<String> = supported.iter().map(|word| format!("{word:?}")).collect();
    let supported = supported.join(", ");
    StatusCause::new(
        field,
        format!("Unsupported value: {value:?}: supported values: {supported}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_order() {
        let mut versions = [
            "foo1",
            "v1alpha1",
            "v10",
            "v1beta2",
            "v2",
            "v1",
            "v1beta1",
            "v11alpha2",
            "bar",
        ];
        versions.sort_by(|a, b| by_priority(a, b));
        assert_eq!(
            versions,
            [
                "v10",
                "v2",
                "v1",
                "v1beta2",
                "v1beta1",
                "v11alpha2",
                "v1alpha1",
                "bar",
                "foo1"
            ]
        );
    }
}
