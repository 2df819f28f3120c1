//! Removes the parts of a run's directory that are no longer needed, or for which the disk has no space.
//!
//! - `removed-indexes`: one line for each run of a pilot's index whose files were removed

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};

use super::RunDir;
use super::names::{PLANS, PREPARED};
use crate::edge::files::data_dir::remove_tree;
use crate::pilot::IndexRunId;

const REMOVED_INDEXES: &str = "removed-indexes";

impl RunDir {
    /// Removes what only a start of the run needs. Its plans and prepared resources may hold secrets.
    pub(in crate::edge::files) fn discard_launch_files(&self) -> io::Result<()> {
        self.remove(PLANS)?;
        self.remove(PREPARED)?;
        remove_tree(&self.script_dir())?;
        remove_tree(&self.writable_layers())
    }

    /// Lists the runs of a pilot's indexes that have [`Self::index_files`].
    pub fn indexes_with_files(&self) -> impl Iterator<Item = IndexRunId> + use<> {
        let entries = fs::read_dir(self.0.join("indexes")).into_iter().flatten();
        entries
            .flatten()
            .filter_map(|entry| parse_run(entry.file_name().to_str()?))
    }

    /// Removes the files of these runs, and records that they had some.
    pub fn remove_index_files(&self, runs: &[IndexRunId]) -> io::Result<()> {
        let lines = String::from_iter(runs.iter().map(|id| line(*id)));
        let record = || {
            let path = self.0.join(REMOVED_INDEXES);
            let mut file = File::options().create(true).append(true).open(path)?;
            // A failed write may have left a part of a line.
            file.write_all(format!("\n{lines}").as_bytes())?;
            file.sync_all()
        };
        let recorded = record();
        let removed = runs
            .iter()
            .try_for_each(|id| remove_tree(&self.index_files(*id)));
        // On a full disk, the record only fits after the removal.
        removed.and(recorded.or_else(|_disk_full| record()))
    }

    /// Returns the runs whose files [`Self::remove_index_files`] has removed.
    pub fn removed_index_files(&self) -> io::Result<Vec<IndexRunId>> {
        let text = match fs::read_to_string(self.0.join(REMOVED_INDEXES)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            text => text?,
        };
        let names = text.lines().filter_map(|line| line.strip_suffix(';'));
        Ok(names.filter_map(parse_run).collect())
    }
}

/// Parses `INDEX.RUN`.
fn parse_run(name: &str) -> Option<IndexRunId> {
    let (index, run) = name.split_once('.')?;
    Some(IndexRunId {
        index: index.parse().ok()?,
        run: run.parse().ok()?,
    })
}

/// The semicolon tells a whole line from the start of a longer one.
fn line(id: IndexRunId) -> String {
    format!("{}.{};\n", id.index, id.run)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_files_of_an_index_differ_from_none() {
        let root = tempfile::tempdir().unwrap();
        let dir = RunDir::new(root.path().to_owned());
        let [first, second] = [7, 17].map(|index| IndexRunId { index, run: 0 });
        for id in [first, second] {
            fs::create_dir_all(dir.index_files(id)).unwrap();
        }
        dir.remove_index_files(&[second]).unwrap();
        assert_eq!(Vec::from_iter(dir.indexes_with_files()), [first]);
        assert_eq!(dir.removed_index_files().unwrap(), [second]);
    }
}
