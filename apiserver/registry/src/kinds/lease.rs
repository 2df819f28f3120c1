//! Lease: the holder of a leader election lock and its expiry (kubernetes/kubernetes
//! `pkg/apis/coordination/validation`).

use k8s_openapi::api::coordination::v1::Lease;
use serde_json::Value;
use stoa_objects::status::StatusCause;

use super::time;
use crate::kinds::{ResourceStrategy, id_of};

pub(super) const LEASE: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        time::normalize_micro_times(object.json_mut(), &["/spec/acquireTime", "/spec/renewTime"])
    },
    validate: |_, object, _| check(object),
    is_operational: true,
    ..ResourceStrategy::new(id_of::<Lease>())
};

/// Validates the duration and the transition count.
fn check(object: &Value) -> Vec<StatusCause> {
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
