//! The health of a framework.

use stoa_manifests::kinds::FrameworkStatus;

use crate::level::{Health, HealthLevel};

/// Returns the health of a framework. A missing pool shows in the health of its tasks.
#[must_use]
pub fn of_framework(status: &FrameworkStatus) -> Health {
    match status.scheduler_lost_at {
        Some(_) => Health::problem("SchedulerLost"),
        None => HealthLevel::Healthy.into(),
    }
}
