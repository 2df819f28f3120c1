//! Backup and restore. A backup is one file with the whole state at one revision, taken from a
//! running replica. It can be verified offline and restored into a new cluster of any size.
//! Recovery from quorum loss works the same way, from one member's data.

mod recover;
mod restore;

use std::fs;
use std::path::Path;

use bytes::Bytes;

use crate::archive::{Blocks, Trailer};
use crate::digest;
use crate::edge::state::load_file;
use crate::faults::Faults;
use crate::image::StateImage;
use crate::item::Revision;

pub use crate::archive::{ArchiveCorruption, ArchiveDefect};
pub(crate) use crate::values::ValueReadError;
pub use recover::{RecoverError, RecoveredCluster, SurvivingMember, complete_interrupted};
pub use restore::{REVISION_BUMP, RestoreError, RestoreOptions, restore};

/// A backup file as lazily generated chunks of about 256 KiB. It holds the state as of its
/// creation, and does not block writes.
#[derive(Debug)]
pub struct Backup {
    blocks: Blocks<'static>,
    revision: Revision,
}

impl Backup {
    pub(crate) fn new(image: StateImage, cluster_id: u128) -> Self {
        let revision = image.state.view().revision();
        Self {
            blocks: Blocks::new(image, cluster_id, None),
            revision,
        }
    }

    /// The revision that the backup holds.
    pub fn revision(&self) -> Revision {
        self.revision
    }
}

impl Iterator for Backup {
    type Item = Result<Bytes, ValueReadError>;

    /// Ends with an error when a value on disk cannot be read.
    fn next(&mut self) -> Option<Self::Item> {
        Some(self.blocks.next()?.map(Bytes::from))
    }
}

/// A summary of a backup file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The cluster that it comes from.
    pub cluster_id: u128,
    /// The store's revision.
    pub revision: Revision,
    /// Number of items.
    pub items: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Digest of the state, as replicas report it.
    pub digest: u128,
    /// Index of the last log entry it includes.
    pub applied_index: Option<u64>,
}

/// Reads the whole file and rebuilds the state in memory. A file that passes can be restored.
/// Blocks.
///
/// # Errors
/// Returns the location of the first corruption.
pub fn verify(path: &Path) -> Result<BackupSummary, ArchiveCorruption> {
    read(path).map(|(_, summary)| summary)
}

/// Returns the id of a restored cluster. All members compute the same id from the same arguments.
///
/// `digest` is the backup's, and `members` are those of the new cluster. `token` distinguishes
/// repeated restores of the same file to the same members, because two clusters must never share an
/// id.
#[must_use]
pub fn cluster_id(digest: u128, members: &[(String, String, String)], token: &str) -> u128 {
    let members = members.iter();
    let words = members.flat_map(|(name, peer, api)| [&name[..], peer, api]);
    digest::strings(digest, words.chain([token]))
}

fn read(path: &Path) -> Result<(StateImage, BackupSummary), ArchiveCorruption> {
    let (image, trailer) = load_file(path, &Faults::default())?;
    let bytes = fs::metadata(path).map(|file| file.len());
    let bytes = bytes.map_err(|error| ArchiveCorruption {
        file: path.to_owned(),
        offset: 0,
        block: 0,
        flaw: ArchiveDefect::Unreadable(error.to_string()),
    })?;
    let summary = summary(&trailer, bytes);
    Ok((image, summary))
}

fn summary(trailer: &Trailer, bytes: u64) -> BackupSummary {
    let header = &trailer.header;
    BackupSummary {
        cluster_id: header.cluster_id,
        revision: header.counters.revision,
        items: header.items,
        bytes,
        digest: header.digest,
        applied_index: header.applied.map(|id| id.index),
    }
}
