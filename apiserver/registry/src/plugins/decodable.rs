//! Rejects an object of a Stoa kind that matches its schema but not its type, such as one with
//! `2.0` for an integer. No later plugin could check it, and it would stop the watches of its kind.

use serde::de::DeserializeOwned;
use stoa_manifests::codec;
use stoa_objects::status::{StatusCause, StatusError};

use crate::plugins::AdmissionAttributes;

/// Checks the spec and the status, each if the write changes it. Later plugins reuse the decoded spec.
///
/// # Errors
/// 422 with the field.
pub(crate) fn check<Spec: DeserializeOwned + Send + Sync + 'static, Status: DeserializeOwned>(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let object = &request.object;
    let is_written = |field: &str| {
        let part = &object[field];
        !part.is_null() && request.old.is_none_or(|old| old[field] != *part)
    };

    let mut causes = Vec::new();
    if is_written("spec")
        && let Err(error) = object.spec::<Spec>()
    {
        causes.push(StatusCause::invalid_because("spec", error));
    }
    if is_written("status")
        && let Err(error) = codec::from_value_with_path::<Status>(&object["status"])
    {
        causes.push(StatusCause::invalid_because("status", error));
    }
    request.write.resource.reject_invalid(object, causes)
}
