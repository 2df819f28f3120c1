//! The health of an agent.

use manifests::kinds::agent::{
    DISK_PRESSURE, DUPLICATE_HOST, GPU_DRIVER_UNAVAILABLE, NETWORK_UNAVAILABLE,
};
use manifests::kinds::{AgentPhase, AgentStatus};

use crate::level::{Health, HealthLevel};

/// Returns the health of an agent. Cordoning and draining are intended, so they do not count.
#[must_use]
pub fn of_agent(status: &AgentStatus) -> Health {
    let has = |kind: &&str| {
        status
            .conditions
            .iter()
            .any(|one| one.kind == *kind && one.status == "True")
    };
    match status.phase {
        AgentPhase::Unreachable => Health::problem("Unreachable"),
        AgentPhase::Registering => HealthLevel::Progressing.into(),
        AgentPhase::Ready => {
            let problem = [
                NETWORK_UNAVAILABLE,
                DISK_PRESSURE,
                DUPLICATE_HOST,
                GPU_DRIVER_UNAVAILABLE,
            ]
            .into_iter()
            .find(has);
            problem.map_or(HealthLevel::Healthy.into(), Health::problem)
        }
    }
}
