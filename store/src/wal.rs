//! The write-ahead log's format and logic, without I/O: the record layout, record placement, and
//! how corruption is distinguished from a torn write.
//!
//! The log is a sequence of fixed-size segments, each zeroed or recycled before it is needed. A
//! batch of records is written and synced together. Then a mark is written, and only then is the
//! batch acknowledged. A valid mark thus proves that everything before it was synced. An unreadable
//! record before a mark is corruption, and stops the replica. One after the last mark is the torn
//! end of an unacknowledged batch.
//!
//! A checksum covers the record, its segment's number and its offset, so stale data in a recycled
//! segment is never valid.

// In reading order.
pub(crate) mod record;

pub(crate) mod index;

mod cache;
pub(crate) mod writer;

pub(crate) mod commit;
pub(crate) mod replay;

#[cfg(test)]
mod tests;

/// Term, then index: the order of log ids.
pub(crate) type Position = (u64, u64);

/// The number of a log's first segment.
pub(crate) const FIRST_SEGMENT: u64 = 1;

/// A vote on disk: its term, the node voted for, and whether a quorum granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalVote {
    pub(crate) term: u64,
    pub(crate) committed: bool,
    pub(crate) node: u64,
}

/// The log's bounds, the vote and the commit position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalState {
    pub(crate) vote: Option<WalVote>,
    pub(crate) committed: Option<Position>,
    pub(crate) purged: Option<Position>,
    pub(crate) last: Option<Position>,
}

/// The location of an entry's record, and the length of its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalLocation {
    pub(crate) seq: u64,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

/// The file name of a segment.
pub(crate) fn name(seq: u64) -> String {
    format!("{seq:016x}.seg")
}

/// The sequence number in a segment's file name.
pub(crate) fn seq(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg").filter(|it| it.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}
