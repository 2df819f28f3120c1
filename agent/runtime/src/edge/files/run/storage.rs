//! Where a record is stored: in a file of its own name if that exists, and otherwise in a slot of
//! the run's `record` file.
//!
//! A record gets its own file once it fits no slot. A power cut can take the `record` file.

use std::fs;
use std::io::{self, ErrorKind};

use rustix::fs::FlockOperation;
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_manifests::codec;

use super::names::{CLAIM, SPEC};
use super::record_file::{COMMAND_BYTES, CONTAINERS_BYTES, RecordFile};
use super::{RunClaim, RunDir};
use crate::RunSpec;
use crate::edge::files::{remove_if_present, replace_json, sync_dir, write_atomic};

impl RunDir {
    /// Reserves space for the records that are written after the run starts.
    pub(crate) fn preallocate(&self, spec: &RunSpec) -> io::Result<()> {
        let bytes = match spec.container_spec {
            Some(_) => CONTAINERS_BYTES,
            None => COMMAND_BYTES,
        };
        RecordFile::create(&self.0)?.preallocate(bytes)
    }

    /// Reads the `record` file once, for a caller that needs several records. The result is only for
    /// reading: it does not see later writes to slots, not even its own.
    pub fn snapshot(&self) -> io::Result<Self> {
        let file = RecordFile::open(&self.0)?;
        let slots = file.map(|file| file.snapshot()).transpose()?;
        Ok(Self(self.0.clone(), Some(slots.unwrap_or_default())))
    }

    /// Claims the run. Returns false if it is already claimed. At most one claim succeeds.
    pub fn claim(&self, claim: &RunClaim) -> io::Result<bool> {
        if self.has_own_file(CLAIM)? {
            return Ok(false);
        }
        RecordFile::create(&self.0)?.claim(&serde_json::to_vec(claim)?)
    }

    /// Calls `action`, which must write no record. Meanwhile, no supervisor can release the run.
    pub(crate) fn while_unchanged<T>(
        &self,
        action: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        match RecordFile::open(&self.0)? {
            Some(file) => file.locked(FlockOperation::LockShared, action),
            None => action(),
        }
    }

    pub(in crate::edge::files) fn read<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> io::Result<Option<T>> {
        let json = self.read_json(name)?;
        Ok(json.map(|json| codec::from_slice(&json)).transpose()?)
    }

    /// Returns true if the record exists, even if it is corrupt.
    pub(in crate::edge::files) fn has(&self, name: &str) -> io::Result<bool> {
        Ok(self.read_slot(name)?.is_some() || self.has_own_file(name)?)
    }

    fn read_json(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        // The slot comes first, because it is emptied after its record has moved to a file.
        let in_slot = self.read_slot(name)?;
        match fs::read(self.0.join(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(in_slot),
            read => read.map(Some),
        }
    }

    fn read_slot(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        if let Some(snapshot) = &self.1 {
            return Ok(snapshot.read(name));
        }
        RecordFile::open(&self.0)?.map_or(Ok(None), |file| file.read(name))
    }

    /// Replaces a record without fsync, so a power loss may revert or corrupt it.
    pub(in crate::edge::files) fn write_record(
        &self,
        name: &str,
        value: &impl Serialize,
    ) -> io::Result<()> {
        self.write_json(name, serde_json::to_vec(value)?)
    }

    pub(super) fn write_json(&self, name: &str, json: Vec<u8>) -> io::Result<()> {
        if self.write_slot(name, &json)?.is_some() {
            return Ok(());
        }
        replace_json(&self.0.join(name), json)?;
        self.clear_slot(name)
    }

    /// Replaces a record, which is durable on return. If it has its own file, that is first written
    /// under the name `staged`.
    pub(super) fn write_durably(
        &self,
        name: &str,
        staged: &str,
        value: &impl Serialize,
    ) -> io::Result<()> {
        let json = serde_json::to_vec(value)?;
        let Some(file) = self.write_slot(name, &json)? else {
            return self.write_own_file(name, staged, &json);
        };
        file.sync()?;
        sync_dir(&self.0)
    }

    /// Like [`Self::write_durably`], but a power cut during the write leaves the old record.
    pub(super) fn write_own_file(&self, name: &str, staged: &str, json: &[u8]) -> io::Result<()> {
        write_atomic(&self.0.join(staged), json)?;
        if staged != name {
            fs::rename(self.0.join(staged), self.0.join(name))?;
        }
        self.clear_slot(name)
    }

    /// Makes the checkpoint and all entries of the directory durable.
    pub(in crate::edge::files) fn sync_checkpoint(&self) -> io::Result<()> {
        self.sync(SPEC)?;
        sync_dir(&self.0)
    }

    /// Makes a record durable, if it exists.
    pub(super) fn sync(&self, name: &str) -> io::Result<()> {
        if self.has_own_file(name)? {
            return fs::File::open(self.0.join(name))?.sync_all();
        }
        match RecordFile::open(&self.0)? {
            Some(file) if file.read(name)?.is_some() => file.sync(),
            Some(_) | None => Ok(()),
        }
    }

    /// Removes a record, if it exists. This needs no free disk space.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        self.clear_slot(name)?;
        remove_if_present(&self.0.join(name))
    }

    /// Returns the `record` file if the record was written to it.
    fn write_slot(&self, name: &str, json: &[u8]) -> io::Result<Option<RecordFile>> {
        let Some(file) = self.slots_for(name)? else {
            return Ok(None);
        };
        Ok(file.write(name, json)?.then_some(file))
    }

    fn clear_slot(&self, name: &str) -> io::Result<()> {
        RecordFile::open_for_writing(&self.0)?.map_or(Ok(()), |file| file.remove(name))
    }

    /// Opens the `record` file, unless this record belongs in its own file.
    fn slots_for(&self, name: &str) -> io::Result<Option<RecordFile>> {
        if self.has_own_file(name)? {
            return Ok(None);
        }
        RecordFile::open_for_writing(&self.0)
    }

    pub(super) fn has_own_file(&self, name: &str) -> io::Result<bool> {
        self.0.join(name).try_exists()
    }
}
