//! Tables for `kubectl get`, which the server computes (`as=Table`).

use jiff::Timestamp;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Map, Value, json};
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::jsonpath::JsonPathExpr;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::agent::{CANNOT_START_RUNS, starts_failing};
use stoa_objects::registry::{Column, ColumnSource, ResourceDescriptor};
use stoa_objects::{metadata, partial};
use stoa_registry::admission::quota::QuotaFields;
use stoa_registry::duration::human_duration;
use stoa_registry::kinds::storage::class;
use stoa_registry::kinds::{self, AgeFormatter};

use crate::render;

/// How much of each object a row contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum IncludeObject {
    /// Nothing.
    None,
    /// Its PartialObjectMetadata.
    #[default]
    Metadata,
    /// All of it.
    Object,
}

impl IncludeObject {
    /// From the query parameter `includeObject`, which `Params` has checked.
    #[must_use]
    pub(crate) fn from_param(parameter: &str) -> Self {
        match parameter {
            "None" => Self::None,
            "Object" => Self::Object,
            _ => Self::Metadata,
        }
    }
}

/// One object as a Table with one row. A watch sends the columns only with its first event.
#[must_use]
pub(crate) fn single(
    resource: &ResourceDescriptor,
    object: Value,
    include: IncludeObject,
    with_columns: bool,
    now: Timestamp,
) -> Value {
    let mut metadata = Map::new();
    if let Some(version) = object.pointer("/metadata/resourceVersion") {
        metadata.insert("resourceVersion".into(), version.clone());
    }
    let rows = [row(resource, object, include, now)];
    json!({
        "kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": metadata,
        "columnDefinitions": with_columns.then(|| definitions(resource)), "rows": rows,
    })
}

/// The `columnDefinitions` of a Table.
pub(crate) fn definitions(resource: &ResourceDescriptor) -> Vec<Value> {
    let name = json!({
        "name": "Name", "type": "string", "format": "name", "priority": 0,
        "description": "Name must be unique within a namespace.",
    });
    let others = resource.columns.iter().map(|column| {
        json!({
            "name": column.name, "type": column.type_, "format": column.format,
            "description": column.description, "priority": column.priority,
        })
    });
    std::iter::once(name).chain(others).collect()
}

/// One element of the `rows` of a Table.
pub(crate) fn row(
    resource: &ResourceDescriptor,
    object: Value,
    include: IncludeObject,
    now: Timestamp,
) -> Value {
    let since = |then: Timestamp| human_duration(now.as_second() - then.as_second());
    let mut cells = cells(resource, &object, &since, Some(now));
    for (column, cell) in resource.columns.iter().zip(&mut cells[1..]) {
        if column.type_ == "date"
            && let Some(time) = cell.as_str()
        {
            *cell = match column.format.as_str() {
                "deadline" => time_left(time, now).into(),
                _ => age(time, now).into(),
            };
        }
    }
    // As for a Pod. The first column is the state, which stays until the agent has stopped the task.
    if resource.id() == (GROUP, "tasks") && metadata::is_deleting(&object) {
        cells[1] = "Terminating".into();
    }
    if resource.is::<StorageClass>() && class::is_default(&object) {
        cells[0] = format!("{} (default)", metadata::text(&object, "name")).into();
    }
    let shown = match include {
        IncludeObject::None => return json!({ "cells": cells }),
        IncludeObject::Metadata => render::partial_value(&object),
        IncludeObject::Object => {
            let mut object = object;
            resource.to_view(&mut object);
            object
        }
    };
    json!({"cells": cells, "object": shown})
}

/// The name and the other cells of an object. Those of a date column are times, not ages. Without
/// `now`, the health is not computed.
pub(crate) fn cells(
    resource: &ResourceDescriptor,
    object: &Value,
    since: AgeFormatter<'_>,
    now: Option<Timestamp>,
) -> Vec<Value> {
    let name = object.pointer("/metadata/name").cloned();
    let mut computed = (kinds::strategy(resource.id()).cells)(object, since).into_iter();
    let others = resource.columns.iter();
    let others = others.map(|column| cell(column, object, &mut computed, now));
    std::iter::once(name.unwrap_or_default())
        .chain(others)
        .collect()
}

fn cell(
    column: &Column,
    object: &Value,
    computed: &mut impl Iterator<Item = Value>,
    now: Option<Timestamp>,
) -> Value {
    match &column.source {
        ColumnSource::Health => {
            let health = now.and_then(|now| stoa_health::of_object(object, now));
            health.map(|health| health.to_string()).into()
        }
        ColumnSource::AgentPhase => agent_phase(object),
        ColumnSource::Strategy => computed.next().unwrap_or_default(),
        ColumnSource::First(paths) => {
            let mut found = paths.iter().filter_map(|path| path.first(object));
            found
                .find(|value| !value.is_null())
                .map_or(Value::Null, |value| typed(column, value))
        }
        ColumnSource::Count(path) => count(path, object).into(),
        ColumnSource::Reference(path) => path.first(object).map(reference).into(),
        ColumnSource::Duration(path) => duration(path, object).into(),
        ColumnSource::Usage { limits } => usage(object, *limits).into(),
    }
}

fn agent_phase(agent: &Value) -> Value {
    let status = &agent["status"];
    let conditions: Vec<Condition> = codec::from_value(&status["conditions"]).unwrap_or_default();
    if status["phase"] == "Ready" && starts_failing(&conditions).is_some() {
        return CANNOT_START_RUNS.into();
    }
    status["phase"].clone()
}

fn count(path: &JsonPathExpr, object: &Value) -> usize {
    match path.first(object) {
        Some(Value::Object(map)) => map.len(),
        Some(Value::Array(list)) => list.len(),
        Some(Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) | None => 0,
    }
}

fn duration(path: &JsonPathExpr, object: &Value) -> String {
    let seconds = path.first(object).and_then(Value::as_i64);
    seconds.map_or_else(|| "<none>".to_owned(), human_duration)
}

/// `cpus: 1/4, count/tasks.stoa.dev: 2/10`.
fn usage(quota: &Value, limits: bool) -> String {
    let QuotaFields { status, .. } = partial::read(quota);
    let entries = status.hard.iter();
    let chosen = entries.filter(|(name, _)| name.starts_with("limits.") == limits);
    let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
    let lines = chosen.map(|(name, hard)| {
        let used = status.used.get(name);
        let used = used.map_or_else(|| "0".to_owned(), text);
        format!("{name}: {used}/{}", text(hard))
    });
    lines.collect::<Vec<_>>().join(", ")
}

fn reference(reference: &Value) -> String {
    let word = |key: &str| {
        reference
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    format!("{}/{}", word("kind").to_lowercase(), word("name"))
}

/// The value in the column's type. A value of another type gives an empty cell, as in Kubernetes,
/// except that string columns accept anything.
fn typed(column: &Column, value: &Value) -> Value {
    match column.type_.as_str() {
        "date" => value.as_str().into(),
        "integer" => value
            .as_i64()
            .or_else(|| value.as_f64().map(|f| f as i64))
            .into(),
        "number" => {
            if value.is_number() {
                value.clone()
            } else {
                Value::Null
            }
        }
        "boolean" => value.as_bool().into(),
        _ if value.is_string() => value.clone(),
        _ => value.to_string().into(),
    }
}

/// The age in kubectl's form: `5s`, `3m12s`, `7h`, `2d`.
#[must_use]
pub(crate) fn age(stamp: &str, now: Timestamp) -> String {
    match stamp.parse::<Timestamp>() {
        Ok(then) => human_duration(now.as_second() - then.as_second()),
        Err(_) => "<unknown>".to_owned(),
    }
}

/// The time until a deadline, in the form of an age. `0s` once it has passed.
fn time_left(stamp: &str, now: Timestamp) -> String {
    match stamp.parse::<Timestamp>() {
        Ok(then) => human_duration(then.duration_since(now).as_secs().max(0)),
        Err(_) => "<unknown>".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (seconds, text) in [
            (-5, "<invalid>"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (185, "3m5s"),
            (600, "10m"),
            (10_799, "179m"),
            (10_800, "3h"),
            (11_100, "3h5m"),
            (8 * 3600, "8h"),
            (47 * 3600, "47h"),
            (49 * 3600, "2d1h"),
            (9 * 86_400, "9d"),
            (800 * 86_400, "2y70d"),
        ] {
            assert_eq!(human_duration(seconds), text, "{seconds}");
        }
    }

    #[test]
    fn a_deadline_counts_down_to_zero() {
        let now = "2026-01-01T00:05:00Z".parse().unwrap();
        assert_eq!(time_left("2026-01-01T00:05:29.900000Z", now), "29s");
        assert_eq!(time_left("2026-01-01T00:04:00Z", now), "0s");
    }

    #[test]
    fn rows() {
        let path = |text: &str| ColumnSource::First(vec![JsonPathExpr::parse(text).unwrap()]);
        let column = |name: &str, type_: &str, source| Column {
            name: name.into(),
            type_: type_.into(),
            source,
            ..Column::default()
        };
        let resource = ResourceDescriptor {
            columns: vec![
                column("State", "string", path(".status.state")),
                column("Exit", "integer", path(".status.exitCode")),
                column("Age", "date", path(".metadata.creationTimestamp")),
                column(
                    "Data",
                    "integer",
                    ColumnSource::Count(JsonPathExpr::parse(".data").unwrap()),
                ),
            ],
            ..ResourceDescriptor::default()
        };
        let object = json!({
            "metadata": {"name": "x", "creationTimestamp": "2026-01-01T00:00:00Z", "resourceVersion": "7"},
            "data": {"a": 1, "b": 2},
        });
        let now = "2026-01-01T00:05:00Z".parse().unwrap();
        let table = single(&resource, object, IncludeObject::Metadata, true, now);
        assert_eq!(table["rows"][0]["cells"], json!(["x", null, null, "5m", 2]));
        assert_eq!(table["columnDefinitions"].as_array().unwrap().len(), 5);
        assert_eq!(table["metadata"]["resourceVersion"], "7");
        assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    }
}
