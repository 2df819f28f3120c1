//! The rules for a Job whose Pods are a gang: they are created, placed and replaced together.

use jiff::Timestamp;
use stoa_manifests::kinds::PodGang;

use super::after_seconds;
use super::progress::{JobProgress, is_placed};
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;

/// How long after its grace period a Pod that still runs delays the next gang. An agent that can be
/// reached has stopped it by then.
const STOP_TIMEOUT_S: i64 = 30;

impl JobProgress<'_> {
    /// Returns how many Pods must start together, if the Job is a gang: all of them, unless one is
    /// already running.
    pub(super) fn gang_size(&self) -> Option<usize> {
        let size = || if self.has_placed() { 1 } else { self.wanted() };
        self.is_gang.then(size)
    }

    /// Whether the Job is a gang that has no Pod on an agent.
    pub(super) fn is_waiting_gang(&self) -> bool {
        self.is_gang && !self.has_placed()
    }

    fn has_placed(&self) -> bool {
        self.active.iter().any(|pod| is_placed(pod))
    }

    /// Whether the failure of one Pod ends all, and counts once. With `backoffLimitPerIndex`, the user
    /// has chosen that the other indexes go on.
    pub(super) fn fails_as_gang(&self) -> bool {
        self.is_gang && self.spec.backoff_limit_per_index.is_none()
    }

    /// Returns an uncounted Pod whose failure ends the gang. The plan that counts it must remove the
    /// finalizer from all other Pods, so that none of them counts later.
    pub(super) fn gang_failure(&self) -> Option<&CachedPod> {
        if !self.fails_as_gang() {
            return None;
        }
        self.failures.first().map(|(pod, _)| *pod)
    }

    /// Whether the gang's Pods would wait forever, because some are missing or the gang's size has
    /// changed. They must not keep a part of the quota meanwhile.
    pub(super) fn is_incomplete_gang(&self) -> bool {
        let size = self.wanted().to_string();
        let has_size = |pod: &&CachedPod| pod.annotation(PodGang::SIZE_ANNOTATION) == Some(&size);
        self.is_waiting_gang()
            && (self.active.len() != self.wanted() || !self.active.iter().all(has_size))
    }

    /// Returns until when a gang's new Pods wait for the old ones to stop.
    pub(super) fn gang_stop_deadline(&self) -> Option<Timestamp> {
        if !self.is_gang {
            return None;
        }
        let stopping = self.terminating.iter();
        let ends = stopping.filter_map(|pod| pod.metadata.deletion_timestamp.as_ref());
        Some(after_seconds(ends.max()?.0, STOP_TIMEOUT_S))
    }
}

/// Describes why the server has rejected a gang's Pods, without the generated name of a Pod.
pub(super) fn rejection_message(size: usize, error: &str) -> String {
    let cause = error.split_once(" is forbidden: ");
    let cause = cause.map_or(error, |(_, cause)| cause);
    let note = if cause.starts_with("exceeded quota") {
        " (`used` includes the gang's Pods that would fit)"
    } else {
        ""
    };
    format!("the gang's {size} Pods are created together or not at all: {cause}{note}")
}
