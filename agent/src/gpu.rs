//! GPU discovery, and what a run needs in order to use its GPUs.
//!
//! NVIDIA GPUs are found by their device files. CDI (Container Device Interface) files, if present,
//! add further device files, driver libraries and environment variables. GPUs of other vendors are
//! found only through CDI files.

pub(crate) mod cdi;
pub(crate) mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use stoa_runtime::rootfs::{DeviceFile, DeviceHook, RootfsMount};

use self::cdi::CdiSpec;

/// The vendor whose GPUs have well-known device file names.
const NVIDIA: &str = "nvidia.com";

/// Device files that every NVIDIA GPU needs, if they exist on the host.
const SHARED_DEVICES: [&str; 3] = ["nvidiactl", "nvidia-uvm", "nvidia-uvm-tools"];

/// The inputs to GPU discovery, read from the host.
#[derive(Clone, Debug, Default)]
pub(crate) struct GpuDiscoveryInput {
    /// The directory of device files.
    pub(crate) dir: PathBuf,
    /// The file names in that directory.
    pub(crate) names: BTreeSet<String>,
    /// The NVIDIA driver's `information` file for each GPU, in the order of their PCI addresses.
    pub(crate) information_files: Vec<String>,
    /// The CDI files. If two describe the same device, the later one wins.
    pub(crate) cdi_files: Vec<CdiSpec>,
}

/// A GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gpu {
    /// A name that is unique on this host. NVIDIA's cards can swap theirs when the driver is loaded.
    pub(crate) name: String,
    /// Empty if the driver reports none.
    pub(crate) model: String,
    /// The GPU's ID for NVIDIA's tools: its UUID if known, otherwise its device number.
    nvidia_id: Option<NvidiaId>,
    /// Its position among the host's NVIDIA cards by PCI address, if the driver reports it.
    pci_position: Option<usize>,
    /// The device files that it needs in any case.
    devices: Vec<PathBuf>,
    /// What its CDI spec adds.
    of_spec: Option<DeviceEdits>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum NvidiaId {
    Uuid(String),
    Number(u32),
}

/// What only `nvidia-smi` knows of a card.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CardDetails {
    pub(crate) memory_mebibytes: Option<u32>,
    pub(crate) is_mig: bool,
}

/// What a container needs in order to use its devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceEdits {
    /// Device files.
    pub(crate) devices: Vec<PathBuf>,
    /// Devices that have another path or other permissions in the container.
    pub(crate) files: Vec<DeviceFile>,
    /// Environment variables.
    pub(crate) env: BTreeMap<String, String>,
    /// Mounts of the driver's files, for processes that run in an image.
    pub(crate) mounts: Vec<RootfsMount>,
    /// Programs that complete those mounts.
    pub(crate) hooks: Vec<DeviceHook>,
    /// Supplementary groups.
    pub(crate) groups: Vec<u32>,
    /// The position by PCI address of each NVIDIA card that the agent itself has allocated.
    pub(crate) nvidia_cards: Vec<Option<usize>>,
    /// The parts of a CDI spec that cannot be applied.
    pub(crate) unsupported: Vec<String>,
}

/// Returns the host's GPUs, sorted by name.
pub(crate) fn find(input: &GpuDiscoveryInput) -> Vec<Gpu> {
    let reported = reported_cards(input);
    let shared = SHARED_DEVICES
        .iter()
        .filter(|name| input.names.contains(**name));
    let shared: Vec<PathBuf> = shared.map(|name| input.dir.join(name)).collect();
    let numbers = input
        .names
        .iter()
        .filter_map(|name| name.strip_prefix("nvidia")?.parse::<u32>().ok());
    let mut found: BTreeMap<PathBuf, Gpu> = numbers
        .map(|number| {
            let device_file = input.dir.join(format!("nvidia{number}"));
            let CardInformation {
                uuid,
                model,
                pci_position,
            } = reported.get(&number).cloned().unwrap_or_default();
            let gpu = Gpu {
                name: format!("{NVIDIA}-{number}"),
                model,
                pci_position,
                nvidia_id: Some(uuid.map_or(NvidiaId::Number(number), NvidiaId::Uuid)),
                devices: [&[device_file.clone()][..], &shared].concat(),
                of_spec: None,
            };
            (device_file, gpu)
        })
        .collect();
    for file in &input.cdi_files {
        if let Some(vendor) = file.kind.strip_suffix("/gpu") {
            apply_cdi_file(file, vendor, &mut found);
        }
    }
    let mut found: Vec<Gpu> = found.into_values().collect();
    found.sort_by(|one, other| one.name.cmp(&other.name));
    found
}

/// Returns the device files that the cards of NVIDIA's driver need, and that the host lacks. The
/// driver creates none: the first program that uses a card does, which needs root.
pub(crate) fn missing_device_files(input: &GpuDiscoveryInput) -> Vec<PathBuf> {
    let reported = reported_cards(input);
    if reported.is_empty() {
        return Vec::new();
    }
    let own = reported.keys().map(|number| format!("nvidia{number}"));
    own.chain(["nvidiactl", "nvidia-uvm"].map(str::to_owned))
        .filter(|name| !input.names.contains(name))
        .map(|name| input.dir.join(name))
        .collect()
}

/// Returns the cards of NVIDIA's driver by their numbers.
fn reported_cards(input: &GpuDiscoveryInput) -> BTreeMap<u32, CardInformation> {
    let files = input.information_files.iter().enumerate();
    files
        .filter_map(|(pci_position, text)| parse_information(text, pci_position))
        .collect()
}

/// Applies a CDI file's entries for individual GPUs.
fn apply_cdi_file(file: &CdiSpec, vendor: &str, found: &mut BTreeMap<PathBuf, Gpu>) {
    // The first entry for a device file is the whole GPU, and later ones may be its partitions.
    for device in file.devices.iter().rev() {
        // Match by device file, because the numbers in NVIDIA's CDI files may differ from the
        // device minor numbers. Skip the entry that covers all devices.
        let mut device_file = found
            .keys()
            .filter(|device_file| device.has_node(device_file));
        let first = device_file.next().cloned();
        let second = device_file.next();
        if second.is_some() {
            continue;
        }
        let number = device.name.parse::<u32>().ok();
        let gpu = match (first, number) {
            (Some(device_file), _) => found.get_mut(&device_file),
            (None, Some(number)) if vendor != NVIDIA => {
                let name = format!("{vendor}-{number}");
                let gpu = found.entry(PathBuf::from(&name)).or_default();
                gpu.name = name;
                Some(gpu)
            }
            // The CDI file is out of date, or this device entry describes a GPU partition.
            (None, _) => None,
        };
        if let Some(gpu) = gpu {
            gpu.of_spec = Some(file.edits_for(device));
        }
    }
}

#[derive(Clone, Debug, Default)]
struct CardInformation {
    uuid: Option<String>,
    model: String,
    pci_position: Option<usize>,
}

/// Parses `/proc/driver/nvidia/gpus/*/information`. Also returns the GPU's number.
fn parse_information(text: &str, pci_position: usize) -> Option<(u32, CardInformation)> {
    let value = |name: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once(':'));
        let found = lines.find(|(field, _)| field.trim() == name);
        found.map(|(_, value)| value.trim())
    };
    let uuid = value("GPU UUID").filter(|uuid| uuid.starts_with("GPU-") && !uuid.contains('?'));
    let information = CardInformation {
        uuid: uuid.map(str::to_owned),
        model: value("Model").unwrap_or_default().to_owned(),
        pci_position: Some(pci_position),
    };
    Some((value("Device Minor")?.parse().ok()?, information))
}

/// Returns everything that a run needs for these GPUs.
pub(crate) fn edits_for(gpus: &[&Gpu]) -> DeviceEdits {
    let mut edits = DeviceEdits::default();
    for gpu in gpus {
        add_missing(&mut edits.devices, &gpu.devices);
        if let Some(of_spec) = &gpu.of_spec {
            edits.merge(of_spec);
        }
    }
    let ids = gpus.iter().filter_map(|gpu| gpu.nvidia_id.as_ref());
    let ids = Vec::from_iter(ids.map(ToString::to_string));
    if !ids.is_empty() {
        let name = "NVIDIA_VISIBLE_DEVICES".to_owned();
        edits.env.insert(name, ids.join(","));
    }
    edits
}

/// Returns [`DeviceEdits::nvidia_cards`] for these GPUs.
pub(crate) fn nvidia_cards(gpus: &[&Gpu]) -> Vec<Option<usize>> {
    let of_nvidia = gpus.iter().filter(|gpu| gpu.nvidia_id.is_some());
    of_nvidia.map(|gpu| gpu.pci_position).collect()
}

impl std::fmt::Display for NvidiaId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Uuid(uuid) => f.write_str(uuid),
            Self::Number(number) => write!(f, "{number}"),
        }
    }
}

impl Gpu {
    /// Whether NVIDIA's tools know it by this UUID or number.
    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.nvidia_id
            .as_ref()
            .is_some_and(|own| own.to_string() == id)
            || self.name == format!("{NVIDIA}-{id}")
    }

    pub(crate) fn uuid(&self) -> Option<&str> {
        match &self.nvidia_id {
            Some(NvidiaId::Uuid(uuid)) => Some(uuid),
            Some(NvidiaId::Number(_)) | None => None,
        }
    }

    /// Returns its UUID, or else its name.
    pub(crate) fn id(&self) -> &str {
        self.uuid().unwrap_or(&self.name)
    }

    /// Returns its memory, from `details` or else from a word such as `80GB` in its model.
    pub(crate) fn memory_bytes(&self, details: CardDetails) -> Option<i64> {
        // The driver keeps a few hundred MiB, and users ask for the size on the box. So round up.
        let measured = details.memory_mebibytes.map(|size| size.div_ceil(1024));
        let mut words = self.model.split([' ', '-']);
        let named = words.find_map(|word| word.strip_suffix("GB")?.parse::<u32>().ok());
        let gibibytes = measured.or(named)?;
        Some(i64::from(gibibytes) << 30)
    }

    pub(crate) const fn has_spec(&self) -> bool {
        self.of_spec.is_some()
    }
}

impl DeviceEdits {
    pub(crate) fn merge(&mut self, other: &Self) {
        add_missing(&mut self.files, &other.files);
        add_missing(&mut self.devices, &other.devices);
        add_missing(&mut self.mounts, &other.mounts);
        add_missing(&mut self.hooks, &other.hooks);
        add_missing(&mut self.groups, &other.groups);
        add_missing(&mut self.unsupported, &other.unsupported);
        self.nvidia_cards.extend(&other.nvidia_cards);
        self.env.extend(other.env.clone());
    }
}

fn add_missing<T: Clone + PartialEq>(all: &mut Vec<T>, more: &[T]) {
    for one in more {
        if !all.contains(one) {
            all.push(one.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::{from_value, json};

    use super::*;

    fn input(names: &[&str]) -> GpuDiscoveryInput {
        GpuDiscoveryInput {
            dir: "/dev".into(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            ..GpuDiscoveryInput::default()
        }
    }

    fn information_file(number: u32) -> String {
        format!(
            "Model: \t\t NVIDIA H200\nIRQ:   \t\t 18\nGPU UUID: \t GPU-{number}aa\nDevice Minor: \t {number}\n"
        )
    }

    fn names(gpus: &[Gpu]) -> Vec<&str> {
        gpus.iter().map(|gpu| gpu.name.as_str()).collect()
    }

    #[test]
    fn device_files_are_enough() {
        let all = [
            "nvidia1",
            "nvidia0",
            "nvidiactl",
            "nvidia-uvm",
            "nvidia-caps",
            "null",
        ];
        let found = find(&input(&all));
        assert_eq!(names(&found), ["nvidia.com-0", "nvidia.com-1"]);
        let given = edits_for(&[&found[1]]);
        let devices = ["/dev/nvidia1", "/dev/nvidiactl", "/dev/nvidia-uvm"].map(PathBuf::from);
        assert_eq!(given.devices, devices);
        let env = [("NVIDIA_VISIBLE_DEVICES".to_owned(), "1".to_owned())];
        assert_eq!(given.env, BTreeMap::from(env));
        assert!(find(&input(&["null", "nvidiactl"])).is_empty());
    }

    #[test]
    fn gpus_are_identified_by_uuid_if_known() {
        let mut signs = input(&["nvidia0", "nvidia1"]);
        signs.information_files = vec![
            information_file(1),
            information_file(0),
            "GPU UUID: GPU-????\n".to_owned(),
        ];
        let found = find(&signs);
        let given = edits_for(&found.iter().collect::<Vec<_>>());
        assert_eq!(given.env["NVIDIA_VISIBLE_DEVICES"], "GPU-0aa,GPU-1aa");
        assert_eq!(nvidia_cards(&[&found[0], &found[1]]), [Some(1), Some(0)]);
    }

    #[test]
    fn cards_of_the_driver_need_their_device_files() {
        let mut signs = input(&["nvidia0", "nvidiactl"]);
        assert!(missing_device_files(&signs).is_empty());
        signs.information_files = vec![information_file(0), information_file(1)];
        let missing = ["/dev/nvidia1", "/dev/nvidia-uvm"].map(PathBuf::from);
        assert_eq!(missing_device_files(&signs), missing);
    }

    #[test]
    fn a_card_has_the_memory_with_which_it_is_sold() {
        for (mebibytes, gibibytes) in [(81_559, 80), (24_564, 24), (40_960, 40)] {
            let details = CardDetails {
                memory_mebibytes: Some(mebibytes),
                is_mig: false,
            };
            assert_eq!(Gpu::default().memory_bytes(details), Some(gibibytes << 30));
        }
    }

    #[test]
    fn cdi_files_add_devices_mounts_and_variables() {
        let mut signs = input(&["nvidia0", "nvidia1"]);
        let node = |path: &str| json!({"deviceNodes": [{"path": path}]});
        let library = "/usr/lib/libcuda.so.550.54.15";
        let spec = json!({
            "cdiVersion": "0.5.0", "kind": "nvidia.com/gpu",
            "devices": [
                {"name": "0", "containerEdits": node("/dev/nvidia1")},
                {"name": "7", "containerEdits": node("/dev/nvidia7")},
                {"name": "all", "containerEdits": {"deviceNodes": [{"path": "/dev/nvidia0"}, {"path": "/dev/nvidia1"}]}},
            ],
            "containerEdits": {
                "env": ["NVIDIA_VISIBLE_DEVICES=void", "A=b"],
                "deviceNodes": [{"path": "/dev/nvidia-modeset"}],
                "mounts": [{"hostPath": library, "containerPath": library, "options": ["ro"]}],
                "hooks": [{"hookName": "createContainer", "path": "/usr/bin/nvidia-ctk"}],
            },
        });
        let stale = spec.to_string().replace("550", "535");
        signs.cdi_files = vec![
            serde_json::from_str(&stale).unwrap(),
            from_value(spec).unwrap(),
        ];
        let found = find(&signs);
        assert_eq!(names(&found), ["nvidia.com-0", "nvidia.com-1"]);
        assert!(edits_for(&[&found[0]]).mounts.is_empty());
        let given = edits_for(&[&found[1]]);
        let devices = ["/dev/nvidia1", "/dev/nvidia-modeset"].map(PathBuf::from);
        assert_eq!(given.devices, devices);
        assert_eq!(given.env["NVIDIA_VISIBLE_DEVICES"], "1");
        assert_eq!(given.env["A"], "b");
        let at: Vec<&Path> = given
            .mounts
            .iter()
            .map(|mount| mount.at.as_path())
            .collect();
        assert_eq!(at, [Path::new(library)]);
        assert_eq!(given.hooks[0].path, Path::new("/usr/bin/nvidia-ctk"));
    }

    #[test]
    fn other_vendors_are_found_through_cdi_files() {
        let device = json!({
            "name": "0",
            "containerEdits": {"deviceNodes": [{"path": "/dev/dri/card0"}, {"path": "/dev/kfd"}]},
        });
        let file = json!({"kind": "amd.com/gpu", "devices": [device, {"name": "all"}]});
        let found = find(&GpuDiscoveryInput {
            cdi_files: from_value(json!([{"kind": "x.y/nic", "devices": []}, file, file])).unwrap(),
            ..input(&[])
        });
        assert_eq!(names(&found), ["amd.com-0"]);
        let given = edits_for(&[&found[0]]);
        assert_eq!((given.devices.len(), given.env.len()), (2, 0));
    }
}
