//! GPU discovery and allocation. Each run's allocation is stored in a file, so that it survives an
//! agent restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use manifests::codec;
use runtime::RunId;
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::write_atomic;
use tracing::{info, warn};

use crate::gpu::{Gpu, GpuDiscoveryInput, GpuEdits, allocate, edits_for, find};

/// The host paths searched for GPUs.
#[derive(Clone, Debug)]
pub(crate) struct GpuSearchPaths {
    /// Directory of device nodes.
    pub(crate) devices: PathBuf,
    /// The NVIDIA driver's procfs directory, with one subdirectory per GPU.
    pub(crate) cards: PathBuf,
    /// Directories of CDI specs. Later ones take precedence.
    pub(crate) cdi_dirs: Vec<PathBuf>,
}

impl Default for GpuSearchPaths {
    fn default() -> Self {
        Self {
            devices: "/dev".into(),
            cards: "/proc/driver/nvidia/gpus".into(),
            cdi_dirs: vec!["/etc/cdi".into(), "/var/run/cdi".into()],
        }
    }
}

/// Discovers this host's GPUs.
pub(crate) fn discover(paths: &GpuSearchPaths) -> Vec<Gpu> {
    let cards = list_dir(&paths.cards).into_iter();
    let cards = cards.filter_map(|card| fs::read_to_string(card.join("information")).ok());
    let names = list_dir(&paths.devices).into_iter();
    let names = names.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
    let mut input = GpuDiscoveryInput {
        dir: paths.devices.clone(),
        names: names.collect(),
        information_files: cards.collect(),
        cdi_files: Vec::new(),
    };
    for path in paths.cdi_dirs.iter().flat_map(|dir| list_dir(dir)) {
        let is_ours = path
            .extension()
            .is_some_and(|kind| kind == "json" || kind == "yaml");
        if !is_ours {
            continue;
        }
        let read = fs::read(&path).map_err(|error| error.to_string());
        match read
            .and_then(|bytes| manifests::decode::parse_value(&bytes).map_err(|e| e.to_string()))
        {
            Ok(file) => input.cdi_files.push(file),
            Err(error) => warn!(error, "ignoring CDI spec {}", path.display()),
        }
    }
    find(&input)
}

/// Returns the number of GPUs on this host, or 0 without scanning if `needed` is false.
pub(crate) fn count(needed: bool) -> usize {
    if needed {
        discover(&GpuSearchPaths::default()).len()
    } else {
        0
    }
}

/// Lists a directory in sorted order. A missing directory is treated as empty.
fn list_dir(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    found.sort();
    found
}

/// This host's GPUs and their allocation to runs.
#[derive(Debug)]
pub(crate) struct GpuAllocator {
    data_dir: Arc<AgentDataDir>,
    all: Vec<Gpu>,
    allocations: Mutex<BTreeMap<RunId, BTreeSet<String>>>,
}

impl GpuAllocator {
    /// Discovers the GPUs and recovers the allocations of unfinished runs.
    ///
    /// # Errors
    /// The allocation directory cannot be read or written.
    pub(crate) fn open(data_dir: Arc<AgentDataDir>, paths: &GpuSearchPaths) -> io::Result<Self> {
        let all = discover(paths);
        if !all.is_empty() {
            info!(count = all.len(), "found GPUs on this host");
        }
        let gpus = Self {
            data_dir,
            all,
            allocations: Mutex::default(),
        };
        for path in list_dir(&gpus.dir()) {
            let name = path.file_name().and_then(|name| name.to_str());
            let run = name.and_then(|name| name.parse::<RunId>().ok());
            match run {
                Some(run) if !gpus.data_dir.run(&run).is_finished()? => {
                    // The allocation file was written atomically, so it can only be corrupt if
                    // someone edited it manually.
                    let names = codec::from_slice(&fs::read(&path)?).unwrap_or_default();
                    gpus.allocations().insert(run, names);
                }
                // Remove the allocation file of a finished run, or a leftover temporary file.
                Some(_) | None => fs::remove_file(&path)?,
            }
        }
        Ok(gpus)
    }

    /// Allocates `count` GPUs to a run. Repeated calls return the same GPUs. Allocates nothing on a
    /// host that has no GPUs and only declares the resource (`--resources gpus=2`).
    ///
    /// # Errors
    /// Returns a message if too few GPUs are free.
    pub(crate) fn allocate(&self, run: &RunId, count: usize) -> Result<GpuEdits, String> {
        if count == 0 || self.all.is_empty() {
            return Ok(GpuEdits::default());
        }
        let mut held = self.allocations();
        let own = held.get(run).filter(|own| own.len() == count);
        if let Some(own) = own {
            let own: Vec<&Gpu> = self
                .all
                .iter()
                .filter(|gpu| own.contains(&gpu.name))
                .collect();
            if own.len() == count {
                return Ok(edits_for(&own));
            }
        }
        held.remove(run);
        // Free the GPUs of finished runs first. The servers may learn that a run has finished
        // before this agent releases the run's GPUs.
        held.retain(|other, _| !self.data_dir.run(other).is_finished().unwrap_or(false));
        let taken = held.values().flatten().cloned().collect();
        let chosen = allocate(&self.all, &taken, count)?;
        let names: BTreeSet<String> = chosen.iter().map(|gpu| gpu.name.clone()).collect();
        self.persist(run, &names)
            .map_err(|error| format!("the agent cannot record the GPU allocation: {error}"))?;
        held.insert(run.clone(), names);
        Ok(edits_for(&chosen))
    }

    /// Releases a finished run's GPUs. Idempotent.
    pub(crate) fn release(&self, run: &RunId) {
        self.allocations().remove(run);
        match fs::remove_file(self.dir().join(run.to_string())) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                warn!(%run, %error, "cannot remove the run's GPU allocation record; will retry when the agent restarts");
            }
            Ok(()) | Err(_) => {}
        }
    }

    fn persist(&self, run: &RunId, names: &BTreeSet<String>) -> io::Result<()> {
        fs::create_dir_all(self.dir())?;
        let path = self.dir().join(run.to_string());
        write_atomic(&path, &serde_json::to_vec(names)?)
    }

    fn dir(&self) -> PathBuf {
        self.data_dir.root().join("gpus")
    }

    fn allocations(&self) -> MutexGuard<'_, BTreeMap<RunId, BTreeSet<String>>> {
        self.allocations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use runtime::{ExitCause, RunExit, RunSpec};

    use super::*;

    /// Creates the files of a fake host with two GPUs.
    fn fake_host(root: &Path) -> GpuSearchPaths {
        let places = GpuSearchPaths {
            devices: root.join("dev"),
            cards: root.join("cards"),
            cdi_dirs: vec![root.join("missing"), root.join("cdi")],
        };
        for dir in [
            &places.devices,
            &places.cards.join("0000:01"),
            &places.cdi_dirs[1],
        ] {
            fs::create_dir_all(dir).unwrap();
        }
        for name in ["nvidia0", "nvidia1", "nvidiactl"] {
            fs::write(places.devices.join(name), "").unwrap();
        }
        let card = "GPU UUID: GPU-x\nDevice Minor: 0\n";
        fs::write(places.cards.join("0000:01/information"), card).unwrap();
        let node = places.devices.join("nvidia0").display().to_string();
        let file = format!(
            "cdiVersion: 0.5.0\nkind: nvidia.com/gpu\ndevices:\n- name: \"0\"\n  containerEdits:\n    \
             deviceNodes:\n    - path: {node}\n    env: [A=b]\n"
        );
        fs::write(places.cdi_dirs[1].join("nvidia.yaml"), file).unwrap();
        fs::write(places.cdi_dirs[1].join("broken.json"), "{").unwrap();
        places
    }

    fn run(data_dir: &AgentDataDir, uid: &str) -> RunId {
        let id = RunId::new(uid, 0).unwrap();
        data_dir.run(&id).create(&RunSpec::default()).unwrap();
        id
    }

    #[test]
    fn allocations_survive_an_agent_restart() {
        let root = tempfile::tempdir().unwrap();
        let places = fake_host(root.path());
        let data_dir = Arc::new(AgentDataDir::open(&root.path().join("data")).unwrap());
        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &places).unwrap();
        let [one, two, three] = ["one", "two", "three"].map(|uid| run(&data_dir, uid));
        let first = gpus.allocate(&one, 1).unwrap();
        assert_eq!(first.env["CUDA_VISIBLE_DEVICES"], "GPU-x");
        assert_eq!(first.env["A"], "b");
        assert_eq!(gpus.allocate(&one, 1).unwrap(), first);
        assert!(gpus.allocate(&two, 2).is_err());
        let second = gpus.allocate(&two, 1).unwrap();
        assert_eq!(second.env["NVIDIA_VISIBLE_DEVICES"], "1");

        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &places).unwrap();
        assert_eq!(gpus.allocate(&one, 1).unwrap(), first);
        assert!(gpus.allocate(&three, 1).is_err());
        gpus.release(&two);
        gpus.release(&two);
        assert_eq!(gpus.allocate(&three, 1).unwrap(), second);

        // This run has finished but was never released.
        let end = RunExit::without_start(ExitCause::Forgotten, 1);
        data_dir.run(&one).write_exit(&end).unwrap();
        assert_eq!(gpus.allocate(&two, 1).unwrap(), first);
        data_dir.run(&two).write_exit(&end).unwrap();
        data_dir.run(&three).write_exit(&end).unwrap();
        GpuAllocator::open(Arc::clone(&data_dir), &places).unwrap();
        assert!(list_dir(&data_dir.root().join("gpus")).is_empty());
    }

    #[test]
    fn declared_gpus_without_devices_need_no_allocation() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let nowhere = GpuSearchPaths {
            devices: root.path().join("dev"),
            cards: root.path().join("cards"),
            cdi_dirs: vec![],
        };
        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &nowhere).unwrap();
        assert_eq!(
            gpus.allocate(&run(&data_dir, "u"), 4),
            Ok(GpuEdits::default())
        );
    }
}
