//! Events: core/v1, the stored form, and events.k8s.io/v1, another view of the same objects.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::api::events::v1::Event as NewEvent;
use serde_json::Value;

use super::{base_descriptor, column, parse_path, path_column, schema_of, wide};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::view::{ResourceView, ViewConversion};
use crate::registry::{Column, ColumnSource, ResourceDescriptor};

/// API group of the newer Event version.
pub(crate) const GROUP: &str = "events.k8s.io";

/// Fields that are null instead of absent, as in Kubernetes. Clients that read raw JSON rely on them.
pub const EVENT_TIMES: [&str; 3] = ["eventTime", "firstTimestamp", "lastTimestamp"];

/// Fields of events.k8s.io/v1 and their names in core/v1 (kubernetes/kubernetes
/// `pkg/apis/events/v1/conversion.go`).
const RENAMES: &[(&str, &str)] = &[
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

/// Fields of an object reference that selectors may name.
const REFERENCE_FIELDS: [&str; 7] = [
    "kind",
    "namespace",
    "name",
    "uid",
    "apiVersion",
    "resourceVersion",
    "fieldPath",
];

/// Returns the descriptors of both Event versions.
pub(super) fn descriptors() -> [ResourceDescriptor; 2] {
    let stored = core();
    let view = ResourceView {
        stored: Arc::new(stored.clone()),
        conversion: ViewConversion::Renames(RENAMES),
    };
    let newer = ResourceDescriptor {
        selectable: selectable("regarding", &["reason", "reportingController", "type"]),
        view: Some(view),
        ..with_common_settings(base_descriptor(
            GROUP,
            "Event",
            "events",
            LazySchema::new(schema_of::<NewEvent>),
        ))
    };
    [stored, newer]
}

fn core_schema() -> Value {
    let mut schema = schema_of::<Event>();
    for key in EVENT_TIMES {
        schema["properties"][key]["nullable"] = true.into();
    }
    schema
}

fn core() -> ResourceDescriptor {
    let others = [
        "reason",
        "reportingComponent",
        "source",
        "source.component",
        "type",
    ];
    ResourceDescriptor {
        selectable: selectable("involvedObject", &others),
        ..with_common_settings(base_descriptor(
            "",
            "Event",
            "events",
            LazySchema::new(core_schema),
        ))
    }
}

fn selectable(reference: &str, others: &[&str]) -> Vec<String> {
    let involved = REFERENCE_FIELDS
        .iter()
        .map(|field| format!("{reference}.{field}"));
    involved
        .chain(others.iter().map(ToString::to_string))
        .collect()
}

/// Adds the settings that both versions share. Columns are computed from the stored form.
fn with_common_settings(event: ResourceDescriptor) -> ResourceDescriptor {
    ResourceDescriptor {
        short_names: vec!["ev".into()],
        columns: columns(),
        create_on_update: true,
        ..event
    }
}

fn columns() -> Vec<Column> {
    let last = [
        ".series.lastObservedTime",
        ".lastTimestamp",
        ".eventTime",
        ".metadata.creationTimestamp",
    ];
    let first = [
        ".firstTimestamp",
        ".eventTime",
        ".metadata.creationTimestamp",
    ];
    let first_of =
        |paths: &[&str]| ColumnSource::First(paths.iter().map(|path| parse_path(path)).collect());
    vec![
        column("Last Seen", "date", first_of(&last)),
        path_column("Type", "string", ".type"),
        path_column("Reason", "string", ".reason"),
        column(
            "Object",
            "string",
            ColumnSource::Reference(parse_path(".involvedObject")),
        ),
        wide(path_column(
            "Subobject",
            "string",
            ".involvedObject.fieldPath",
        )),
        wide(column(
            "Source",
            "string",
            first_of(&[".source.component", ".reportingComponent"]),
        )),
        path_column("Message", "string", ".message"),
        wide(column("First Seen", "date", first_of(&first))),
        wide(column(
            "Count",
            "integer",
            first_of(&[".series.count", ".count"]),
        )),
        wide(path_column("Name", "string", ".metadata.name")),
    ]
}
