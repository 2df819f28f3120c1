//! A pilot's journal, which records the begin and the end of each run of an index, and the one file with
//! the output of all those runs. Both are in the pilot's record directory.
//!
//! A sync for each run would cost more than a short command. The supervisor therefore only appends. The
//! agent syncs for all the runs that have ended since its last report, in this order: their output, a
//! *trust mark* in the journal's header, the journal. An end may reach the disk before its output, so
//! after a reboot only the ends before a mark count.

mod frame;
mod header;
mod output_reader;
mod output_writer;
mod reader;
mod record;
mod runs;
mod writer;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub use self::frame::{OutputFrame, OutputOrigin};
pub use self::output_reader::{OutputBlock, PilotOutput};
pub use self::reader::JournalReader;
pub use self::runs::{JournaledRun, JournaledRuns};
pub use self::writer::JournalWriter;
use super::run::RunDir;

/// Returns the path of a pilot's journal.
pub fn journal_path(dir: &RunDir) -> PathBuf {
    dir.path().join("journal")
}

/// Returns the path of a pilot's output file.
pub fn output_path(dir: &RunDir) -> PathBuf {
    dir.path().join("output")
}

/// Returns the disk space that a pilot's output takes, or 0 for any other run.
pub fn output_bytes(dir: &RunDir) -> u64 {
    // A file that is one hole may still have a block for its extents, which no removal frees.
    let Ok(file) = File::open(output_path(dir)) else {
        return 0;
    };
    if rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(0)).is_err() {
        return 0;
    }
    file.metadata().map_or(0, |found| found.blocks() * 512)
}

/// Frees the output of a pilot that may be running, except the block to which it writes.
pub fn remove_earlier_output(dir: &RunDir) -> io::Result<()> {
    let file = fs::OpenOptions::new().write(true).open(output_path(dir))?;
    let length = file.metadata()?.len();
    let freed = length - length % frame::BLOCK_BYTES;
    if freed > 0 {
        let punch = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&file, punch, 0, freed)?;
    }
    Ok(())
}

/// Frees the output of a pilot that has ended. Does nothing for any other kind of run.
pub fn remove_output(dir: &RunDir) -> io::Result<()> {
    let file = match fs::OpenOptions::new().write(true).open(output_path(dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // The length stays, so that readers find a gap and not an empty log.
    let length = file.metadata()?.len();
    file.set_len(0)?;
    file.set_len(length)
}

#[cfg(test)]
mod tests;
