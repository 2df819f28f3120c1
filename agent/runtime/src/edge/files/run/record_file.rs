//! The file `record`, which holds a run's records in slots at fixed offsets. Creating one file for
//! each record would cost more than a short command does.
//!
//! A slot holds the line `NAME JSON`, followed by zeros. It is empty if its first byte is zero, so
//! a power cut can lose or damage a record without affecting the others. Slots are written in
//! place, which works on a full disk. An `flock` keeps readers from seeing half of a write.

use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::retry_on_intr;

use super::names::{CLAIM, EXIT, KILL, PID, PLANS, REPORTED, SPEC};

pub(super) const FILE_NAME: &str = "record";

/// The smallest page size. SIGKILL can interrupt a write only between two pages.
const PAGE_BYTES: usize = 4_096;

/// The size of the slots that a plain command writes after its checkpoint.
pub(super) const COMMAND_BYTES: usize = PAGE_BYTES;

/// The size of all slots.
pub(super) const CONTAINERS_BYTES: usize = 8 * PAGE_BYTES;

/// Consecutive slots of one size. These offsets are a stored format.
#[derive(Clone, Copy, Debug)]
struct SlotRange {
    offset: usize,
    slot_bytes: usize,
    count: usize,
}

/// The records without a slot of their own take the first of these that is empty. A run with one
/// container needs five.
const SHARED_SLOTS: SlotRange = SlotRange {
    offset: 5 * PAGE_BYTES,
    slot_bytes: 2_048,
    count: 6,
};

impl SlotRange {
    fn for_record(name: &str) -> Self {
        let (offset, slot_bytes) = match name {
            CLAIM => (0, 128),
            PID => (128, 128),
            KILL => (256, 128),
            REPORTED => (384, 128),
            // It starts a new sector, so that no later write can damage it once it is synced.
            EXIT => (512, PAGE_BYTES - 512),
            SPEC => (PAGE_BYTES, 2 * PAGE_BYTES),
            PLANS => (3 * PAGE_BYTES, 2 * PAGE_BYTES),
            _ => return SHARED_SLOTS,
        };
        Self {
            offset,
            slot_bytes,
            count: 1,
        }
    }

    /// Splits the range's content into its slots, including those beyond the end of the file.
    fn slots(self, content: &[u8]) -> impl Iterator<Item = Slot<'_>> {
        let mut chunks = content.chunks(self.slot_bytes);
        (0..self.count).map(move |index| Slot {
            offset: self.offset + index * self.slot_bytes,
            bytes: chunks.next().unwrap_or_default(),
        })
    }

    /// Returns the slots that hold this record. One with a slot of its own may have a damaged name.
    fn find<'a>(self, content: &'a [u8], name: &'a str) -> impl Iterator<Item = Slot<'a>> {
        let used = self.slots(content).filter(|slot| !slot.is_empty());
        used.filter(move |slot| self.count == 1 || slot.json(name).is_some())
    }

    /// Returns a record's JSON, given the range's content.
    fn json(self, content: &[u8], name: &str) -> Option<Vec<u8>> {
        let slot = self.find(content, name).next()?;
        Some(slot.json(name).unwrap_or_default().to_vec())
    }
}

#[derive(Clone, Copy, Debug)]
struct Slot<'a> {
    offset: usize,
    bytes: &'a [u8],
}

impl<'a> Slot<'a> {
    fn is_empty(self) -> bool {
        self.bytes.first().is_none_or(|first| *first == 0)
    }

    /// Returns the JSON, if the slot has this name.
    fn json(self, name: &str) -> Option<&'a [u8]> {
        let rest = self.bytes.strip_prefix(name.as_bytes())?;
        let rest = rest.strip_prefix(b" ")?;
        Some(CStr::from_bytes_until_nul(rest).map_or(rest, CStr::to_bytes))
    }
}

/// The content of a `record` file at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordSnapshot(Vec<u8>);

impl RecordSnapshot {
    /// Like [`RecordFile::read`].
    pub(super) fn read(&self, name: &str) -> Option<Vec<u8>> {
        let range = SlotRange::for_record(name);
        range.json(self.0.get(range.offset..)?, name)
    }
}

/// An open `record` file.
#[derive(Debug)]
pub(super) struct RecordFile(File);

impl RecordFile {
    /// Opens the file for writing, and creates it if necessary. Its records may contain secrets.
    pub(super) fn create(run: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(0o600);
        options.open(run.join(FILE_NAME)).map(Self)
    }

    /// Returns `None` if the run has no such file.
    pub(super) fn open(run: &Path) -> io::Result<Option<Self>> {
        Self::open_with(run, OpenOptions::new().read(true))
    }

    /// Like [`Self::open`]. Closing the file notifies those who watch the run's directory.
    pub(super) fn open_for_writing(run: &Path) -> io::Result<Option<Self>> {
        Self::open_with(run, OpenOptions::new().read(true).write(true))
    }

    fn open_with(run: &Path, options: &OpenOptions) -> io::Result<Option<Self>> {
        match options.open(run.join(FILE_NAME)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(|file| Some(Self(file))),
        }
    }

    /// Allocates disk space for the first `bytes` of the file, without changing a record. It writes
    /// them, because not every file system has `fallocate`.
    pub(super) fn preallocate(&self, bytes: usize) -> io::Result<()> {
        self.locked(FlockOperation::LockExclusive, || {
            let mut content = vec![0; bytes];
            self.0.read_at(&mut content, 0)?;
            self.0.write_all_at(&content, 0)
        })
    }

    /// Returns a record's JSON, which a power cut may have damaged.
    pub(super) fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let range = SlotRange::for_record(name);
        let content = self.locked(FlockOperation::LockShared, || self.read_range(range))?;
        Ok(range.json(&content, name))
    }

    /// Reads all slots at once.
    pub(super) fn snapshot(&self) -> io::Result<RecordSnapshot> {
        let all = SlotRange {
            offset: 0,
            slot_bytes: CONTAINERS_BYTES,
            count: 1,
        };
        let content = self.locked(FlockOperation::LockShared, || self.read_range(all))?;
        Ok(RecordSnapshot(content))
    }

    /// Writes or replaces a record. Returns false if there is no slot for it.
    pub(super) fn write(&self, name: &str, json: &[u8]) -> io::Result<bool> {
        self.locked(FlockOperation::LockExclusive, || {
            let range = SlotRange::for_record(name);
            let content = self.read_range(range)?;
            let own = range.find(&content, name).next();
            let slot = own.or_else(|| range.slots(&content).find(|slot| slot.is_empty()));
            let line = to_line(name, json);
            match slot {
                Some(slot) if line.len() <= range.slot_bytes => {
                    self.overwrite(slot, line).map(|()| true)
                }
                Some(_) | None => Ok(false),
            }
        })
    }

    /// Writes the claim, unless there is one. Returns true for at most one caller.
    pub(super) fn claim(&self, json: &[u8]) -> io::Result<bool> {
        self.locked(FlockOperation::LockExclusive, || {
            let range = SlotRange::for_record(CLAIM);
            let content = self.read_range(range)?;
            let Some(slot) = range.slots(&content).find(|slot| slot.is_empty()) else {
                return Ok(false);
            };
            self.overwrite(slot, to_line(CLAIM, json)).map(|()| true)
        })
    }

    /// Removes a record, if it exists.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        self.locked(FlockOperation::LockExclusive, || {
            let range = SlotRange::for_record(name);
            let content = self.read_range(range)?;
            let mut own = range.find(&content, name);
            own.try_for_each(|slot| self.overwrite(slot, Vec::new()))
        })
    }

    /// Removes the records in shared slots whose names start with `prefix`.
    pub(super) fn remove_prefixed(&self, prefix: &str) -> io::Result<()> {
        self.locked(FlockOperation::LockExclusive, || {
            let content = self.read_range(SHARED_SLOTS)?;
            SHARED_SLOTS
                .slots(&content)
                .filter(|slot| slot.bytes.starts_with(prefix.as_bytes()))
                .try_for_each(|slot| self.overwrite(slot, Vec::new()))
        })
    }

    /// Makes all records durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn read_range(&self, range: SlotRange) -> io::Result<Vec<u8>> {
        let mut content = vec![0; range.slot_bytes * range.count];
        let length = self.0.read_at(&mut content, range.offset as u64)?;
        content.truncate(length);
        Ok(content)
    }

    /// Leaves nothing of the slot's old content, which may have had secrets.
    fn overwrite(&self, slot: Slot<'_>, mut line: Vec<u8>) -> io::Result<()> {
        if let Some(last_used) = slot.bytes.iter().rposition(|byte| *byte != 0) {
            line.resize(line.len().max(last_used + 1), 0);
        }
        let offset = slot.offset as u64;
        if line.len() <= PAGE_BYTES {
            return self.0.write_all_at(&line, offset);
        }

        // A process that is killed during this write must leave an empty slot, not half a record.
        let first = std::mem::take(&mut line[0]);
        self.0.write_all_at(&line, offset)?;
        self.0.write_all_at(&[first], offset)
    }

    /// Calls `action` while holding the file's lock.
    pub(super) fn locked<T>(
        &self,
        lock: FlockOperation,
        action: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        retry_on_intr(|| flock(&self.0, lock))?;
        let result = action();
        // Closing is not enough: a child that another thread is spawning shares the descriptor.
        flock(&self.0, FlockOperation::Unlock)?;
        result
    }
}

fn to_line(name: &str, json: &[u8]) -> Vec<u8> {
    [name.as_bytes(), b" ", json, b"\n"].concat()
}
