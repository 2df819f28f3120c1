//! How the users of a namespace share a ResourceQuota's counts of Tasks. Admission and the allocator
//! each enforce a part (docs/decisions/102-backlogs.md).

/// The entry that counts Tasks in any state.
pub const COUNT_ENTRY: &str = "count/tasks.stoa.dev";

/// One user leaves one part in so many of a count to the others. Arrays leave at least as much of `pods`
/// to other work, so a user's arrays alone never use up that user's share.
const RESERVE_PARTS: usize = 20;

/// A lower count is too small to be shared.
const SHARED_MIN: usize = 10;

/// Returns how many Tasks one user may have of this limit.
#[must_use]
pub const fn user_share(limit: usize) -> usize {
    if limit < SHARED_MIN {
        return limit;
    }
    limit - limit.div_ceil(RESERVE_PARTS)
}

/// Whether Tasks wait for the entry `pods` of a quota with these entries, instead of being refused. That
/// needs another bound on the backlog.
pub fn tasks_wait_for_pods(has_entry: impl Fn(&str) -> bool) -> bool {
    has_entry(COUNT_ENTRY) && !has_entry("tasks")
}
