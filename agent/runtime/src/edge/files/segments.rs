//! The files (segments) of one rotated log of a run.
//!
//! `stdout` is the active segment. Rotated segments are `stdout.1`, `stdout.2` and so on. The
//! newest has the highest number, and a rotated segment is never renamed.
//!
//! Every segment with output has a time index file such as `stdout.3.times` in the run's record
//! directory. Segments are found by listing those index files, because the sandbox may contain
//! millions of the task's own files.
//!
//! In a run with several processes, log names are prefixed with the process name (`web.stdout`),
//! except for the process named `main`.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::open_regular;

/// The names of a command's output streams.
pub(crate) const STREAM_NAMES: [&str; 2] = ["stdout", "stderr"];

/// The process name used for a task with a single command.
pub const MAIN_PROCESS: &str = "main";

/// A position in a rotated log: a segment number, and an offset in that segment.
pub type LogPosition = (u32, u64);

/// Returns the name of the log to which the segment `file` belongs: `web.stdout.3` yields
/// `web.stdout`. Returns `None` if `file` is not a log segment.
pub(crate) fn log_name_of(file: &str) -> Option<&str> {
    let output = match file.rsplit_once('.') {
        Some((output, number)) if number.parse::<u32>().is_ok() => output,
        Some(_) | None => file,
    };
    let kind = match output.split_once('.') {
        Some((_process, kind)) => kind,
        None => output,
    };
    STREAM_NAMES.contains(&kind).then_some(output)
}

/// Locates the segments of one log.
#[derive(Clone, Debug)]
pub struct LogSegments {
    sandbox: PathBuf,
    records: PathBuf,
    name: String,
}

impl LogSegments {
    /// Locates the log `name`, given the run's sandbox and record directory.
    pub fn new(sandbox: &Path, records: &Path, name: &str) -> Self {
        Self {
            sandbox: sandbox.to_path_buf(),
            records: records.to_path_buf(),
            name: name.to_owned(),
        }
    }

    /// Locates the stdout and stderr logs of the named process.
    pub fn for_process(sandbox: &Path, records: &Path, process: &str) -> [Self; 2] {
        STREAM_NAMES.map(|output| match process {
            MAIN_PROCESS => Self::new(sandbox, records, output),
            _ => Self::new(sandbox, records, &format!("{process}.{output}")),
        })
    }

    /// Returns the log's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the active segment.
    pub fn active(&self) -> PathBuf {
        self.sandbox.join(&self.name)
    }

    /// Returns the path of a rotated segment.
    pub(crate) fn rotated(&self, number: u32) -> PathBuf {
        self.sandbox.join(format!("{}.{number}", self.name))
    }

    /// Returns the path of a segment's time index.
    pub fn time_index_path(&self, number: u32) -> PathBuf {
        self.records.join(format!("{}.{number}.times", self.name))
    }

    /// Records that output was dropped at this position. The offset is the length of a sparse file,
    /// which needs no disk space.
    pub fn mark_dropped(&self, (number, offset): LogPosition) -> io::Result<()> {
        File::create(self.drop_marker(number))?.set_len(offset)
    }

    /// Returns the last position in a segment at which output was dropped.
    pub fn dropped_at(&self, number: u32) -> Option<LogPosition> {
        Some((number, fs::metadata(self.drop_marker(number)).ok()?.len()))
    }

    fn drop_marker(&self, number: u32) -> PathBuf {
        self.records.join(format!("{}.{number}.dropped", self.name))
    }

    /// Returns all segment numbers in ascending order. The list is never empty, and the last one is
    /// the active segment.
    pub fn numbers(&self) -> io::Result<Vec<u32>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.records)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| {
                let rest = name.strip_prefix(&self.name)?.strip_prefix('.')?;
                rest.strip_suffix(".times")?.parse::<u32>().ok()
            });
            found.extend(number);
        }
        found.sort_unstable();
        // A segment that was just started has no time index yet.
        match found.last() {
            Some(&last) if self.rotated(last).exists() => found.push(last + 1),
            Some(_) => {}
            None => found.push(1),
        }
        Ok(found)
    }

    /// Opens a segment. Returns `None` if it does not exist yet or was removed.
    pub fn open(&self, number: u32) -> io::Result<Option<File>> {
        if let Some(file) = open(&self.rotated(number))? {
            return Ok(Some(file));
        }
        let Some(active) = open(&self.active())? else {
            return Ok(None);
        };
        // While the log is rotating to the requested segment, the active name still refers to the
        // previous segment, which also has its rotated name already.
        if is_same_file(&active.metadata()?, &self.rotated(number.saturating_sub(1)))? {
            return Ok(None);
        }
        // The requested segment may have been rotated between the two opens above, so try its
        // rotated name again.
        Ok(open(&self.rotated(number))?.or(Some(active)))
    }

    /// Returns true if `segment` is the active segment, or if there is no active segment.
    pub fn is_active(&self, segment: &File) -> io::Result<bool> {
        let active = self.active();
        Ok(is_same_file(&segment.metadata()?, &active)? || !active.exists())
    }

    /// Removes a rotated segment. Returns true if it existed.
    pub fn remove(&self, number: u32) -> io::Result<bool> {
        let was_there = remove(&self.rotated(number))?;
        remove(&self.time_index_path(number))?;
        remove(&self.drop_marker(number))?;
        Ok(was_there)
    }
}

fn is_same_file(file: &Metadata, path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(other) => Ok((file.dev(), file.ino()) == (other.dev(), other.ino())),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}

fn open(path: &Path) -> io::Result<Option<File>> {
    match open_regular(File::options().read(true), path) {
        Ok(file) => Ok(Some(file)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

fn remove(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_distinguished_from_task_files() {
        for (file, output) in [
            ("stdout", Some("stdout")),
            ("stderr.12", Some("stderr")),
            ("web.stdout", Some("web.stdout")),
            ("web.stdout.3", Some("web.stdout")),
            ("stdout.txt", None),
            ("a.b.stdout", None),
            ("web.3", None),
            ("", None),
        ] {
            assert_eq!(log_name_of(file), output, "{file}");
        }
    }
}
