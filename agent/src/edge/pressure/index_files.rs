//! Measures and removes what the ended indexes of a pilot have left: their files and their output.
//!
//! A pilot requests the disk space of one index, and each of its indexes may use that much.

use std::io;

use stoa_runtime::disk_space::DiskShortage;
use stoa_runtime::edge::files::journal::{JournalReader, output_bytes};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::pilot::IndexRunId;

use super::files::{FileUsage, files_below};
use crate::pressure::disk::{FileOwner, RunDiskUsage, RunStage};

/// What a pilot's indexes use. All is zero for another kind of run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexUsage {
    files: FileUsage,
    /// The sum of the bytes by which the files of each run are above the request.
    excess_bytes: u64,
    output_bytes: u64,
    /// The number of runs that may have written that output.
    runs: u64,
}

impl IndexUsage {
    pub(super) fn measure(dir: &RunDir, requested_bytes: u64) -> Self {
        let mut usage = Self {
            output_bytes: output_bytes(dir),
            ..Self::default()
        };
        for (_, files) in measure_each(dir) {
            usage.files.bytes += files.bytes;
            usage.files.inodes += files.inodes;
            usage.files.is_partial |= files.is_partial;
            usage.excess_bytes += files.bytes.saturating_sub(requested_bytes);
        }
        if usage.output_bytes > 0 {
            match JournalReader::read_after_reboot(dir) {
                Ok(journal) => usage.runs = journal.ended.len() as u64 + 1,
                // Nothing is taken that may be within its request.
                Err(_unreadable) => usage.runs = u64::MAX,
            }
        }
        usage
    }

    pub(super) const fn is_partial(self) -> bool {
        self.files.is_partial
    }

    pub(super) const fn amount(self, of: DiskShortage) -> u64 {
        self.files.amount(of) + self.output_amount(of)
    }

    /// Returns the indexes' files as an ended run without logs, whose excess is the sum of theirs.
    pub(super) fn of_files(self, pilot: &FileOwner, shortage: DiskShortage) -> RunDiskUsage {
        RunDiskUsage {
            owner: ended_owner(pilot, self.files.bytes - self.excess_bytes),
            used: self.files.amount(shortage),
            logs: 0,
        }
    }

    /// Returns the indexes' output as an ended run that has only logs, with the requests of them all.
    pub(super) fn of_output(self, pilot: &FileOwner, shortage: DiskShortage) -> RunDiskUsage {
        RunDiskUsage {
            owner: ended_owner(pilot, pilot.requested_bytes.saturating_mul(self.runs)),
            used: self.output_amount(shortage),
            logs: self.output_amount(shortage),
        }
    }

    /// The removal of the output frees no inode.
    const fn output_amount(self, of: DiskShortage) -> u64 {
        match of {
            DiskShortage::Space => self.output_bytes,
            DiskShortage::Inodes => 0,
        }
    }
}

/// Removes the files of the runs that use more than `kept_bytes`, or of all runs.
pub(super) fn remove_above(dir: &RunDir, kept_bytes: Option<u64>) -> io::Result<()> {
    let runs = match kept_bytes {
        Some(kept_bytes) => {
            let above = measure_each(dir).filter(|(_, files)| files.bytes > kept_bytes);
            above.map(|(id, _)| id).collect()
        }
        None => Vec::from_iter(dir.indexes_with_files()),
    };
    dir.remove_index_files(&runs)
}

fn measure_each(dir: &RunDir) -> impl Iterator<Item = (IndexRunId, FileUsage)> {
    let runs = dir.indexes_with_files();
    runs.map(|id| (id, files_below(vec![dir.index_files(id)])))
}

fn ended_owner(pilot: &FileOwner, requested_bytes: u64) -> FileOwner {
    FileOwner {
        namespace: pilot.namespace.clone(),
        requested_bytes,
        is_critical: false,
        stage: RunStage::Ended,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn only_an_index_above_the_request_loses_its_files() {
        const REQUESTED: u64 = 1 << 20;
        let root = tempfile::tempdir().unwrap();
        let dir = RunDir::new(root.path().to_owned());
        let ids = [0, 1, 2].map(|index| IndexRunId { index, run: 0 });
        for (id, kib) in ids.into_iter().zip([700, 700, 1_500]) {
            // A file system may compress what repeats.
            let noise = (0..kib << 7)
                .flat_map(|n: u64| n.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
            let path = dir.index_files(id).join("result");
            fs::create_dir_all(dir.index_files(id)).unwrap();
            fs::write(&path, Vec::from_iter(noise)).unwrap();
            File::open(path).unwrap().sync_all().unwrap();
        }

        let usage = IndexUsage::measure(&dir, REQUESTED);
        let files = usage.of_files(&FileOwner::default(), DiskShortage::Space);
        let excess = files.used - files.owner.requested_bytes;
        assert!((400 << 10..600 << 10).contains(&excess), "{files:?}");

        remove_above(&dir, Some(REQUESTED)).unwrap();
        assert_eq!(
            ids.map(|id| dir.index_files(id).exists()),
            [true, true, false]
        );
    }
}
