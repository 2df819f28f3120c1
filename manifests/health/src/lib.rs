//! The health of Tasks, Pods and workloads, and what conditions mean. Tables, explanations, the list of
//! problems and the console all show this value.
//!
//! It does no I/O, and reads only the object itself and `now`. A workload's controller therefore
//! reports the health of its Pods in the condition [`PODS_HEALTHY`].
//!
//! Start reading at `level.rs`, then `run.rs`.
//!
//! Tests: `run/tests.rs` and `workload/tests.rs` are tables of objects and their health.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod level;

pub mod conditions;

mod container;

mod run;

pub mod workload;

mod dependency;

mod framework;

mod reservation;

use jiff::Timestamp;
use serde_json::Value;
use stoa_manifests::codec;

pub use container::recent_restart;
pub use dependency::UnmetDependency;
pub use framework::of_framework;
pub use level::{Health, HealthLevel, is_from_the_future};
pub use reservation::of_reservation;
pub use run::{of_pod, of_pod_status, of_task};

/// The condition of a workload that is False while one of its Pods has a problem, and absent
/// otherwise. Its reason is that of the worst Pod.
pub const PODS_HEALTHY: &str = "PodsHealthy";

/// Returns the health of a Task, a Pod or a workload, and `None` for any other object.
#[must_use]
pub fn of_object(object: &Value, now: Timestamp) -> Option<Health> {
    match (object["apiVersion"].as_str()?, object["kind"].as_str()?) {
        (stoa_manifests::kinds::API_VERSION, "Task") => {
            Some(of_task(&codec::from_value(object).ok()?, now))
        }
        ("v1", "Pod") => Some(of_pod(&codec::from_value(object).ok()?, now)),
        _ => Some(workload::WorkloadView::read(object)?.health(now)),
    }
}
