//! The pure logic of the Mesos scheduler API. `edge/scheduler.rs` does the I/O.
//!
//! `check.rs` validates a call, `accept.rs` plans what an ACCEPT launches, and `session.rs` turns
//! changes of a framework's objects into Mesos events.

pub(crate) mod accept;

pub(crate) mod agent_changes;

pub(crate) mod check;

pub(crate) mod events;

pub(crate) mod framework;

pub(crate) mod demand;

pub(crate) mod session;

pub(crate) mod submission;

/// Returns the resourceVersion of a task. No acknowledged revision covers a task without one.
pub(crate) fn revision_of(task: &stoa_manifests::kinds::Task) -> u64 {
    let version = task.metadata.resource_version.as_deref();
    version
        .and_then(|text| text.parse().ok())
        .unwrap_or(u64::MAX)
}
