//! The errors and recent restarts of one container.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus};

use stoa_manifests::lifecycle::AGENT_STOPPED;

use crate::level::Health;

pub(crate) const CRASH_LOOP: &str = "CrashLoopBackOff";

/// A restart is remembered for at least this long.
pub(crate) const RESTART_MEMORY_MIN: SignedDuration = SignedDuration::from_mins(1);

/// A container that has run for this long has its backoff reset, as in Kubernetes.
pub(crate) const RESTART_MEMORY_MAX: SignedDuration = SignedDuration::from_mins(10);

/// An agent restarts a container at once after its first exit, and later waits at least this long.
const BACKOFF_MIN: SignedDuration = SignedDuration::from_secs(10);

/// Returns the container's problem, unless that is only its readiness.
pub(crate) fn problem(container: &ContainerStatus, now: Timestamp) -> Option<Health> {
    let state = container.state.as_ref()?;
    if let Some(end) = &state.terminated {
        let is_interrupted =
            is_interruption(end) || last_end(container).is_some_and(is_interruption);
        let reason = if container.restart_count == 0 || is_interrupted {
            end.reason.as_deref().unwrap_or("Error")
        } else {
            crash_reason(end)
        };
        return (end.exit_code != 0).then(|| Health::problem(reason));
    }
    match state.waiting.as_ref().and_then(|it| it.reason.as_deref()) {
        None | Some("ContainerCreating" | "PodInitializing") => recent_restart(container, now),
        Some(CRASH_LOOP) => Some(Health::problem(
            last_end(container).map_or(CRASH_LOOP, crash_reason),
        )),
        Some("ErrImagePull") => Some(Health::problem("ImagePullBackOff")),
        Some(reason) => Some(Health::problem(reason)),
    }
}

/// Returns a problem until a restarted container has run twice as long as it did before: at least
/// one minute, and at most ten. From the second restart after a short run, it is a crash loop.
#[must_use]
pub fn recent_restart(container: &ContainerStatus, now: Timestamp) -> Option<Health> {
    let end = last_end(container).filter(|end| !is_interruption(end))?;
    let ended = end.finished_at.as_ref()?.0;
    let ran = ended.duration_since(end.started_at.as_ref().map_or(ended, |at| at.0));
    let memory = ran
        .saturating_mul(2)
        .clamp(RESTART_MEMORY_MIN, RESTART_MEMORY_MAX);
    let running = container.state.as_ref()?.running.as_ref();
    let started = running.and_then(|it| it.started_at.as_ref());
    let until = started.map_or(ended, |at| at.0).checked_add(memory).ok()?;
    // The count includes the restarts with the host, but those reset the backoff.
    let has_backed_off = started.map_or(now, |at| at.0).duration_since(ended) >= BACKOFF_MIN;
    let is_loop = container.restart_count > 1 && has_backed_off && ran < RESTART_MEMORY_MAX;
    (now < until).then(|| Health {
        until: Some(until),
        ..Health::problem(if is_loop {
            crash_reason(end)
        } else {
            "Restarted"
        })
    })
}

/// A reboot or a shutdown is not the container's failure.
fn is_interruption(end: &ContainerStateTerminated) -> bool {
    let reason = end.reason.as_deref();
    matches!(reason, Some("ContainerStatusUnknown" | AGENT_STOPPED))
}

fn last_end(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.last_state.as_ref()?.terminated.as_ref()
}

fn crash_reason(end: &ContainerStateTerminated) -> &str {
    let reason = end.reason.as_deref();
    reason.filter(|it| *it == "OOMKilled").unwrap_or(CRASH_LOOP)
}
