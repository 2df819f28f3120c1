//! The header of a journal: its format, the boot that wrote it, the trust marks, and whether a sync has
//! failed.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use super::journal_path;
use crate::RunSpec;
use crate::edge::files::results::sync_result_files;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::clock;

/// Names the format.
const MAGIC: [u8; 4] = *b"SPJ1";

/// A mark is an offset in the journal and its checksum. The header is within one sector, so a power cut
/// leaves the old mark or the new one.
const MARK_BYTES: usize = 12;

/// The marks follow the format and a hash of the boot ID.
const MARKS_START: usize = 8;

/// This byte is set once a sync has failed.
const SYNC_FAILED_AT: usize = MARKS_START + 2 * MARK_BYTES;

/// The first record starts here.
pub(super) const HEADER_BYTES: usize = SYNC_FAILED_AT + 1;

/// Each process has its own mark, so that neither sets back the other's.
#[derive(Clone, Copy, Debug)]
pub(super) enum MarkOwner {
    Supervisor = 0,
    Agent = 1,
}

/// What a journal's header says.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournalHeader {
    boot_hash: [u8; 4],
    /// The output of the runs that end up to this offset of the journal is on the disk.
    pub(super) trusted_bytes: u64,
    has_failed_sync: bool,
}

impl JournalHeader {
    /// Returns the start of a new journal.
    pub(super) fn encode_new() -> Vec<u8> {
        [MAGIC, boot_hash()].concat()
    }

    /// Returns `None` if the header is not written yet, or a power cut has taken it.
    pub(super) fn read(journal: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES];
        match journal.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        if !bytes.starts_with(&MAGIC) {
            return Ok(None);
        }
        let marks = bytes[MARKS_START..SYNC_FAILED_AT].as_chunks().0.iter();
        Ok(Some(Self {
            boot_hash: [bytes[4], bytes[5], bytes[6], bytes[7]],
            trusted_bytes: marks.filter_map(decode_mark).max().unwrap_or(0),
            has_failed_sync: bytes[SYNC_FAILED_AT] != 0,
        }))
    }

    /// Whether the host has not rebooted since the journal was created.
    pub(super) fn is_of_this_boot(self) -> bool {
        self.boot_hash == boot_hash()
    }
}

/// Opens a journal for reading. Returns `None` if it has no header.
pub(super) fn open(dir: &RunDir) -> io::Result<Option<(File, JournalHeader)>> {
    let journal = match File::open(journal_path(dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    Ok(JournalHeader::read(&journal)?.map(|header| (journal, header)))
}

/// Makes the records up to `offset` durable and trusted, after their output and the files that they wrote.
/// `journal` must be open for reading and writing.
///
/// # Errors
/// This sync or an earlier one has failed. The kernel reports lost writes only once, so a second attempt,
/// by either process, would succeed without them.
pub(super) fn commit(
    dir: &RunDir,
    spec: &RunSpec,
    journal: &File,
    output: &File,
    owner: MarkOwner,
    offset: u64,
) -> io::Result<()> {
    let record_failure = |_: &io::Error| {
        let _best_effort = journal.write_all_at(&[1], SYNC_FAILED_AT as u64);
    };
    let sync_volumes = |()| sync_result_files(dir, spec).map_err(io::Error::other);
    let synced = output.sync_data().and_then(sync_volumes);
    synced.inspect_err(record_failure)?;
    if JournalHeader::read(journal)?.is_none_or(|header| header.has_failed_sync) {
        return Err(io::Error::other("an earlier sync has failed"));
    }

    write_mark(journal, owner, offset)?;
    journal.sync_data().inspect_err(record_failure)
}

fn write_mark(journal: &File, owner: MarkOwner, offset: u64) -> io::Result<()> {
    let offset = offset.to_le_bytes();
    let mark = [&offset[..], &crc32fast::hash(&offset).to_le_bytes()].concat();
    journal.write_all_at(&mark, (MARKS_START + owner as usize * MARK_BYTES) as u64)
}

fn decode_mark(mark: &[u8; MARK_BYTES]) -> Option<u64> {
    let [offset @ .., a, b, c, d] = *mark;
    let is_intact = crc32fast::hash(&offset) == u32::from_le_bytes([a, b, c, d]);
    is_intact.then_some(u64::from_le_bytes(offset))
}

fn boot_hash() -> [u8; 4] {
    crc32fast::hash(clock::boot_id().unwrap_or_default().as_bytes()).to_le_bytes()
}
