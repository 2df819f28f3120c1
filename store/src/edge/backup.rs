//! Backup and restore. A backup is one file with the whole state at one revision, taken from a
//! running replica. It can be verified offline and restored into a new cluster of any size.
//! Recovery from quorum loss works the same way, from one member's data.

mod first_start;
mod recover;
mod restore;

use std::fs::{self, File};
use std::path::Path;

use bytes::Bytes;

use crate::archive::{Blocks, Trailer};
use crate::digest;
use crate::edge::state::{load_file, scan_file};
use crate::faults::Faults;
use crate::image::StateImage;
use crate::item::{KvItem, Revision};
use crate::snapshot::StoreView;

pub use crate::archive::{ArchiveCorruption, ArchiveDefect};
pub(crate) use crate::values::ValueReadError;
pub(crate) use first_start::ensure_final_identity;
pub use recover::{
    RecoverError, RecoveredCluster, SurvivingMember, backup_of_stopped, complete_interrupted,
};
pub use restore::{LostPeriod, RestoreError, RestoreOptions, restore};

/// The prefix of the keys of attachments: items that are in a backup, but in no store.
const ATTACHMENTS: &str = "/backup-attachments/";

/// The state as of its creation. Holding it does not block writes.
#[derive(Debug)]
pub struct Backup {
    image: StateImage,
    cluster_id: u128,
    /// The lock on a stopped member's data. A start could replace the files that hold the values.
    lock: Option<File>,
}

impl Backup {
    pub(crate) const fn new(image: StateImage, cluster_id: u128) -> Self {
        Self {
            image,
            cluster_id,
            lock: None,
        }
    }

    /// The items that the backup holds.
    pub fn view(&self) -> &StoreView {
        self.image.state.view()
    }

    /// Roughly the length of the file. Visits every item.
    pub fn estimated_bytes(&self) -> u64 {
        self.image.bytes()
    }

    /// Returns the file as lazily generated chunks of about 256 KiB. They end with an error when a
    /// value on disk cannot be read. [`scan`] returns the attachment, and a restore drops it.
    pub fn into_chunks(
        mut self,
        attachment: Option<Bytes>,
    ) -> impl Iterator<Item = Result<Bytes, ValueReadError>> {
        if let Some(value) = attachment {
            let revision = self.view().revision();
            self.image.state.add_to_copy(&KvItem {
                key: attachment_key(self.cluster_id),
                value,
                create_revision: revision,
                mod_revision: revision,
                version: 1,
            });
        }
        let lock = self.lock;
        Blocks::new(self.image, self.cluster_id, None).map(move |block| {
            let _held_until_the_end = &lock;
            block.map(Bytes::from)
        })
    }
}

fn attachment_key(cluster_id: u128) -> Bytes {
    format!("{ATTACHMENTS}{cluster_id:032x}").into()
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
    /// Digest of the state and the attachment.
    pub digest: u128,
    /// Index of the last log entry it includes.
    pub applied_index: Option<u64>,
}

/// Reads the whole file and rebuilds the state, whose values stay in the file. A file that passes
/// can be restored. Blocks.
///
/// # Errors
/// Returns the location of the first corruption.
pub fn verify(path: &Path) -> Result<BackupSummary, ArchiveCorruption> {
    read(path).map(|(_, summary)| summary)
}

/// Verifies the file with one block in memory at a time, and passes the items of each to `visit`.
/// Returns the summary and the attachment. Blocks.
///
/// # Errors
/// Returns the location of the first corruption. The visited items must then be discarded.
pub fn scan(
    path: &Path,
    mut visit: impl FnMut(Vec<KvItem>),
) -> Result<(BackupSummary, Option<Bytes>), ArchiveCorruption> {
    let mut attached = Vec::new();
    let trailer = scan_file(path, |mut items| {
        attached.extend(items.extract_if(.., |item| item.key.starts_with(ATTACHMENTS.as_bytes())));
        visit(items);
    })?;
    let key = attachment_key(trailer.header.cluster_id);
    let own = attached.into_iter().find(|item| item.key == key);
    Ok((summary(path, &trailer)?, own.map(|item| item.value)))
}

/// Returns the provisional id of a restored cluster, by which its members recognise each other.
/// `digest` is the backup's, and `members` are those of the new cluster.
#[must_use]
pub fn cluster_id(digest: u128, members: &[(String, String, String)], token: &str) -> u128 {
    let members = members.iter();
    let words = members.flat_map(|(name, peer, api)| [&name[..], peer, api]);
    digest::strings(digest, words.chain([token]))
}

fn read(path: &Path) -> Result<(StateImage, BackupSummary), ArchiveCorruption> {
    let (image, trailer) = load_file(path, &Faults::default())?;
    Ok((image, summary(path, &trailer)?))
}

fn summary(path: &Path, trailer: &Trailer) -> Result<BackupSummary, ArchiveCorruption> {
    let bytes = fs::metadata(path).map(|file| file.len());
    let bytes = bytes.map_err(|error| ArchiveCorruption {
        file: path.to_owned(),
        offset: 0,
        block: 0,
        flaw: ArchiveDefect::Unreadable(error.to_string()),
    })?;
    let header = &trailer.header;
    Ok(BackupSummary {
        cluster_id: header.cluster_id,
        revision: header.counters.revision,
        items: header.items,
        bytes,
        digest: header.digest,
        applied_index: header.applied.map(|id| id.index),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_restore_and_a_stopped_member_leave_values_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let item = KvItem {
            key: "key".into(),
            value: vec![7; 1000].into(),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
        };
        let mut image = StateImage::default();
        image.state.restore_item(&item);
        let file = dir.path().join("backup");
        let chunks = Backup::new(image, 1).into_chunks(None);
        let content: Vec<u8> = chunks.flat_map(|chunk| chunk.unwrap()).collect();
        fs::write(&file, content).unwrap();
        let (image, _) = read(&file).unwrap();
        assert_eq!(image.state.resident().bytes(), 0);

        let options = RestoreOptions {
            data_dir: dir.path().join("a"),
            name: "a".into(),
            members: vec![("a".into(), "a:7444".into(), "a:7443".into())],
            cluster_id: 2,
        };
        restore(&file, &options).unwrap();
        let stopped = backup_of_stopped(&options.data_dir).await.unwrap();
        assert_eq!(stopped.image.state.resident().bytes(), 0);
        assert_eq!(stopped.view().get(b"key"), Some(item));
    }
}
