//! `ObjectOutline`: the fields that an explanation reads from an object of any kind.

use std::borrow::Cow;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec::or_default;
use stoa_manifests::condition::Condition;
use stoa_manifests::lifecycle::TaskState;

/// The nested lists of conditions that are read of one object. A Gateway has up to 64 listeners.
const NESTED_LISTS_MAX: usize = 64;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectOutline {
    api_version: String,
    kind: String,
    pub metadata: MetadataOutline,
    #[serde(deserialize_with = "or_default")]
    pub spec: SpecOutline,
    #[serde(deserialize_with = "or_default")]
    pub status: StatusOutline,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct MetadataOutline {
    pub name: String,
    pub namespace: String,
    creation_timestamp: Option<Time>,
    pub deletion_timestamp: Option<String>,
    pub finalizers: Vec<String>,
    pub annotations: AnnotationsOutline,
}

/// Marks a workload that `stoa backup restore` has stopped, and has not started again.
pub const STOPPED_FOR_RESTORE_ANNOTATION: &str = "stoa.dev/stopped-for-restore";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AnnotationsOutline {
    #[serde(rename = "stoa.dev/stopped-for-restore")]
    pub stopped_for_restore: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SpecOutline {
    pub agent: Option<String>,
    pub finalizers: Vec<String>,
    pub claim_ref: MetadataOutline,
    pub unschedulable: Option<bool>,
    suspend: Option<bool>,
    paused: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StatusOutline {
    #[serde(deserialize_with = "or_default")]
    pub agent: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub phase: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub state: Option<TaskState>,
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Value>,
}

impl ObjectOutline {
    pub(crate) fn read(object: &Value) -> Self {
        stoa_manifests::codec::from_value(object).unwrap_or_default()
    }

    pub(crate) fn is_custom(&self) -> bool {
        is_custom_version(&self.api_version)
    }

    pub(crate) fn is_suspended(&self) -> bool {
        [self.spec.suspend, self.spec.paused].contains(&Some(true))
    }

    pub(crate) fn created(&self) -> Option<Timestamp> {
        self.metadata.creation_timestamp.as_ref().map(|at| at.0)
    }

    /// Returns the kind. A custom resource may reuse the name of a built-in kind, such as `Volume`,
    /// so its API version is appended to tell them apart.
    pub(crate) fn qualified_kind(&self) -> Cow<'_, str> {
        if self.is_custom() {
            format!("{}.{}", self.kind, self.api_version).into()
        } else {
            self.kind.as_str().into()
        }
    }

    /// Returns the conditions of its status.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        decode_conditions(&self.status.conditions, self.created())
    }

    /// Returns the API version and the kind.
    pub(crate) fn type_(&self) -> (&str, &str) {
        (&self.api_version, &self.kind)
    }
}

/// Returns the lists of conditions below an object's `status`, without its own. Each has its path,
/// such as `status.parents[0]`.
pub(crate) fn nested_conditions(object: &Value) -> Vec<(String, Vec<Condition>)> {
    let created = ObjectOutline::read(object).created();
    let mut found = Vec::new();
    let mut places = vec![("status".to_owned(), &object["status"])];
    while let Some((path, value)) = places.pop()
        && found.len() < NESTED_LISTS_MAX
    {
        if let Some(items) = value.as_array() {
            let items = items
                .iter()
                .enumerate()
                .rev()
                .filter(|(_, item)| item.is_object());
            places.extend(items.map(|(index, item)| (format!("{path}[{index}]"), item)));
        }
        for (key, field) in value.as_object().into_iter().flatten().rev() {
            match field {
                Value::Array(_) if key == "conditions" && path == "status" => {}
                Value::Array(items) if key == "conditions" => {
                    found.push((path.clone(), decode_conditions(items, created)));
                }
                Value::Array(_) | Value::Object(_) => places.push((format!("{path}.{key}"), field)),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            }
        }
    }
    found
}

/// Returns the conditions that have the usual form. One without a time is as old as its object.
fn decode_conditions(values: &[Value], created: Option<Timestamp>) -> Vec<Condition> {
    let decode = |value: &Value| {
        let mut condition: Condition = stoa_manifests::codec::from_value(value).ok()?;
        condition.last_transition_time = condition.last_transition_time.or(created.map(Time));
        Some(condition)
    };
    values.iter().filter_map(decode).collect()
}

/// Whether the API group is neither one of Kubernetes nor that of Stoa.
pub(crate) fn is_custom_version(api_version: &str) -> bool {
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    group.contains('.') && !group.ends_with(".k8s.io") && group != stoa_manifests::kinds::GROUP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_another_type_hide_no_others() {
        let object =
            serde_json::json!({"kind": "K", "spec": 1, "status": {"agent": {}, "phase": "Up"}});
        let outline = ObjectOutline::read(&object);
        assert_eq!(outline.type_(), ("", "K"));
        assert_eq!(outline.status.phase.as_deref(), Some("Up"));
    }
}
