//! The second form of an eviction, which only a rolling upgrade from release 0.5.0 needs.
//!
//! Servers and agents of 0.5.0 do not act on `status.eviction`. They evict a run whose digest is
//! [`STOP_DIGEST`]. The server adds that digest while they need it, and then removes it.

use super::process::digest;
use crate::kinds::{Process, TaskSpec, TaskStatus};

/// No spec has this digest. It stands for the task's current spec, because a change clears it.
pub const STOP_DIGEST: &str = "evicted";

/// Returns true if the current or last run has the [`STOP_DIGEST`].
#[must_use]
pub fn has_stop_digest(status: &TaskStatus) -> bool {
    let process = status.process.as_ref();
    process.is_some_and(|process| process.digest == STOP_DIGEST)
}

/// Returns true if the run was started from this spec.
pub(super) fn is_from_spec(process: &Process, spec: &TaskSpec) -> bool {
    process.digest == STOP_DIGEST || process.digest == digest(spec)
}
