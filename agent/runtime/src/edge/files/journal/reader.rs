//! The agent's side of a journal: it reads the ends of runs, and makes them durable before it returns them.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;

use super::header::{self, HEADER_BYTES, JournalHeader, MarkOwner};
use super::record::{JournalRecord, RECORD_BYTES_MAX};
use super::{journal_path, output_path};
use crate::RunSpec;
use crate::edge::files::run::RunDir;
use crate::pilot::{IndexExit, IndexRunId, JournalUpdate};

/// One read has the records of about 300 runs.
const READ_BYTES: usize = 16 * RECORD_BYTES_MAX;

/// Reads a pilot's journal while the supervisor writes it. All methods block.
#[derive(Debug)]
pub struct JournalReader {
    dir: RunDir,
    journal: File,
    position: JournalPosition,
    /// The offset up to which ends count. It is limited once the host has rebooted.
    ends_until: u64,
    is_dir_synced: bool,
}

/// An offset in a journal, and the pilot's state there.
#[derive(Clone, Copy, Debug)]
struct JournalPosition {
    offset: u64,
    running: Option<(IndexRunId, i64)>,
    closed_serial: u32,
}

impl JournalPosition {
    const START: Self = Self {
        offset: HEADER_BYTES as u64,
        running: None,
        closed_serial: 0,
    };

    /// Moves past all whole records, but not past an end that reaches beyond `ends_until`.
    fn advance(&mut self, journal: &File, ends_until: u64) -> io::Result<JournalUpdate> {
        let mut ended = Vec::new();
        self.offset = scan(journal, self.offset, |record, next| {
            match record {
                JournalRecord::Begin {
                    id,
                    started_us,
                    closed_serial,
                    ..
                } => {
                    self.running = Some((id, started_us));
                    self.closed_serial = self.closed_serial.max(closed_serial);
                }
                JournalRecord::Abandon => self.running = None,
                JournalRecord::End(_) if next > ends_until => return ControlFlow::Break(()),
                JournalRecord::End(end) => {
                    ended.extend(self.running.take().map(|(id, _)| IndexExit {
                        id,
                        exit: end.exit,
                        killed: end.killed,
                    }))
                }
                JournalRecord::Close(serial) => self.closed_serial = self.closed_serial.max(serial),
            }
            ControlFlow::Continue(())
        })?;
        Ok(JournalUpdate {
            ended,
            running: self.running,
            closed_serial: self.closed_serial,
        })
    }
}

impl JournalReader {
    /// Returns `None` before the supervisor has created the journal.
    pub fn open(dir: &RunDir) -> io::Result<Option<Self>> {
        Ok(header::open(dir)?.map(|(journal, header)| Self {
            dir: dir.clone(),
            journal,
            position: JournalPosition::START,
            ends_until: if header.is_of_this_boot() {
                u64::MAX
            } else {
                header.trusted_bytes
            },
            is_dir_synced: false,
        }))
    }

    /// Returns what is new. Each end in it survives a power cut, with its output and with what the run
    /// wrote to volumes. Nothing is synced if no run has ended.
    ///
    /// # Errors
    /// The reader has not moved. After a failed sync, every later call fails too, and only
    /// [`Self::read_after_reboot`] gives the ends that can be trusted.
    pub fn read_durably(&mut self, spec: &RunSpec) -> io::Result<JournalUpdate> {
        let mut position = self.position;
        let update = position.advance(&self.journal, self.ends_until)?;
        if !update.ended.is_empty() {
            self.make_durable(position.offset.min(self.ends_until), spec)?;
        }
        self.position = position;
        Ok(update)
    }

    /// Returns the whole journal up to the first end that is not marked as trusted. The run of that end
    /// counts as running.
    pub fn read_after_reboot(dir: &RunDir) -> io::Result<JournalUpdate> {
        let Some((journal, header)) = header::open(dir)? else {
            return Ok(JournalUpdate::default());
        };
        let mut position = JournalPosition::START;
        position.advance(&journal, header.trusted_bytes)
    }

    fn make_durable(&mut self, offset: u64, spec: &RunSpec) -> io::Result<()> {
        let header = JournalHeader::read(&self.journal)?;
        if header.is_some_and(|header| header.trusted_bytes >= offset) {
            // The process that wrote the mark may not have synced it yet.
            return self.journal.sync_data();
        }

        if !self.is_dir_synced {
            // Logs are refused without the checkpoint, which names their namespace.
            self.dir.sync_checkpoint()?;
            self.is_dir_synced = true;
        }
        let output = File::open(output_path(&self.dir))?;
        let mut options = File::options();
        let journal = options
            .read(true)
            .write(true)
            .open(journal_path(&self.dir))?;
        header::commit(&self.dir, spec, &journal, &output, MarkOwner::Agent, offset)
    }
}

/// Passes each whole record from `offset` on to `visit`, with the offset after it. Returns the offset of
/// the first record that is not whole, or at which `visit` has stopped.
pub(super) fn scan(
    journal: &File,
    mut offset: u64,
    mut visit: impl FnMut(JournalRecord, u64) -> ControlFlow<()>,
) -> io::Result<u64> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let count = journal.read_at(&mut buffer, offset)?;
        let mut rest = &buffer[..count];
        while let Some((record, length)) = JournalRecord::decode(rest) {
            if visit(record, offset + length as u64).is_break() {
                return Ok(offset);
            }
            offset += length as u64;
            rest = &rest[length..];
        }
        let may_be_cut_by_buffer = count == READ_BYTES && rest.len() < RECORD_BYTES_MAX;
        if !may_be_cut_by_buffer {
            return Ok(offset);
        }
    }
}
