//! What follows when pilots end without starting an index: a backoff, other agents, and at last the
//! failure of the array.

use jiff::Timestamp;
use stoa_manifests::lifecycle::{HOST_FAILED, TaskState};
use stoa_manifests::workload::PilotStartFailures;

use super::pilot::PilotDraft;
use super::results::is_interruption;
use crate::cache::WorkloadCache;
use crate::object::ApiObject;

const FIRST_BACKOFF_MS: i64 = 1_000;
const BACKOFF_MAX_MS: i64 = 60_000;

/// So many pilots in a row must fail before their array does.
const ERRORS_MAX: u32 = 3;

/// If pilots fail on more agents, or in so many attempts, the cause is their template.
const BLAMED_AGENTS_MAX: usize = 2;
const BACKOFFS_MAX: u32 = 5;

/// The list is in the affinity of each new pilot.
const AVOIDED_AGENTS_MAX: usize = 16;

/// The message is repeated in the Job and in the head of its history.
const MESSAGE_BYTES_MAX: usize = 1_000;

/// Notes the end of a pilot that has no row.
pub(super) fn add(
    failures: &mut Option<PilotStartFailures>,
    pilot: &PilotDraft<'_>,
    now: Timestamp,
) {
    let status = &pilot.cached.status;
    let was_unwanted = pilot.is_killed || pilot.task.is_terminating();
    if was_unwanted || (pilot.is_ending && status.state == TaskState::Finished) {
        return;
    }
    let failures = failures.get_or_insert_default();

    // The pilots of one plan fail together, and count as one attempt.
    if backoff_end(failures, now).is_none() {
        let delay_ms = BACKOFF_MAX_MS.min(FIRST_BACKOFF_MS << failures.backoffs.min(8));
        failures.retry_at_ms = now.as_millisecond() + delay_ms;
        failures.backoffs = failures.backoffs.saturating_add(1);
    }

    let (reason, message) = status.cause();
    let is_refusal = status.state == TaskState::Finished
        || is_interruption(status.state, reason)
        || matches!(
            reason,
            Some(HOST_FAILED | "DiskFull" | "Evicted" | "SupervisorLost" | "MachineOutOfMemory")
        );
    let agent = pilot.cached.source.agent.as_ref();
    // A host's refusal must not hide the error for which the array will fail.
    if !is_refusal || failures.errors == 0 {
        let place = agent
            .map(|agent| format!(" on agent {agent}"))
            .unwrap_or_default();
        let reason = reason.unwrap_or(status.state.as_str());
        let detail = message
            .map(|message| format!(": {message}"))
            .unwrap_or_default();
        let mut text = format!(
            "pilot {}{place} could not start: {reason}{detail}",
            pilot.task.name()
        );
        text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
        failures.message = text;
    }
    failures.errors = failures.errors.saturating_add((!is_refusal).into());

    if let Some(agent) = agent {
        failures.agents.retain(|other| other != agent);
        failures.agents.insert(0, agent.clone());
        failures.agents.truncate(AVOIDED_AGENTS_MAX);
    }
}

/// Notes that a pilot runs indexes, so that the template is not what keeps others from starting.
pub(super) fn on_working(failures: &mut PilotStartFailures, pilot: &PilotDraft<'_>) {
    failures.backoffs = 0;
    failures.errors = 0;
    let agent = pilot.cached.source.agent.as_ref();
    failures.agents.retain(|other| Some(other) != agent);
}

/// Returns the end of the backoff, if it lasts.
pub(super) fn backoff_end(failures: &PilotStartFailures, now: Timestamp) -> Option<Timestamp> {
    let left_ms = failures.retry_at_ms.saturating_sub(now.as_millisecond());
    let longest_ms = if failures.backoffs == 0 {
        FIRST_BACKOFF_MS
    } else {
        BACKOFF_MAX_MS
    };
    if !(1..=longest_ms).contains(&left_ms) {
        return None;
    }
    Timestamp::from_millisecond(failures.retry_at_ms).ok()
}

/// Whether a further attempt on these agents is futile. The first pilots may all have gone to one broken
/// host, so it takes a second attempt, which prefers other agents.
pub(super) const fn is_persistent(failures: &PilotStartFailures) -> bool {
    failures.errors >= ERRORS_MAX && failures.backoffs >= 2
}

/// Whether the cause of persistent failures may be the agents. In a busy cluster only a broken host has
/// free capacity. The array then waits for another agent, instead of failing.
pub(super) fn blames_agents(failures: &PilotStartFailures, cache: &WorkloadCache) -> bool {
    let mut agents = cache.agents.in_namespace("");
    is_persistent(failures)
        && failures.backoffs < BACKOFFS_MAX
        && failures.agents.len() <= BLAMED_AGENTS_MAX
        && agents.any(|agent| failures.agents.iter().all(|name| name != agent.name()))
}
