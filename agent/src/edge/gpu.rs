//! GPU discovery and allocation.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use runtime::RunId;
use runtime::edge::files::data_dir::AgentDataDir;
use serde_json::Value;
use tracing::{info, warn};

use super::device_records::DeviceRecords;
use crate::gpu::{DeviceEdits, Gpu, GpuDiscoveryInput, edits_for, find};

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
    find(&GpuDiscoveryInput {
        dir: paths.devices.clone(),
        names: names.collect(),
        information_files: cards.collect(),
        cdi_files: read_cdi_files(paths),
    })
}

/// Reads the host's CDI specs.
pub(super) fn read_cdi_files(paths: &GpuSearchPaths) -> Vec<Value> {
    let mut files = Vec::new();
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
            Ok(file) => files.push(file),
            Err(error) => warn!(error, "ignoring CDI spec {}", path.display()),
        }
    }
    files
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
pub(super) fn list_dir(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    found.sort();
    found
}

/// This host's GPUs and their allocation to runs.
#[derive(Debug)]
pub(crate) struct GpuAllocator {
    all: Vec<Gpu>,
    records: DeviceRecords,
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
        let dir = data_dir.root().join("gpus");
        let records = DeviceRecords::open(data_dir, dir)?;
        Ok(Self { all, records })
    }

    /// Allocates `count` GPUs to a run. Repeated calls return the same GPUs. Allocates nothing on a
    /// host that has no GPUs and only declares the resource (`--resources gpus=2`).
    ///
    /// # Errors
    /// Returns a message if too few GPUs are free.
    pub(crate) fn allocate(&self, run: &RunId, count: usize) -> Result<DeviceEdits, String> {
        if count == 0 || self.all.is_empty() {
            return Ok(DeviceEdits::default());
        }
        let names = Vec::from_iter(self.all.iter().map(|gpu| gpu.name.clone()));
        let own = self.records.assign(run, count, &names);
        let own = own.map_err(|problem| format!("GPUs: {problem}"))?;
        let own = self.all.iter().filter(|gpu| own.contains(&gpu.name));
        Ok(edits_for(&Vec::from_iter(own)))
    }

    /// Releases a finished run's GPUs. Idempotent.
    pub(crate) fn release(&self, run: &RunId) {
        self.records.release(run);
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
            Ok(DeviceEdits::default())
        );
    }
}
