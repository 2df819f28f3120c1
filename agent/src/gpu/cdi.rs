//! Specs of the Container Device Interface, and what they change in a container.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;
use stoa_runtime::rootfs::{BindMount, DeviceFile, DeviceHook, MountSource, RootfsMount};

use super::DeviceEdits;

/// The hooks that run before the container's root replaces the host's.
const HOOK_NAMES: [&str; 3] = ["prestart", "createRuntime", "createContainer"];

const TMPFS_BYTES: u64 = 64 << 20;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CdiSpec {
    /// `VENDOR/CLASS`.
    pub(super) kind: String,
    pub(super) devices: Vec<CdiDevice>,
    container_edits: Option<CdiEdits>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CdiDevice {
    pub(super) name: String,
    container_edits: Option<CdiEdits>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiEdits {
    env: Option<Vec<String>>,
    device_nodes: Option<Vec<CdiDeviceNode>>,
    mounts: Option<Vec<CdiMount>>,
    hooks: Option<Vec<DeviceHook>>,
    additional_gids: Option<Vec<u32>>,
    intel_rdt: Option<IgnoredAny>,
    net_devices: Option<IgnoredAny>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiDeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    permissions: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiMount {
    host_path: PathBuf,
    container_path: PathBuf,
    r#type: Option<String>,
    options: Option<Vec<String>>,
}

/// Returns what the device `VENDOR/CLASS=NAME` needs, by the last spec that describes it.
pub(crate) fn cdi_edits(specs: &[CdiSpec], name: &str) -> Option<DeviceEdits> {
    let (kind, name) = name.split_once('=')?;
    let mut specs = specs.iter().rev().filter(|spec| spec.kind == kind);
    specs.find_map(|spec| Some(spec.edits_for(spec.devices.iter().find(|it| it.name == name)?)))
}

impl CdiSpec {
    pub(super) fn edits_for(&self, device: &CdiDevice) -> DeviceEdits {
        let mut all = DeviceEdits::default();
        for edits in self.container_edits.iter().chain(&device.container_edits) {
            edits.add_to(&mut all);
        }
        // Otherwise a hook links each library to its soname.
        if all.hooks.is_empty() {
            let by_soname = all.mounts.iter().filter_map(|mount| {
                Some(RootfsMount {
                    at: soname(&mount.at)?,
                    source: mount.source.clone(),
                })
            });
            all.mounts.extend(Vec::from_iter(by_soname));
        }
        all
    }
}

impl CdiDevice {
    pub(super) fn has_node(&self, host_path: &Path) -> bool {
        let mut nodes = self
            .container_edits
            .iter()
            .flat_map(|it| it.device_nodes.iter().flatten());
        nodes.any(|node| node.host_path() == host_path)
    }
}

impl CdiDeviceNode {
    fn host_path(&self) -> &Path {
        self.host_path.as_ref().unwrap_or(&self.path)
    }
}

impl CdiEdits {
    fn add_to(&self, all: &mut DeviceEdits) {
        let env = self
            .env
            .iter()
            .flatten()
            .filter_map(|it| it.split_once('='));
        all.env
            .extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for node in self.device_nodes.iter().flatten() {
            let read_only = node
                .permissions
                .as_ref()
                .is_some_and(|it| !it.is_empty() && !it.contains('w'));
            if node.host_path() == node.path && !read_only {
                all.devices.push(node.path.clone());
            } else {
                all.files.push(DeviceFile {
                    at: node.path.clone(),
                    path: node.host_path().to_owned(),
                    read_only,
                });
            }
        }
        all.mounts
            .extend(self.mounts.iter().flatten().map(CdiMount::to_mount));
        all.hooks.extend(self.hooks.iter().flatten().cloned());
        // The specification excludes root's group.
        all.groups
            .extend(self.additional_gids.iter().flatten().filter(|id| **id != 0));
        let hooks = self.hooks.iter().flatten().map(|it| it.hook_name.as_str());
        let unsupported = hooks
            .filter(|name| !HOOK_NAMES.contains(name))
            .chain(self.intel_rdt.map(|_| "intelRdt"))
            .chain(self.net_devices.map(|_| "netDevices"));
        all.unsupported.extend(unsupported.map(str::to_owned));
    }
}

impl CdiMount {
    fn to_mount(&self) -> RootfsMount {
        let source = match self.r#type.as_deref() {
            Some("tmpfs") => MountSource::Tmpfs { bytes: TMPFS_BYTES },
            Some(_) | None => MountSource::Bind(BindMount {
                read_only: self.options.iter().flatten().any(|it| it == "ro"),
                // That of a daemon such as nvidia-persistenced, without which the driver works.
                optional: self.host_path.ends_with("socket"),
                ..BindMount::from_path(&self.host_path)
            }),
        };
        RootfsMount {
            at: self.container_path.clone(),
            source,
        }
    }
}

/// Returns a library's soname: `libcuda.so.1` for `libcuda.so.550.54.15`.
fn soname(at: &Path) -> Option<PathBuf> {
    let (library, version) = at.file_name()?.to_str()?.split_once(".so.")?;
    let is_long = version.contains('.');
    is_long.then(|| at.with_file_name(format!("{library}.so.1")))
}
