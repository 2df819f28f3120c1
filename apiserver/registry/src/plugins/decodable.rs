//! Rejects an object of a Stoa kind that matches its schema but not its type, such as one with
//! `2.0` for an integer. No later plugin could check it, and it would stop the watches of its kind.

use manifests::codec;
use objects::status::{StatusCause, StatusError};
use serde::de::DeserializeOwned;

use crate::plugins::AdmissionAttributes;

/// Checks the spec and the status, each if the write changes it.
///
/// # Errors
/// 422 with the field.
pub(crate) fn check<Spec: DeserializeOwned, Status: DeserializeOwned>(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let causes = [
        problem::<Spec>(request, "spec"),
        problem::<Status>(request, "status"),
    ];
    let causes = causes.into_iter().flatten().collect();
    request
        .write
        .resource
        .reject_invalid(&request.object, causes)
}

fn problem<T: DeserializeOwned>(
    request: &AdmissionAttributes<'_>,
    field: &str,
) -> Option<StatusCause> {
    let part = &request.object[field];
    if part.is_null() || request.old.is_some_and(|old| old[field] == *part) {
        return None;
    }
    let error = codec::from_value_with_path::<T>(part).err()?;
    Some(StatusCause::invalid_because(field, error))
}
