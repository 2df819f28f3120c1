//! GPU discovery, and what a run needs in order to use its GPUs.
//!
//! NVIDIA GPUs are found by their device files. CDI (Container Device Interface) files, if present,
//! add further device files, driver libraries and environment variables. GPUs of other vendors are
//! found only through CDI files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use runtime::rootfs::{BindMount, DeviceFile, MountSource, RootfsMount};
use serde_json::Value;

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
    /// The NVIDIA driver's `information` file for each GPU.
    pub(crate) information_files: Vec<String>,
    /// The CDI files. If two describe the same device, the later one wins.
    pub(crate) cdi_files: Vec<Value>,
}

/// A GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gpu {
    /// A name that is unique on this host, and stable while the host's hardware is unchanged.
    pub(crate) name: String,
    /// The GPU's ID for NVIDIA's tools: its UUID if known, otherwise its device number.
    nvidia_id: Option<NvidiaId>,
    /// The device files, environment variables and mounts needed to use the GPU.
    edits: DeviceEdits,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum NvidiaId {
    Uuid(String),
    Number(u32),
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
}

/// Returns the host's GPUs, sorted by name.
pub(crate) fn find(input: &GpuDiscoveryInput) -> Vec<Gpu> {
    let uuids: BTreeMap<u32, String> = input
        .information_files
        .iter()
        .filter_map(|text| parse_information(text))
        .collect();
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
            let uuid = uuids.get(&number).cloned().map(NvidiaId::Uuid);
            let gpu = Gpu {
                name: format!("{NVIDIA}-{number}"),
                nvidia_id: Some(uuid.unwrap_or(NvidiaId::Number(number))),
                edits: DeviceEdits {
                    devices: [&[device_file.clone()][..], &shared].concat(),
                    ..DeviceEdits::default()
                },
            };
            (device_file, gpu)
        })
        .collect();
    for file in &input.cdi_files {
        let kind = file["kind"].as_str();
        if let Some(vendor) = kind.and_then(|kind| kind.strip_suffix("/gpu")) {
            apply_cdi_file(file, vendor, &mut found);
        }
    }
    let mut found: Vec<Gpu> = found.into_values().collect();
    found.sort_by(|one, other| one.name.cmp(&other.name));
    found
}

/// Applies a CDI file's entries for individual GPUs.
fn apply_cdi_file(file: &Value, vendor: &str, found: &mut BTreeMap<PathBuf, Gpu>) {
    let common = DeviceEdits::from_cdi(&file["containerEdits"]);
    for device in array_field(file, "devices") {
        let mut edits = DeviceEdits::from_cdi(&device["containerEdits"]);
        // Match by device file, because the numbers in NVIDIA's CDI files may differ from the
        // device minor numbers. Skip the entry that covers all devices.
        let mut device_file = found
            .keys()
            .filter(|device_file| edits.devices.contains(device_file));
        let (first, second) = (device_file.next().cloned(), device_file.next());
        if second.is_some() {
            continue;
        }
        let number = device["name"].as_str();
        let number: Option<u32> = number.and_then(|name| name.parse().ok());
        let gpu = match (first, number) {
            (Some(device_file), _) => found.get_mut(&device_file),
            (None, Some(number)) if vendor != NVIDIA => {
                let name = format!("{vendor}-{number}");
                let gpu = found.entry(PathBuf::from(&name)).or_default();
                gpu.name = name;
                gpu.edits = DeviceEdits::default();
                Some(gpu)
            }
            // The CDI file is out of date, or this device entry describes a GPU partition.
            (None, _) => None,
        };
        if let Some(gpu) = gpu {
            edits.merge(&common);
            gpu.edits.merge(&edits);
        }
    }
}

/// Parses a GPU's number and UUID from `/proc/driver/nvidia/gpus/*/information`.
fn parse_information(text: &str) -> Option<(u32, String)> {
    let value = |name: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once(':'));
        let found = lines.find(|(field, _)| field.trim() == name);
        found.map(|(_, value)| value.trim())
    };
    let uuid = value("GPU UUID").filter(|uuid| uuid.starts_with("GPU-") && !uuid.contains('?'))?;
    Some((value("Device Minor")?.parse().ok()?, uuid.to_owned()))
}

/// Returns what the CDI device `VENDOR/CLASS=NAME` needs, if one of the files describes it.
pub(crate) fn cdi_edits(files: &[Value], name: &str) -> Option<DeviceEdits> {
    let (kind, name) = name.split_once('=')?;
    let mut files = files.iter().rev().filter(|file| file["kind"] == kind);
    files.find_map(|file| {
        let device = array_field(file, "devices").find(|device| device["name"] == name)?;
        let mut edits = DeviceEdits::from_cdi(&file["containerEdits"]);
        edits.merge(&DeviceEdits::from_cdi(&device["containerEdits"]));
        Some(edits)
    })
}

/// Returns everything that a run needs for these GPUs.
pub(crate) fn edits_for(gpus: &[&Gpu]) -> DeviceEdits {
    let mut edits = DeviceEdits::default();
    for gpu in gpus {
        edits.merge(&gpu.edits);
    }
    let known: Vec<&NvidiaId> = gpus
        .iter()
        .filter_map(|gpu| gpu.nvidia_id.as_ref())
        .collect();
    if known.is_empty() {
        return edits;
    }
    let names: Vec<String> = known.iter().map(ToString::to_string).collect();
    let names = names.join(",");
    // Set `CUDA_VISIBLE_DEVICES` only if every GPU has a UUID. CUDA numbers only the devices that a
    // process can see, so inside a container the host's number would select a different GPU.
    if known.iter().all(|known| matches!(known, NvidiaId::Uuid(_))) {
        edits
            .env
            .insert("CUDA_VISIBLE_DEVICES".to_owned(), names.clone());
    }
    edits.env.insert("NVIDIA_VISIBLE_DEVICES".to_owned(), names);
    edits
}

impl std::fmt::Display for NvidiaId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Uuid(uuid) => f.write_str(uuid),
            Self::Number(number) => write!(f, "{number}"),
        }
    }
}

impl DeviceEdits {
    /// Parses the `containerEdits` of a CDI file. Hooks are ignored: they are vendor programs that
    /// symlink libraries to their sonames.
    fn from_cdi(edits: &Value) -> Self {
        let path = |value: &Value| value.as_str().map(PathBuf::from);
        let devices = array_field(edits, "deviceNodes")
            .filter_map(|node| path(&node["hostPath"]).or_else(|| path(&node["path"])));
        let env = array_field(edits, "env").filter_map(|text| text.as_str()?.split_once('='));
        let files = array_field(edits, "mounts")
            .filter_map(|file| Some((path(&file["hostPath"])?, path(&file["containerPath"])?)));
        Self {
            devices: devices.collect(),
            files: Vec::new(),
            env: env
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            mounts: files
                .flat_map(|(from, at)| {
                    let short = soname(&at).map(|short| mount(&from, short));
                    [Some(mount(&from, at)), short].into_iter().flatten()
                })
                .collect(),
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.files.extend(other.files.clone());
        for device in &other.devices {
            if !self.devices.contains(device) {
                self.devices.push(device.clone());
            }
        }
        for mount in &other.mounts {
            if !self.mounts.contains(mount) {
                self.mounts.push(mount.clone());
            }
        }
        self.env.extend(other.env.clone());
    }
}

fn array_field<'a>(value: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[name].as_array().into_iter().flatten()
}

fn mount(from: &Path, at: PathBuf) -> RootfsMount {
    let source = MountSource::Bind(BindMount {
        read_only: true,
        optional: true,
        ..BindMount::from_path(from)
    });
    RootfsMount { at, source }
}

/// Returns a library's soname: `libcuda.so.1` for `libcuda.so.550.54.15`.
fn soname(at: &Path) -> Option<PathBuf> {
    let (library, version) = at.file_name()?.to_str()?.split_once(".so.")?;
    let is_long = version.contains('.');
    is_long.then(|| at.with_file_name(format!("{library}.so.1")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
        for name in ["NVIDIA_VISIBLE_DEVICES", "CUDA_VISIBLE_DEVICES"] {
            assert_eq!(given.env[name], "GPU-0aa,GPU-1aa");
        }
    }

    #[test]
    fn cdi_files_add_devices_mounts_and_variables() {
        let mut signs = input(&["nvidia0", "nvidia1"]);
        let node = |path: &str| json!({"deviceNodes": [{"path": path}]});
        let library = "/usr/lib/libcuda.so.550.54.15";
        signs.cdi_files = vec![json!({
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
        })];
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
        assert_eq!(at, [Path::new(library), Path::new("/usr/lib/libcuda.so.1")]);
    }

    #[test]
    fn other_vendors_are_found_through_cdi_files() {
        let device = json!({
            "name": "0",
            "containerEdits": {"deviceNodes": [{"path": "/dev/dri/card0"}, {"path": "/dev/kfd"}]},
        });
        let file = json!({"kind": "amd.com/gpu", "devices": [device, {"name": "all"}]});
        let found = find(&GpuDiscoveryInput {
            cdi_files: vec![json!([]), json!({"kind": "x.y/nic"}), file.clone(), file],
            ..input(&[])
        });
        assert_eq!(names(&found), ["amd.com-0"]);
        let given = edits_for(&[&found[0]]);
        assert_eq!((given.devices.len(), given.env.len()), (2, 0));
    }
}
