//! The IDs that this process's user namespace maps.

use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io};

/// One line of `/proc/PID/uid_map`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IdExtent {
    inside: u64,
    outside: u64,
    count: u64,
}

/// The map of the host's user namespace.
const HOST: IdExtent = IdExtent {
    inside: 0,
    outside: 0,
    count: u32::MAX as u64,
};

/// Returns true outside the host's user namespace.
#[must_use]
pub fn is_nested() -> bool {
    users() != [HOST]
}

/// Returns true if the namespace has only one user, as whom everything runs.
#[must_use]
pub fn is_single_user() -> bool {
    matches!(users(), [IdExtent { count: 1, .. }])
}

/// Returns the UID or GID that a file gets if it should belong to `id`.
///
/// # Errors
/// The namespace lacks that ID.
pub fn file_owner(id: u32) -> io::Result<u32> {
    if is_single_user() {
        return Ok(0);
    }
    let has_id =
        |extent: &IdExtent| (extent.inside..extent.inside + extent.count).contains(&id.into());
    let is_mapped = !is_nested() || users().iter().any(has_id);
    is_mapped
        .then_some(id)
        .ok_or_else(|| unmapped(&format!("the ID {id}")))
}

/// Returns the error for IDs that the namespace lacks.
pub(crate) fn unmapped(what: &str) -> io::Error {
    let text = format!(
        "the agent's user namespace lacks {what}; use lower IDs, or widen the ranges in /etc/subuid and /etc/subgid"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Returns the extended attribute that marks a directory of a layer as opaque. Only the host's root
/// may use the `trusted` attributes.
#[must_use]
pub fn opaque_xattr() -> &'static str {
    if is_nested() {
        "user.overlay.opaque"
    } else {
        "trusted.overlay.opaque"
    }
}

/// Returns the host's UID of the user 1.
pub(super) fn first_subordinate() -> Option<u64> {
    let second = users().iter().find(|extent| extent.inside == 1);
    second.map(|extent| extent.outside)
}

/// Returns true if these UIDs and GIDs are all mapped.
pub(super) fn covers(ids: &Range<u32>) -> bool {
    let has_all = |extent: &IdExtent| {
        extent.inside <= ids.start.into() && extent.inside + extent.count >= ids.end.into()
    };
    users().iter().any(has_all) && read("gid_map").iter().any(has_all)
}

/// Returns the number of IDs in `uid_map` or `gid_map`.
pub(super) fn count(file: &str) -> u32 {
    let count: u64 = read(file).iter().map(|extent| extent.count).sum();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Returns the `uid_map` or `gid_map` of a nested namespace in which every ID stays what it is.
pub(super) fn unchanged(file: &str) -> String {
    let line = |IdExtent { inside, count, .. }| format!("{inside} {inside} {count}\n");
    read(file).into_iter().map(line).collect()
}

fn users() -> &'static [IdExtent] {
    static MAP: OnceLock<Vec<IdExtent>> = OnceLock::new();
    MAP.get_or_init(|| read("uid_map"))
}

fn read(file: &str) -> Vec<IdExtent> {
    // A kernel without user namespaces has no such file.
    let Ok(map) = fs::read_to_string(Path::new("/proc/self").join(file)) else {
        return vec![HOST];
    };
    let extents = map.lines().filter_map(|line| {
        let mut numbers = line.split_whitespace().map(|word| word.parse().ok());
        Some(IdExtent {
            inside: numbers.next()??,
            outside: numbers.next()??,
            count: numbers.next()??,
        })
    });
    extents.collect()
}
