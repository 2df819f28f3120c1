//! `ExplainContext`: the state from which explanations are computed.

use super::expected_starts::ExpectedStarts;
use crate::agent_groups::ScalingNotes;
use crate::allocator::Allocator;
use crate::object_cache::ObjectCache;
use crate::preempt::Preemptor;
use crate::queue::SchedulingQueue;
use crate::time::UnixMillis;

/// The read-only inputs of one pass.
#[derive(Clone, Copy)]
pub(super) struct ExplainContext<'a> {
    pub(super) cache: &'a ObjectCache,
    pub(super) allocator: &'a Allocator,
    pub(super) preemptor: &'a Preemptor,
    pub(super) scaling: &'a ScalingNotes,
    pub(super) starts: &'a ExpectedStarts,
    pub(super) queue: &'a SchedulingQueue,
    pub(super) now: UnixMillis,
}
