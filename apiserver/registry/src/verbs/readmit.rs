//! Processes an object that a mutating webhook has changed like any other: decodes it, drops
//! unknown fields, adds defaults, and restores fields that only the server writes.

use serde_json::Value;
use stoa_objects::body::ParsedBody;
use stoa_objects::metadata;
use stoa_objects::params::FieldValidation;
use stoa_objects::status::StatusError;

use super::prepare;
use super::validation::decode;
use crate::write::{ObjectWrite, WriteContext};

/// Returns the object that replaces `present`. `object` is a mutation's result, in the version of the request.
///
/// # Errors
/// It is not an object of this kind.
pub(crate) fn decode_mutated(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    present: &Value,
    old: Option<&Value>,
    object: Value,
) -> Result<Value, StatusError> {
    let resource = &write.resource;
    // Unknown fields are dropped silently, as in Kubernetes.
    let (mut object, _) = decode(
        resource,
        ParsedBody::from_value(object),
        FieldValidation::Ignore,
    )?;
    let object = match old {
        Some(old) => prepare::merge(write, old, object, context)?,
        None => {
            let name = metadata::text(&object, "name").to_owned();
            metadata::restore_immutable(present, &mut object);
            if context.generated_name.is_some() && !name.is_empty() {
                metadata::map_mut(&mut object).insert("name".into(), name.into());
            }
            prepare::apply_strategy(write, object, context)?
        }
    };
    let mut object = object.into_json();
    if let Some(managed) = present["metadata"].get("managedFields") {
        metadata::map_mut(&mut object).insert("managedFields".into(), managed.clone());
    }
    Ok(object)
}
