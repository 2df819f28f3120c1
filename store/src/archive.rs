//! The on-disk format of checkpoint files and backups. This module only encodes and decodes;
//! `edge/state.rs` and `edge/backup.rs` do the file I/O.
//!
//! A file is a prologue (magic, version, checksum) followed by blocks of about 256 KiB. A block is
//! `crc32 | length | count | kind` and a payload: items, deleted keys, or deduplicated requests, in
//! this order. The last block describes the whole file. Each checksum also covers the block's
//! ordinal, and the last block has the block and byte counts, so a truncated, extended or reordered
//! file fails verification just like one with a flipped bit. Numbers are little-endian.

mod block;
mod encode;
mod record;
mod scan;

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::image::Header;

pub(crate) use block::{ArchiveBlockHeader, HEADER_BYTES, PROLOGUE_BYTES, check_prologue};
pub(crate) use encode::{Blocks, value_offsets};
pub(crate) use scan::{DecodedBlock, ItemWithOffset, Scan};

/// Keys that may have changed. Stored compactly, because there can be one per object.
pub(crate) type DirtyKeys = BTreeSet<Box<[u8]>>;

/// The contents of the last block.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Trailer {
    /// The header of the image that this file completes.
    pub(crate) header: Header,
    /// True when the file holds the whole image, false when it holds only changes.
    pub(crate) whole: bool,
    pub(crate) totals: Totals,
}

/// Counts over all blocks before the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) blocks: u64,
    pub(crate) bytes: u64,
    pub(crate) items: u64,
    pub(crate) deleted: u64,
    pub(crate) requests: u64,
}

/// The ways in which an archive file can be invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveDefect {
    /// The magic number is wrong.
    #[error("it is not a Stoa state file")]
    BadMagic,
    /// A newer release wrote it.
    #[error("it has format version {0}, but this release reads only version 1")]
    Version(u32),
    /// The file is truncated.
    #[error("it is truncated")]
    Truncated,
    /// More data follows the last block.
    #[error("there is data after the last block")]
    Trailing,
    /// A block's checksum is wrong.
    #[error("a block does not match its checksum")]
    Checksum,
    /// A block is intact, but out of place.
    #[error("{0}")]
    Misplaced(&'static str),
    /// A block's payload cannot be decoded.
    #[error("a block cannot be decoded")]
    Undecodable,
    /// All blocks are intact, but their contents do not match the trailer.
    #[error("the contents do not match the trailer: {0}")]
    Contents(String),
    /// The file cannot be read.
    #[error("it cannot be read: {0}")]
    Unreadable(String),
}

impl ArchiveDefect {
    fn advice(&self) -> &'static str {
        match self {
            Self::BadMagic => "specify a file that was saved as a backup",
            Self::Version(_) => "use the release of Stoa that wrote it, or a later one",
            Self::Unreadable(_) => "check the path, its permissions and the disk",
            Self::Truncated
            | Self::Trailing
            | Self::Checksum
            | Self::Misplaced(_)
            | Self::Undecodable
            | Self::Contents(_) => "use another copy of it, or another backup",
        }
    }
}

/// A corrupt archive file, and the location of the corruption.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", self.describe(), self.flaw.advice())]
pub struct ArchiveCorruption {
    /// The file.
    pub file: PathBuf,
    /// Byte offset of the bad block.
    pub offset: u64,
    /// Its ordinal, from 0.
    pub block: u64,
    /// What is wrong.
    pub flaw: ArchiveDefect,
}

impl ArchiveCorruption {
    /// Describes the defect and its location, without advice.
    pub(crate) fn describe(&self) -> String {
        let Self {
            file,
            offset,
            block,
            flaw,
        } = self;
        format!(
            "{} is damaged at byte {offset} (block {block}): {flaw}",
            file.display()
        )
    }
}

#[cfg(test)]
mod tests;
