//! Lease: the holder of a leader election lock and its expiry (kubernetes/kubernetes
//! `pkg/apis/coordination/validation`).

use objects::status::{StatusCause, StatusError};
use serde_json::Value;

use super::time;

/// Normalises the times.
///
/// # Errors
/// 400 for an invalid time.
pub(crate) fn complete(object: &mut Value) -> Result<(), StatusError> {
    time::normalize_micro_times(object, &["/spec/acquireTime", "/spec/renewTime"])
}

/// Validates the duration and the transition count.
#[must_use]
pub(crate) fn check(object: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    for (field, min, text) in [
        ("leaseDurationSeconds", 1, "must be greater than 0"),
        ("leaseTransitions", 0, "must be greater than or equal to 0"),
    ] {
        let value = &object["spec"][field];
        if value.as_i64().is_some_and(|number| number < min) {
            causes.push(StatusCause::invalid(format!("spec.{field}"), value, text));
        }
    }
    causes
}
