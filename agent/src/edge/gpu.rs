//! GPU discovery and allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use stoa_manifests::kinds::agent::{GPU_DRIVER_UNAVAILABLE, GPU_FAILING};
use stoa_manifests::kinds::gpu::{GpuCard, GpuDemand, GpuHealth};
use stoa_manifests::{codec, decode};
use stoa_network::edge::problem::ProblemCondition;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::journal::JournalReader;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::write_atomic;
use stoa_runtime::rootfs::MountSource;
use stoa_runtime::{RunExit, RunId};
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;
use tracing::warn;

use super::device_records::DeviceRecords;
use super::nvidia_smi;
use crate::gpu::cdi::{CdiSpec, cdi_edits};
use crate::gpu::health::GpuHistory;
use crate::gpu::{
    CardDetails, DeviceEdits, Gpu, GpuDiscoveryInput, edits_for, find, missing_device_files,
    nvidia_cards,
};

/// The file in the data directory that has the failures of each card, and the disabled ones.
const HISTORY_FILE: &str = "gpu-health.json";

/// How long an answer of `nvidia-smi` holds. An administrator can change a card's MIG mode at any time.
const DETAILS_LIFETIME: Duration = Duration::from_mins(1);

/// The time after which a failed `nvidia-smi` is asked again.
const DETAILS_RETRY: Duration = Duration::from_secs(5);

const NO_SPEC: &str = "no valid CDI spec describes a GPU, so containers do not get its driver; run `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`";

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
    find(&read_host(paths))
}

fn read_host(paths: &GpuSearchPaths) -> GpuDiscoveryInput {
    let cards = list_dir(&paths.cards).into_iter();
    let cards = cards.filter_map(|card| fs::read_to_string(card.join("information")).ok());
    let names = list_dir(&paths.devices).into_iter();
    let names = names.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
    GpuDiscoveryInput {
        dir: paths.devices.clone(),
        names: names.collect(),
        information_files: cards.collect(),
        cdi_files: read_cdi_files(paths),
    }
}

/// Reads the host's valid CDI specs.
pub(super) fn read_cdi_files(paths: &GpuSearchPaths) -> Vec<CdiSpec> {
    parse_cdi_files(paths).flatten().collect()
}

fn parse_cdi_files(paths: &GpuSearchPaths) -> impl Iterator<Item = Result<CdiSpec, String>> {
    let parse = |path: &Path| -> Result<CdiSpec, String> {
        let bytes = fs::read(path).map_err(|error| error.to_string())?;
        let value = decode::parse_value(&bytes).map_err(|error| error.to_string())?;
        codec::from_value(&value).map_err(|error| error.to_string())
    };
    let files = paths.cdi_dirs.iter().flat_map(|dir| list_dir(dir));
    files
        .filter(|path| {
            path.extension()
                .is_some_and(|it| it == "json" || it == "yaml")
        })
        .map(move |path| {
            parse(&path)
                .map_err(|error| format!("the CDI spec {} is invalid: {error}", path.display()))
        })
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

/// Returns what the GPUs in a value of `NVIDIA_VISIBLE_DEVICES` need.
pub(super) fn edits_for_ids(paths: &GpuSearchPaths, ids: &str) -> DeviceEdits {
    let specs = read_cdi_files(paths);
    let all = discover(paths);
    let mut edits = DeviceEdits::default();
    for id in ids.split(',') {
        let by_file = || edits_for(&Vec::from_iter(all.iter().filter(|gpu| gpu.has_id(id))));
        edits.merge(&cdi_edits(&specs, &format!("nvidia.com/gpu={id}")).unwrap_or_else(by_file));
    }
    edits
}

/// Returns why a container with an image cannot get these edits.
pub(super) fn edits_problem(edits: &DeviceEdits) -> Option<String> {
    if let Some(part) = edits.unsupported.first() {
        return Some(format!(
            "the CDI spec has {part}, which the agent does not support"
        ));
    }
    let mounted = edits.mounts.iter().filter_map(|mount| {
        let MountSource::Bind(bind) = &mount.source else {
            return None;
        };
        (!bind.optional).then_some(&bind.path)
    });
    let missing = mounted
        .chain(edits.hooks.iter().map(|it| &it.path))
        .chain(&edits.devices)
        .find(|it| !it.exists())?;
    Some(format!(
        "the driver's file {} is missing; after an update, generate its CDI spec again",
        missing.display()
    ))
}

/// The GPUs of one container.
#[derive(Debug)]
pub(crate) struct GpuRequest {
    /// What its run needs.
    pub(crate) demand: GpuDemand,
    /// Its positions among those.
    pub(crate) share: Range<usize>,
    pub(crate) has_image: bool,
    /// Whether its runtime handler promises the driver.
    pub(crate) needs_driver: bool,
}

/// Allocates this host's GPUs to runs. Devices and specs are read at each use, because a driver may be
/// loaded or updated at any time.
#[derive(Debug)]
pub(crate) struct GpuAllocator {
    data_dir: Arc<AgentDataDir>,
    paths: GpuSearchPaths,
    /// Whether the agent offers those that it finds, and not a number of the operator's.
    is_detecting: bool,
    /// Exists once the host has had a spec. After a boot, the spec may be written later than Pods start.
    spec_marker: PathBuf,
    records: DeviceRecords,
    state: Mutex<GpuState>,
    first_query: OnceCell<()>,
    /// Signals that [`Self::cards`] has changed.
    pub(super) has_changed: Notify,
    pub(crate) condition: ProblemCondition,
    pub(crate) failing: ProblemCondition,
}

#[derive(Debug, Default)]
struct GpuState {
    /// As of the last discovery.
    found: Vec<Gpu>,
    /// The last answer of `nvidia-smi` for each UUID.
    details: BTreeMap<String, CardDetails>,
    /// Until when the tool is not asked again.
    next_query: Option<Instant>,
    history: GpuHistory,
}

impl GpuState {
    fn set_found(&mut self, found: Vec<Gpu>) {
        if found != self.found {
            self.next_query = None;
        }
        for gpu in &found {
            if let Some(uuid) = gpu.uuid() {
                self.history.identify(&gpu.name, uuid);
            }
        }
        self.found = found;
    }

    /// Replaces the names of cards with their UUIDs.
    fn ids<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
        let id = |name: &String| {
            let gpu = self.found.iter().find(|gpu| gpu.name == *name);
            gpu.map_or(name.as_str(), Gpu::id).to_owned()
        };
        names.into_iter().map(id).collect()
    }
}

impl GpuAllocator {
    /// Recovers the allocations of unfinished runs.
    ///
    /// # Errors
    /// The allocation directory cannot be read or written.
    pub(crate) fn open(
        data_dir: Arc<AgentDataDir>,
        paths: &GpuSearchPaths,
        is_detecting: bool,
    ) -> io::Result<Self> {
        let dir = data_dir.root().join("gpus");
        let history = fs::read(data_dir.root().join(HISTORY_FILE)).unwrap_or_default();
        let mut state = GpuState {
            history: codec::from_slice(&history).unwrap_or_default(),
            ..GpuState::default()
        };
        state.set_found(discover(paths));
        Ok(Self {
            paths: paths.clone(),
            is_detecting,
            spec_marker: data_dir.root().join("has-cdi-spec"),
            records: DeviceRecords::open(Arc::clone(&data_dir), dir)?,
            data_dir,
            state: Mutex::new(state),
            first_query: OnceCell::new(),
            has_changed: Notify::new(),
            condition: ProblemCondition::new(GPU_DRIVER_UNAVAILABLE),
            failing: ProblemCondition::new(GPU_FAILING),
        })
    }

    /// Updates the condition, and returns the number of GPUs to offer if that is detected. Blocks.
    pub(crate) fn reconcile(&self) -> Option<usize> {
        let host = read_host(&self.paths);
        let all = find(&host);
        if all.iter().any(Gpu::has_spec) && !self.spec_marker.exists() {
            let _repeated_next_time = fs::write(&self.spec_marker, "");
        }
        let missing = missing_device_files(&host);
        self.condition.set(if let Some(file) = missing.first() {
            let message = format!(
                "NVIDIA's driver is loaded, but {} is missing, so no job can use its cards; run `nvidia-smi && nvidia-modprobe -u -c 0` as root, now and at each boot",
                file.display()
            );
            Some(("DeviceFilesMissing", message))
        } else if all.iter().all(Gpu::has_spec) {
            edits_problem(&edits_for(&Vec::from_iter(&all))).map(|it| ("SpecUnusable", it))
        } else {
            let invalid = parse_cdi_files(&self.paths).find_map(Result::err);
            Some(invalid.map_or_else(|| ("NoSpec", NO_SPEC.to_owned()), |it| ("SpecInvalid", it)))
        });
        let count = all.len();
        self.state().set_found(all);
        self.is_detecting.then_some(count)
    }

    /// Asks `nvidia-smi` for the cards' details, if that is due. After a failure, the earlier ones stay.
    pub(super) async fn query_details(&self) {
        let has_cards = self.state().found.iter().any(|gpu| gpu.uuid().is_some());
        let next_query = self.state().next_query;
        if !has_cards || next_query.is_some_and(|due| Instant::now() < due) {
            return;
        }
        let details = nvidia_smi::query().await;
        let pause = if details.is_empty() {
            DETAILS_RETRY
        } else {
            DETAILS_LIFETIME
        };
        let mut state = self.state();
        state.details.extend(details);
        state.next_query = Some(Instant::now() + pause);
    }

    /// Waits until `nvidia-smi` has been asked once. Before that, a card in MIG mode looks whole.
    pub(crate) async fn ensure_queried(&self) {
        self.first_query.get_or_init(|| self.query_details()).await;
    }

    /// Returns the device files of all GPUs.
    pub(crate) fn device_files(&self) -> Vec<PathBuf> {
        let edits = edits_for(&Vec::from_iter(&self.state().found));
        let renamed = edits.files.into_iter().map(|file| file.path);
        edits.devices.into_iter().chain(renamed).collect()
    }

    /// Returns the cards as the Agent's status lists them.
    pub(super) fn cards(&self) -> Vec<GpuCard> {
        let state = self.state();
        self.describe(&state, &state.found)
    }

    fn describe(&self, state: &GpuState, gpus: &[Gpu]) -> Vec<GpuCard> {
        let cards = gpus.iter().map(|gpu| {
            let alike = gpus.iter().filter(|other| other.model == gpu.model);
            let alike = Vec::from_iter(alike.map(Gpu::id));
            let (health, failed_runs) = state.history.of(gpu.id(), &alike, gpus.len() == 1);
            let details = state.details.get(gpu.id()).copied().unwrap_or_default();
            GpuCard {
                name: gpu.name.clone(),
                model: gpu.model.clone(),
                uuid: gpu.uuid().map(str::to_owned),
                memory_bytes: gpu.memory_bytes(details),
                mig: details.is_mig,
                // A job that got a card in MIG mode could use one of its instances at most.
                health: if details.is_mig {
                    GpuHealth::Disabled
                } else {
                    health
                },
                failed_runs,
                task_uid: self
                    .records
                    .holder(&gpu.name)
                    .map(|run| run.uid().to_owned()),
            }
        });
        cards.collect()
    }

    /// Keeps new runs from these cards.
    pub(super) fn set_disabled(&self, names: &[String]) {
        let ids = self.state().ids(names);
        self.change_history(|history| history.set_disabled(ids));
    }

    /// Allocates a run's GPUs, and returns what one container needs. Repeated calls use the same GPUs.
    /// Allocates nothing on a host that has none and only declares the resource (`--resources gpus=2`).
    ///
    /// # Errors
    /// Too few GPUs are free, or the container must wait for their driver.
    pub(crate) fn allocate(
        &self,
        run: &RunId,
        request: &GpuRequest,
    ) -> Result<DeviceEdits, String> {
        let all = (!request.share.is_empty()).then(|| discover(&self.paths));
        let Some(all) = all.filter(|all| self.is_detecting || !all.is_empty()) else {
            return Ok(DeviceEdits::default());
        };
        let cards = self.describe(&self.state(), &all);
        // A run keeps a card that has been disabled since. A retry's preferred cards come first.
        let held = self.records.held_by(run);
        let kept = cards.iter().filter(|card| held.contains(&card.name));
        let others = request
            .demand
            .matching(&cards)
            .into_iter()
            .filter(|card| !held.contains(&card.name));
        let names = Vec::from_iter(kept.chain(others).map(|card| card.name.clone()));
        let own = self.records.assign(run, request.demand.count, &names);
        let own = own.map_err(|problem| format!("GPUs{}: {problem}", request.demand.selector))?;
        self.has_changed.notify_one();

        let own = all.iter().filter(|gpu| own.contains(&gpu.name));
        let own = Vec::from_iter(own.skip(request.share.start).take(request.share.len()));
        let lacks_driver = request.has_image && !own.iter().all(|gpu| gpu.has_spec());
        if lacks_driver && request.needs_driver {
            Err(NO_SPEC.to_owned())
        } else if lacks_driver && self.spec_marker.exists() {
            Err(format!(
                "{NO_SPEC}, or remove {} to do without one",
                self.spec_marker.display()
            ))
        } else {
            Ok(DeviceEdits {
                nvidia_cards: nvidia_cards(&own),
                ..edits_for(&own)
            })
        }
    }

    /// Releases a finished run's GPUs, and records how it has ended. Idempotent.
    pub(crate) fn release(&self, run: &RunId) {
        let own = self.records.recorded(run);
        if own.is_empty() {
            return;
        }
        let own = self.state().ids(&own);
        for end in command_exits(&self.data_dir.run(run)).unwrap_or_default() {
            self.change_history(|history| history.record(&own, &end));
        }
        self.records.release(run);
        self.has_changed.notify_one();
    }

    fn change_history(&self, change: impl FnOnce(&mut GpuHistory)) {
        let mut state = self.state();
        let before = state.history.clone();
        change(&mut state.history);
        if state.history != before {
            let write = || {
                write_atomic(
                    &self.data_dir.root().join(HISTORY_FILE),
                    &serde_json::to_vec(&state.history)?,
                )
            };
            if let Err(error) = write() {
                warn!(%error, "cannot record the health of the GPUs; a restart of the agent forgets it");
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, GpuState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns how the commands of a finished run have ended. A pilot succeeds even if its index has failed.
fn command_exits(dir: &RunDir) -> io::Result<Vec<RunExit>> {
    if !dir.spec()?.is_some_and(|spec| spec.is_pilot()) {
        return Ok(Vec::from_iter(dir.exit()?));
    }
    // The supervisor has marked all ends as trusted before its own exit.
    let ended = JournalReader::read_after_reboot(dir)?.ended;
    Ok(ended.into_iter().map(|index| index.exit).collect())
}

#[cfg(test)]
mod tests {
    use stoa_runtime::{ExitCause, RunSpec};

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
        for name in ["nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm"] {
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

    fn whole(count: usize) -> GpuRequest {
        GpuRequest {
            demand: GpuDemand {
                count,
                ..GpuDemand::default()
            },
            share: 0..count,
            has_image: true,
            needs_driver: false,
        }
    }

    #[test]
    fn a_container_gets_its_own_gpus_and_waits_for_a_spec_that_the_host_has_had() {
        let root = tempfile::tempdir().unwrap();
        let places = fake_host(root.path());
        let data_dir = Arc::new(AgentDataDir::open(&root.path().join("data")).unwrap());
        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &places, true).unwrap();
        let pod = run(&data_dir, "pod");
        let allocate = |share| gpus.allocate(&pod, &GpuRequest { share, ..whole(2) });
        assert_eq!(allocate(1..2).unwrap().env["NVIDIA_VISIBLE_DEVICES"], "1");
        assert_eq!(allocate(2..2), Ok(DeviceEdits::default()));
        assert_eq!(gpus.reconcile(), Some(2));
        assert!(gpus.condition.message().unwrap().contains("broken.json"));
        assert!(allocate(1..2).unwrap_err().starts_with(NO_SPEC));
        assert_eq!(allocate(0..1).unwrap().env["A"], "b");
        assert_eq!(edits_for_ids(&places, "GPU-x").env["A"], "b");
        fs::remove_file(places.devices.join("nvidia1")).unwrap();
        assert_eq!(
            (gpus.reconcile(), gpus.condition.message()),
            (Some(1), None)
        );
    }

    #[test]
    fn allocations_survive_an_agent_restart() {
        let root = tempfile::tempdir().unwrap();
        let places = fake_host(root.path());
        let data_dir = Arc::new(AgentDataDir::open(&root.path().join("data")).unwrap());
        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &places, true).unwrap();
        let [one, two, three] = ["one", "two", "three"].map(|uid| run(&data_dir, uid));
        let first = gpus.allocate(&one, &whole(1)).unwrap();
        assert_eq!(first.env["NVIDIA_VISIBLE_DEVICES"], "GPU-x");
        assert_eq!(first.env["A"], "b");
        assert_eq!(gpus.allocate(&one, &whole(1)).unwrap(), first);
        assert!(gpus.allocate(&two, &whole(2)).is_err());
        let second = gpus.allocate(&two, &whole(1)).unwrap();
        assert_eq!(second.env["NVIDIA_VISIBLE_DEVICES"], "1");

        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &places, true).unwrap();
        assert_eq!(gpus.allocate(&one, &whole(1)).unwrap(), first);
        assert!(gpus.allocate(&three, &whole(1)).is_err());
        gpus.release(&two);
        gpus.release(&two);
        assert_eq!(gpus.allocate(&three, &whole(1)).unwrap(), second);

        // This run has finished but was never released.
        let end = RunExit::without_start(ExitCause::Forgotten, 1);
        data_dir.run(&one).write_exit(&end).unwrap();
        assert_eq!(gpus.allocate(&two, &whole(1)).unwrap(), first);
        data_dir.run(&two).write_exit(&end).unwrap();
        data_dir.run(&three).write_exit(&end).unwrap();
        GpuAllocator::open(Arc::clone(&data_dir), &places, true).unwrap();
        assert!(list_dir(&data_dir.root().join("gpus")).is_empty());
    }

    #[test]
    fn a_disabled_card_stays_disabled_under_another_number() {
        let root = tempfile::tempdir().unwrap();
        let places = fake_host(root.path());
        let data_dir = Arc::new(AgentDataDir::open(&root.path().join("data")).unwrap());
        let open = || GpuAllocator::open(Arc::clone(&data_dir), &places, true).unwrap();
        open().set_disabled(&["GPU-x".to_owned()]);

        let card = "GPU UUID: GPU-x\nDevice Minor: 1\n";
        fs::write(places.cards.join("0000:01/information"), card).unwrap();
        let health = Vec::from_iter(open().cards().iter().map(|card| card.health));
        assert_eq!(health, [GpuHealth::Healthy, GpuHealth::Disabled]);
    }

    #[test]
    fn a_card_in_mig_mode_goes_to_no_run() {
        let root = tempfile::tempdir().unwrap();
        let places = fake_host(root.path());
        let data_dir = Arc::new(AgentDataDir::open(&root.path().join("data")).unwrap());
        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &places, true).unwrap();
        let details = CardDetails {
            memory_mebibytes: None,
            is_mig: true,
        };
        gpus.state().details.insert("GPU-x".to_owned(), details);

        let given = gpus.allocate(&run(&data_dir, "one"), &whole(1)).unwrap();
        assert_eq!(given.env["NVIDIA_VISIBLE_DEVICES"], "1");
        assert!(gpus.allocate(&run(&data_dir, "two"), &whole(1)).is_err());
        assert!(!gpus.cards()[0].is_allocatable());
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
        let gpus = GpuAllocator::open(Arc::clone(&data_dir), &nowhere, false).unwrap();
        assert_eq!(
            gpus.allocate(&run(&data_dir, "u"), &whole(4)),
            Ok(DeviceEdits::default())
        );
    }
}
