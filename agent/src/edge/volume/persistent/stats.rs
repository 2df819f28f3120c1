//! Measures a volume against its size. It takes no lock, which an export may hold for minutes.

use std::io::{self, ErrorKind};
use std::path::Path;

use stoa_runtime::RunId;

use super::{PersistentVolumes, directory};
use crate::edge::volume::claim_usage::file_system_stats;
use crate::edge::volume::empty_dir::disk_usage;
use crate::volume::persistent::{PersistentBacking, PersistentRecord};
use crate::volume::usage::{VolumeAmounts, VolumeStats};

impl PersistentVolumes {
    /// Measures the Volume of a claim that the run mounts. Blocks.
    pub(in crate::edge::volume) fn stats(&self, id: &RunId, name: &str) -> io::Result<VolumeStats> {
        let data = self.data_of_user(id, name)?.ok_or(ErrorKind::NotFound)?;
        let record = data.ancestors().nth(2).and_then(directory::read_record);
        measure(&data, &record.ok_or(ErrorKind::NotFound)?)
    }
}

/// Fails for an image that is not mounted.
pub(super) fn measure(data: &Path, record: &PersistentRecord) -> io::Result<VolumeStats> {
    let total = record.bytes;
    let (available, inodes) = match record.backing {
        // The file system is larger than the volume, and counts the difference as used.
        PersistentBacking::Image { .. } => {
            let found = file_system_stats(data)?;
            (found.bytes.available.min(total), found.inodes)
        }
        // Its inodes are the host's.
        PersistentBacking::Directory { .. } => (
            total.saturating_sub(disk_usage(data, total)),
            VolumeAmounts::default(),
        ),
    };
    let bytes = VolumeAmounts {
        total,
        used: total - available,
        available,
    };
    Ok(VolumeStats { bytes, inodes })
}
