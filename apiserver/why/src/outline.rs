//! `ObjectOutline`: the fields that an explanation reads from an object of any kind.

use manifests::codec::or_default;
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
    pub deletion_timestamp: Option<String>,
    pub finalizers: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SpecOutline {
    pub agent: Option<String>,
    pub finalizers: Vec<String>,
    pub claim_ref: MetadataOutline,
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

    /// Whether its API group is neither one of Kubernetes nor that of Stoa.
    pub(crate) fn is_custom(&self) -> bool {
        let group = self
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        group.contains('.') && !group.ends_with(".k8s.io") && group != manifests::kinds::GROUP
    }

    /// Returns the API version and the kind.
    pub(crate) fn type_(&self) -> (&str, &str) {
        (&self.api_version, &self.kind)
    }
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
