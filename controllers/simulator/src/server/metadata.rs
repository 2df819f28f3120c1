//! The metadata that the server model reads, of objects of any kind.

use serde::Deserialize;
use serde_json::Value;
use stoa_controllers::effect::WriteRejection;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::codec;

use super::rejection;

/// A borrowed part of `ObjectMeta`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ModelMetadata<'a> {
    pub name: Option<&'a str>,
    pub namespace: Option<&'a str>,
    pub uid: Option<&'a str>,
    pub resource_version: Option<&'a str>,
    pub creation_timestamp: Option<&'a str>,
    pub deletion_timestamp: Option<&'a str>,
    pub finalizers: Option<Vec<&'a str>>,
}

impl<'a> ModelMetadata<'a> {
    /// Invalid metadata reads as empty. Storing its object fails.
    pub(crate) fn of(object: &'a Value) -> Self {
        codec::from_value(&object["metadata"]).unwrap_or_default()
    }

    /// Whether the object is terminating and has no finalizer left.
    pub(super) fn is_finalized(&self) -> bool {
        self.deletion_timestamp.is_some() && self.finalizers.as_ref().is_none_or(Vec::is_empty)
    }
}

/// Returns an object's namespace and name.
#[must_use]
pub fn key_of(object: &Value) -> ObjectKey {
    let metadata = ModelMetadata::of(object);
    ObjectKey::new(
        metadata.namespace.unwrap_or_default(),
        metadata.name.unwrap_or_default(),
    )
}

/// Checks the `uid` and `resourceVersion` that `preconditions` has.
///
/// # Errors
/// 409 if the object has another.
pub fn check_preconditions(object: &Value, preconditions: &Value) -> Result<(), WriteRejection> {
    let wanted: ModelMetadata<'_> = codec::from_value(preconditions).unwrap_or_default();
    let stored = ModelMetadata::of(object);
    for (field, wanted, stored) in [
        ("uid", wanted.uid, stored.uid),
        (
            "resourceVersion",
            wanted.resource_version,
            stored.resource_version,
        ),
    ] {
        if wanted.is_some() && wanted != stored {
            return Err(rejection(409, &format!("{field} does not match")));
        }
    }
    Ok(())
}
