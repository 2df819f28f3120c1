//! Builds a descriptor for each served version of a stored CustomResourceDefinition (CRD).

mod check;
mod columns;
mod conversion;
mod defaults;
pub mod fields;
mod lists;
mod openapi;
mod path;

use std::cmp::Ordering;
use std::sync::Arc;

use serde_json::Value;
use stoa_manifests::jsonpath::JsonPathExpr;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::schema::FieldErrorReason;

use self::fields::{Crd, CrdColumn, CrdSpec, CrdVersionSpec};
use super::crd_versions::CrdVersions;
use super::lazy_schema::LazySchema;
use super::{Column, ColumnSource, ResourceDescriptor, ResourceOrigin, ScalePaths, Subresources};
use crate::status::StatusCause;
use crate::task_subresources::{SESSION_SUBRESOURCES, STREAM_SUBRESOURCES};
use crate::webhook::WebhookClientConfig;
use crate::{metadata, partial};

pub use check::spec as check_spec;

/// Returns the descriptors of a CRD, preferred version first. Parts that do not parse are skipped,
/// because the CRD was validated when it was written. `crd_revision` is the CRD's revision, if it
/// is stored.
#[must_use]
pub fn descriptors(definition: &Value, crd_revision: Option<u64>) -> Vec<ResourceDescriptor> {
    let Crd { mut spec, status } = partial::read(definition);
    if status.conditions.is_some() && !status.is_established() {
        return Vec::new();
    }
    spec.names.set_defaults();
    let storage = spec.versions.iter().find(|version| version.storage);
    // Stoa's own kinds have one version, and their readers apply the defaults themselves.
    let crd_versions = (spec.group != GROUP).then(|| {
        Arc::new(CrdVersions::from_spec(
            &spec,
            conversion_webhook(&spec),
            crd_revision,
        ))
    });
    let served = spec.versions.iter().filter(|version| version.served);
    let mut found: Vec<ResourceDescriptor> = served
        .map(|version| ResourceDescriptor {
            storage_version: storage.unwrap_or(version).name.clone(),
            crd_versions: crd_versions.clone(),
            crd_revision,
            verbs: verbs(metadata::is_deleting(definition)),
            ..descriptor(&spec, version)
        })
        .collect();
    found.sort_by(|a, b| by_priority(&a.version, &b.version));
    found
}

fn conversion_webhook(spec: &CrdSpec) -> Option<WebhookClientConfig> {
    let conversion = spec.conversion.as_ref()?;
    let client = conversion.webhook.as_ref()?.client_config.as_ref()?;
    let versions = conversion
        .webhook
        .as_ref()?
        .conversion_review_versions
        .as_ref();
    let has_v1 = versions.is_none_or(|all| all.iter().any(|version| version == "v1"));
    (conversion.strategy == "Webhook").then(|| WebhookClientConfig::parse(client, has_v1))
}

fn descriptor(spec: &CrdSpec, version: &CrdVersionSpec) -> ResourceDescriptor {
    let names = spec.names.clone();
    let selectable = version.selectable_fields.iter();
    let selectable = selectable.map(|field| field.json_path.trim_start_matches('.').to_owned());
    ResourceDescriptor {
        group: spec.group.clone(),
        version: version.name.clone(),
        kind: names.kind,
        list_kind: names.list_kind,
        singular: names.singular,
        plural: names.plural,
        short_names: names.short_names.unwrap_or_default(),
        categories: names.categories.unwrap_or_default(),
        namespaced: spec.scope != "Cluster",
        subresources: subresources(spec, version),
        schema: version.schema.root.as_ref().map(LazySchema::from_value),
        columns: columns(spec, &version.additional_printer_columns),
        selectable: selectable.collect(),
        origin: ResourceOrigin::Definition,
        deprecation: version.deprecated.then(|| deprecation(spec, version)),
        generation: true,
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

fn subresources(spec: &CrdSpec, version: &CrdVersionSpec) -> Subresources {
    let declared = &version.subresources;
    let scale = declared.scale.as_ref().map(|scale| ScalePaths {
        spec: scale.spec_replicas_path.clone(),
        status: scale.status_replicas_path.clone(),
        selector: Some(scale.label_selector_path.clone()).filter(|path| !path.is_empty()),
    });
    let extra = match (&*spec.group, &*spec.names.kind) {
        (GROUP, "Offer") => vec!["accept", "decline"],
        (GROUP, "RunHistory") => vec!["log"],
        (GROUP, "Task") => {
            let streams = STREAM_SUBRESOURCES.iter().map(|stream| stream.name);
            let sessions = SESSION_SUBRESOURCES.iter().copied();
            streams
                .chain(sessions)
                .chain(["binding", "choice"])
                .collect()
        }
        _ => Vec::new(),
    };
    Subresources {
        status: declared.status.is_object(),
        scale,
        extra,
    }
}

fn columns(spec: &CrdSpec, declared: &[CrdColumn]) -> Vec<Column> {
    if declared.is_empty() {
        return vec![super::builtin::age_column()];
    }
    let kind = (spec.group.as_str(), spec.names.kind.as_str());
    let appended = match kind {
        (GROUP, "Task") => vec![super::builtin::health_column()],
        (GROUP, "Offer") => super::builtin::offer_columns(),
        _ => Vec::new(),
    };
    let declared = declared.iter().map(|one| match (kind, &*one.name) {
        ((GROUP, "Agent"), "Phase") => Column {
            source: ColumnSource::AgentPhase,
            ..column(one)
        },
        ((GROUP, "Volume"), "Phase") => super::builtin::volume_phase_column(),
        _ => column(one),
    });
    declared.chain(appended).collect()
}

fn column(declared: &CrdColumn) -> Column {
    Column {
        name: declared.name.clone(),
        type_: declared.r#type.clone(),
        format: declared.format.clone(),
        description: declared.description.clone(),
        priority: declared.priority,
        source: ColumnSource::First(
            JsonPathExpr::parse(&declared.json_path)
                .into_iter()
                .collect(),
        ),
    }
}

fn deprecation(spec: &CrdSpec, version: &CrdVersionSpec) -> String {
    let group = &spec.group;
    let name = &version.name;
    let kind = &spec.names.kind;
    let own = version
        .deprecation_warning
        .clone()
        .filter(|text| !text.is_empty());
    own.unwrap_or_else(|| format!("{group}/{name} {kind} is deprecated"))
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
        FieldErrorReason::NotSupported,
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
