//! The executor journal: state that must survive an agent restart, one JSON record per line.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stoa_manifests::codec;
use stoa_runtime::edge::files::{sync_dir, write_atomic};
use tracing::warn;

use crate::executor::ExecutorRecord;

/// Minimum growth, in bytes, before the journal is compacted.
const GROWTH_MIN: u64 = 8 << 20;

/// The open journal file.
#[derive(Debug)]
pub(super) struct ExecutorJournal {
    path: PathBuf,
    file: File,
    /// Total size of the complete records, in bytes.
    length: u64,
    /// Size of the journal after the last compaction, in bytes.
    compacted_length: u64,
    /// True if the last write failed, so that its records are missing from the file.
    is_behind: bool,
}

impl ExecutorJournal {
    /// Opens the journal and returns its records. Skips records corrupted by a power loss.
    pub(super) fn open(path: &Path) -> io::Result<(Self, Vec<ExecutorRecord>)> {
        let text = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut records = Vec::new();
        for line in text
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            match codec::from_slice(line) {
                Ok(record) => records.push(record),
                Err(error) => {
                    warn!(%error, "skipping a corrupt record in the executor journal")
                }
            }
        }
        let file = open_for_append(path)?;
        // Fsync the directory. Otherwise a power loss could drop a newly created journal with all
        // its records.
        path.parent().map_or(Ok(()), sync_dir)?;
        let journal = Self {
            path: path.to_path_buf(),
            length: file.metadata()?.len(),
            file,
            compacted_length: 0,
            is_behind: text.last().is_some_and(|last| *last != b'\n'),
        };
        Ok((journal, records))
    }

    /// Returns true if records are missing from the file because a write failed.
    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Returns true if the journal should be rewritten instead of appended to.
    pub(super) const fn needs_rewrite(&self) -> bool {
        self.is_behind || self.length > 2 * self.compacted_length + GROWTH_MIN
    }

    /// Appends records. Fsyncs if any of them is a status update from an executor.
    pub(super) fn append(&mut self, records: &[ExecutorRecord]) -> io::Result<()> {
        let text = to_json_lines(records)?;
        let is_update =
            |record: &ExecutorRecord| matches!(record, ExecutorRecord::UpdateReceived { .. });
        let written = self.file.write_all(&text).and_then(|()| {
            if records.iter().any(is_update) {
                self.file.sync_data()
            } else {
                Ok(())
            }
        });
        if written.is_ok() {
            self.length += text.len() as u64;
        } else {
            // Truncate the failed write, because a partial record would corrupt the next record.
            self.is_behind = true;
            self.file.set_len(self.length)?;
        }
        written
    }

    /// Atomically replaces the journal's contents.
    pub(super) fn rewrite(&mut self, records: &[ExecutorRecord]) -> io::Result<()> {
        // Setting `is_behind` prevents appends to the old file until a rewrite succeeds.
        self.is_behind = true;
        let text = to_json_lines(records)?;
        write_atomic(&self.path, &text)?;
        self.file = open_for_append(&self.path)?;
        self.length = text.len() as u64;
        (self.compacted_length, self.is_behind) = (self.length, false);
        Ok(())
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

fn to_json_lines(records: &[ExecutorRecord]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for record in records {
        serde_json::to_writer(&mut text, record)?;
        text.push(b'\n');
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(uuid: &str) -> ExecutorRecord {
        let text = json!({"said": {
            "of": {"host": {"namespace": "d", "name": "e"}, "guest": "T"},
            "status": {"uuid": uuid}, "bytes": 7,
        }});
        serde_json::from_value(text).unwrap()
    }

    #[test]
    fn reopening_replays_records_and_skips_a_corrupt_one() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("journal");
        let (mut journal, records) = ExecutorJournal::open(&path).unwrap();
        assert!(records.is_empty() && !journal.needs_rewrite());
        journal.append(&[record("a"), record("b")]).unwrap();
        std::fs::write(
            &path,
            [&std::fs::read(&path).unwrap()[..], b"{\"said\": {\"of\""].concat(),
        )
        .unwrap();
        let (mut journal, records) = ExecutorJournal::open(&path).unwrap();
        assert!(journal.needs_rewrite(), "the next record would be spoilt");
        assert_eq!(records, [record("a"), record("b")]);
        journal.rewrite(&records[1..]).unwrap();
        journal.append(&[record("c")]).unwrap();
        let (_, records) = ExecutorJournal::open(&path).unwrap();
        assert_eq!(records, [record("b"), record("c")]);
    }
}
