//! Typed views of the fields that objects of every kind have.
//!
//! The commands also handle custom resources, so they keep objects as JSON, and these views borrow
//! from it. A missing or malformed field is empty: a manifest has not been validated yet.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec::{self, or_default};

/// The type and identity of an object.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectHeader<'a> {
    #[serde(deserialize_with = "or_default")]
    pub(crate) api_version: &'a str,
    #[serde(deserialize_with = "or_default")]
    pub(crate) kind: &'a str,
    #[serde(borrow, deserialize_with = "or_default")]
    pub(crate) metadata: ObjectIdentity<'a>,
}

/// The fields of `metadata` that identify an object and its version.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectIdentity<'a> {
    #[serde(deserialize_with = "or_default")]
    pub(crate) name: &'a str,
    #[serde(borrow, deserialize_with = "or_default")]
    pub(crate) namespace: Option<&'a str>,
    #[serde(borrow, deserialize_with = "or_default")]
    pub(crate) uid: Option<&'a str>,
    #[serde(borrow, deserialize_with = "or_default")]
    pub(crate) resource_version: Option<&'a str>,
}

/// The fields of `status` that `wait` reads in any kind.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CommonStatus<'a> {
    #[serde(borrow, deserialize_with = "or_default")]
    pub(crate) state: Option<&'a str>,
    #[serde(borrow, deserialize_with = "or_default")]
    pub(crate) conditions: Vec<CommonCondition<'a>>,
}

/// A condition of any kind.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CommonCondition<'a> {
    #[serde(rename = "type", deserialize_with = "or_default")]
    pub(crate) type_: &'a str,
    #[serde(deserialize_with = "or_default")]
    pub(crate) status: &'a str,
}

impl<'a> ObjectHeader<'a> {
    pub(crate) fn of(object: &'a Value) -> Self {
        codec::from_value(object).unwrap_or_default()
    }

    /// Returns a label such as `task.stoa.dev`, without discovery.
    pub(crate) fn kind_label(&self) -> String {
        let kind = self.kind.to_lowercase();
        match self.api_version.split_once('/') {
            Some((group, _)) => format!("{kind}.{group}"),
            None => kind,
        }
    }
}

impl<'a> ObjectIdentity<'a> {
    pub(crate) fn of(object: &'a Value) -> Self {
        ObjectHeader::of(object).metadata
    }
}

impl<'a> CommonStatus<'a> {
    pub(crate) fn of(object: &'a Value) -> Self {
        codec::from_value(&object["status"]).unwrap_or_default()
    }
}

/// Decodes all the metadata of an object that the server has sent.
pub(crate) fn object_meta(object: &Value) -> ObjectMeta {
    codec::from_value(&object["metadata"]).unwrap_or_default()
}

/// Prepares a saved object for its creation, which the server refuses if it has a version.
pub(crate) fn clear_resource_version(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_malformed_field_hides_no_other() {
        let object =
            json!({"kind": "Task", "metadata": {"name": 7, "namespace": "n", "uid": null}});
        let ObjectHeader { kind, metadata, .. } = ObjectHeader::of(&object);
        assert_eq!((kind, metadata.name), ("Task", ""));
        assert_eq!((metadata.namespace, metadata.uid), (Some("n"), None));
        assert_eq!(ObjectHeader::of(&Value::Null).kind, "");
    }
}
