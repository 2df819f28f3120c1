//! The supervisor's side of a journal: it appends records and output, without a sync.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::header::{self, HEADER_BYTES, JournalHeader, MarkOwner};
use super::output_writer::OutputWriter;
use super::record::{EndRecord, JournalRecord, RECORD_BYTES_MAX};
use super::{journal_path, output_path};
use crate::edge::files::output::clamp_to_file_system;
use crate::edge::files::run::RunDir;
use crate::pilot::{IndexExit, IndexRunId};
use crate::{LogRotation, RunSpec};

/// The journal starts with one page, and doubles until it grows by the space of a thousand runs.
const FIRST_BYTES: usize = 4 << 10;
const GROWTH_BYTES_MAX: u64 = 64 << 10;

/// The space that is kept after a begin or a close: for an end, and for a hundred closes.
const RESERVED_BYTES: u64 = 2 * RECORD_BYTES_MAX as u64;

/// Writes a pilot's journal and output.
#[derive(Debug)]
pub struct JournalWriter {
    dir: RunDir,
    journal: File,
    /// Where the next record goes.
    length: u64,
    /// The journal is filled with zeros up to here. Unlike `fallocate`, that leaves no metadata for a
    /// later sync to write.
    allocated: u64,
    output: OutputWriter,
    begun: Option<IndexRunId>,
    begun_count: u32,
    closed_serial: u32,
}

impl JournalWriter {
    /// Creates both files. Each run keeps as much output as `limits` allow one stream of a Task.
    ///
    /// # Errors
    /// The pilot has a journal already, or the disk is full.
    pub fn create(dir: &RunDir, limits: LogRotation) -> io::Result<Self> {
        // A reader that finds the journal also finds the output.
        let output = create_private(&output_path(dir))?;
        let journal = create_private(&journal_path(dir))?;
        let mut first = JournalHeader::encode_new();
        first.resize(FIRST_BYTES, 0);
        journal.write_all_at(&first, 0)?;
        Ok(Self {
            dir: dir.clone(),
            journal,
            length: HEADER_BYTES as u64,
            allocated: FIRST_BYTES as u64,
            output: OutputWriter::new(output, clamp_to_file_system(limits, dir.path())),
            begun: None,
            begun_count: 0,
            closed_serial: 0,
        })
    }

    /// Records that a run is about to start, and reserves the space for its end.
    ///
    /// # Errors
    /// The run must not start: the disk is full, or the previous run has no end.
    pub fn begin(&mut self, id: IndexRunId, started_us: i64, closed_serial: u32) -> io::Result<()> {
        if self.begun.is_some() {
            return Err(out_of_order("the previous run has no end"));
        }
        let begin = JournalRecord::Begin {
            id,
            started_us,
            closed_serial,
            output_offset: self.output.length(),
        };
        let bytes = begin.encode();
        self.reserve(bytes.len() as u64 + RESERVED_BYTES)?;
        self.append(&bytes)?;

        self.output.begin_run(self.begun_count);
        self.begun = Some(id);
        self.begun_count += 1;
        self.closed_serial = self.closed_serial.max(closed_serial);
        Ok(())
    }

    /// Records that the run that has begun never started. It gets no row.
    pub fn abandon(&mut self) -> io::Result<()> {
        self.append(&JournalRecord::Abandon.encode())?;
        self.begun = None;
        Ok(())
    }

    /// Appends output of the run that has begun. `stream` is 0 for stdout and 1 for stderr. What cannot
    /// be written is counted in the run's end.
    pub fn append_output(&mut self, stream: usize, bytes: &[u8], now_us: i64) {
        // Output between two runs is of no index.
        if self.begun.is_some() {
            self.output.append(stream, bytes, now_us);
        }
    }

    /// Records the end of the run that has begun, with its lost output. This works on a full disk.
    pub fn end(&mut self, exit: &IndexExit) -> io::Result<()> {
        if self.begun != Some(exit.id) {
            return Err(out_of_order("the run has not begun"));
        }
        let mut end = EndRecord {
            exit: exit.exit.clone(),
            killed: exit.killed,
            output_offset: self.output.length(),
        };
        let lost_bytes = end.exit.lost_output_bytes.map_or(0, NonZeroU64::get);
        end.exit.lost_output_bytes = NonZeroU64::new(lost_bytes + self.output.lost_bytes());
        self.append(&JournalRecord::End(end).encode())?;
        self.begun = None;
        Ok(())
    }

    /// Records that no further index starts of the ranges up to `serial`. This works on a full disk.
    pub fn close_ranges(&mut self, serial: u32) -> io::Result<()> {
        if serial <= self.closed_serial {
            return Ok(());
        }
        let bytes = JournalRecord::Close(serial).encode();
        if self.reserve(RESERVED_BYTES).is_err() {
            // Closes may use up the reserve, except for the end of the run that has begun.
            let end_bytes = self.begun.map_or(0, |_| RECORD_BYTES_MAX);
            self.reserve((bytes.len() + end_bytes) as u64)?;
        }
        self.append(&bytes)?;
        self.closed_serial = serial;
        Ok(())
    }

    /// Makes all records, output and result volumes durable, and the ends trusted after a reboot.
    pub fn sync(&mut self, spec: &RunSpec) -> io::Result<()> {
        self.dir.sync_checkpoint()?;
        let output = self.output.file();
        header::commit(
            &self.dir,
            spec,
            &self.journal,
            output,
            MarkOwner::Supervisor,
            self.length,
        )
    }

    fn append(&mut self, record: &[u8]) -> io::Result<()> {
        self.journal.write_all_at(record, self.length)?;
        self.length += record.len() as u64;
        self.allocated = self.allocated.max(self.length);
        Ok(())
    }

    /// Ensures that the next `bytes` can be written on a full disk.
    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let needed = self.length + bytes;
        if needed <= self.allocated {
            return Ok(());
        }
        let zeros = vec![0; self.allocated.min(GROWTH_BYTES_MAX) as usize];
        let written = self.journal.write_all_at(&zeros, self.allocated);
        // A write that has failed may have got far enough.
        self.allocated = self.journal.metadata()?.len();
        if needed <= self.allocated {
            Ok(())
        } else {
            written
        }
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

fn out_of_order(problem: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, problem)
}
