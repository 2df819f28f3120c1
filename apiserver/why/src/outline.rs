//! `ObjectOutline`: the fields that an explanation reads from an object of any kind.

use std::borrow::Cow;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::codec::or_default;
use manifests::condition::Condition;
use serde::Deserialize;
use serde_json::Value;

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
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SpecOutline {
    pub agent: Option<String>,
    pub finalizers: Vec<String>,
    pub claim_ref: MetadataOutline,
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
    pub conditions: Vec<Value>,
}

impl ObjectOutline {
    pub(crate) fn read(object: &Value) -> Self {
        manifests::codec::from_value(object).unwrap_or_default()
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

    /// Returns the conditions that have the usual form. One without a time is as old as the object.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let decode = |value: &Value| {
            let mut condition: Condition = manifests::codec::from_value(value).ok()?;
            condition.last_transition_time =
                condition.last_transition_time.or(self.created().map(Time));
            Some(condition)
        };
        self.status.conditions.iter().filter_map(decode).collect()
    }

    /// Returns the API version and the kind.
    pub(crate) fn type_(&self) -> (&str, &str) {
        (&self.api_version, &self.kind)
    }
}

/// Whether the API group is neither one of Kubernetes nor that of Stoa.
pub(crate) fn is_custom_version(api_version: &str) -> bool {
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    group.contains('.') && !group.ends_with(".k8s.io") && group != manifests::kinds::GROUP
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
