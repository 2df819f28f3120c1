//! Which runs hold the devices of one kind. Each run has a file, so that an agent can restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stoa_manifests::codec;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::write_atomic;
use tracing::warn;

type HeldDevices = BTreeMap<RunId, BTreeSet<String>>;

/// The devices that each run holds.
#[derive(Debug)]
pub(super) struct DeviceRecords {
    data_dir: Arc<AgentDataDir>,
    dir: PathBuf,
    held: Mutex<HeldDevices>,
}

impl DeviceRecords {
    /// Reads the records of unfinished runs from `dir`, which may be missing, and removes the others.
    pub(super) fn open(data_dir: Arc<AgentDataDir>, dir: PathBuf) -> io::Result<Self> {
        let mut held = HeldDevices::new();
        for entry in fs::read_dir(&dir).into_iter().flatten() {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            match name.and_then(|name| name.parse::<RunId>().ok()) {
                Some(run) if !data_dir.run(&run).is_finished()? => {
                    // It was written atomically, so only an edit by hand can have corrupted it.
                    let names = codec::from_slice(&fs::read(&path)?).unwrap_or_default();
                    held.insert(run, names);
                }
                Some(_) | None => fs::remove_file(&path)?,
            }
        }
        let held = Mutex::new(held);
        Ok(Self {
            data_dir,
            dir,
            held,
        })
    }

    /// Returns the devices that the run holds.
    pub(super) fn held_by(&self, run: &RunId) -> BTreeSet<String> {
        self.held().get(run).cloned().unwrap_or_default()
    }

    /// Returns the devices that the run has had, until they are released.
    pub(super) fn recorded(&self, run: &RunId) -> BTreeSet<String> {
        let bytes = fs::read(self.dir.join(run.to_string())).unwrap_or_default();
        codec::from_slice(&bytes).unwrap_or_default()
    }

    /// Returns the run that holds a device.
    pub(super) fn holder(&self, device: &str) -> Option<RunId> {
        let held = self.held();
        held.iter()
            .find(|(_, own)| own.contains(device))
            .map(|(run, _)| run.clone())
    }

    /// Returns those of `devices` that no other run holds.
    pub(super) fn free_for(&self, run: &RunId, devices: &[String]) -> Vec<String> {
        self.free(&mut self.held(), run, devices)
    }

    /// Gives a run the first `count` free ones of `devices`, unless it holds that many of them.
    pub(super) fn assign(
        &self,
        run: &RunId,
        count: usize,
        devices: &[String],
    ) -> Result<BTreeSet<String>, String> {
        let mut held = self.held();
        if let Some(own) = held.get(run)
            && devices.iter().filter(|id| own.contains(*id)).count() == count
        {
            return Ok(own.clone());
        }
        let free = self.free(&mut held, run, devices);
        if free.len() < count {
            let all = devices.len();
            let free = free.len();
            return Err(format!(
                "the task needs {count}; this host has {all}, and {free} of them are free"
            ));
        }
        let own = BTreeSet::from_iter(free.into_iter().take(count));
        let write = || {
            fs::create_dir_all(&self.dir)?;
            write_atomic(&self.dir.join(run.to_string()), &serde_json::to_vec(&own)?)
        };
        write().map_err(|error| format!("the agent cannot record their allocation: {error}"))?;
        held.insert(run.clone(), own.clone());
        Ok(own)
    }

    /// Releases the devices of a finished run. Idempotent.
    pub(super) fn release(&self, run: &RunId) {
        self.held().remove(run);
        match fs::remove_file(self.dir.join(run.to_string())) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                warn!(%run, %error, "cannot remove the record of the run's devices; will retry when the agent restarts");
            }
            Ok(()) | Err(_) => {}
        }
    }

    fn free(&self, held: &mut HeldDevices, run: &RunId, devices: &[String]) -> Vec<String> {
        // The servers may learn that a run has finished before this agent releases its devices.
        held.retain(|other, _| !self.data_dir.run(other).is_finished().unwrap_or(false));
        let others = held.iter().filter(|(other, _)| *other != run);
        let taken = BTreeSet::from_iter(others.flat_map(|(_, ids)| ids));
        let free = devices.iter().filter(|id| !taken.contains(id));
        free.cloned().collect()
    }

    fn held(&self) -> MutexGuard<'_, HeldDevices> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
