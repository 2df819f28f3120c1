//! Processes an object that a mutating webhook has changed like any other: decodes it, drops
//! unknown fields, adds defaults, and restores fields that only the server writes.

use objects::body::{BodyMediaType, ParsedBody};
use objects::metadata;
use objects::params::FieldValidation;
use objects::status::StatusError;
use serde_json::Value;

use super::create;
use super::validation::decode;
use crate::verbs::{patch, update};
use crate::write::{ObjectWrite, WriteContext};

/// Returns the object with the webhook's patch applied.
///
/// # Errors
/// The patch does not apply, or the result is not an object of this kind.
pub(crate) fn patched(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    present: &Value,
    old: Option<&Value>,
    json_patch: &Value,
) -> Result<Value, StatusError> {
    let resource = &write.resource;
    let mut object = present.clone();
    let carrier = ObjectWrite {
        input: ParsedBody::from_value(json_patch.clone()),
        ..write.clone()
    };
    patch::apply_to(&carrier, BodyMediaType::JsonPatch, &mut object)
        .map_err(|failure| StatusError::internal(failure.message()))?;
    if object.is_object() {
        // The patch was made for the stored form, and `decode` expects that of the request.
        resource.to_view(&mut object);
        object["apiVersion"] = resource.api_version().into();
    }
    // Unknown fields are dropped silently, as in Kubernetes.
    let (mut object, _) = decode(
        resource,
        ParsedBody::from_value(object),
        FieldValidation::Ignore,
    )?;
    let object = match old {
        Some(old) => update::merge(write, old, object, context)?,
        None => {
            metadata::restore_immutable(present, &mut object);
            create::apply_strategy(write, object, context)?
        }
    };
    let mut object = object.into_json();
    if let Some(managed) = present["metadata"].get("managedFields") {
        metadata::map_mut(&mut object).insert("managedFields".into(), managed.clone());
    }
    Ok(object)
}
