//! Builds a container's root file system and mounts.

use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use manifests::kinds::Volume;

use super::expand::expand;
use super::privileges::ContainerPrivileges;
use super::{PlanContext, namespace_user};
use crate::task::confine::rootfs::{BindMount, MountSource, MountTree, RootfsBase, RootfsMount};

/// The sandbox's path inside an image, also given in `STOA_SANDBOX`.
pub(crate) const SANDBOX: &str = "/mnt/stoa/sandbox";

/// Paths that are masked because they expose information about the host or allow changes to it.
/// Docker, containerd and Podman mask the same paths.
const MASKED_PATHS: [&str; 11] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Paths that are mounted read-only.
const READ_ONLY_PATHS: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// Host files that are mounted into a container that has an image and uses the host network.
const NETWORK_FILES: [&str; 3] = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];

/// Size of the tmpfs that hides the agent's data directory. It only holds the sandbox's parent
/// directories.
const MASK_TMPFS_BYTES: u64 = 64 << 10;

impl PlanContext<'_> {
    /// Returns the process's root file system, or `None` if the process uses the host's file system
    /// unchanged.
    pub(super) fn mount_tree(
        &self,
        privileges: &ContainerPrivileges,
        working_dir: &Path,
    ) -> Result<Option<MountTree>, String> {
        let volumes = self.volumes(privileges)?;
        let files = self.network_files();
        let Some(image) = self.image else {
            let is_named = privileges
                .identity
                .as_ref()
                .is_some_and(|who| who.user.is_some());
            let is_other = is_named || self.namespace_user().is_some();
            let is_plain =
                volumes.is_empty() && files.is_empty() && !privileges.read_only && !is_other;
            let mut mounts = self.mask_data_dir();
            mounts.extend(files.into_iter().chain(volumes));
            return Ok((!is_plain).then(|| MountTree {
                base: RootfsBase::Host,
                mounts,
                dirs: vec![],
                read_only: privileges.read_only,
            }));
        };
        let changes = &self.prepared.changes;
        if !changes.is_absolute() {
            return Err("the agent has no directory for the container's writable layer".to_owned());
        }
        let changes = changes.join(&self.container.spec.name);
        let mut mounts = self.kernel_mounts(privileges);
        mounts.push(mount(SANDBOX, writable(&self.spec.sandbox)));
        mounts.extend(self.prepared.mounts.clone());
        mounts.extend(files.into_iter().chain(volumes));
        Ok(Some(MountTree {
            mounts,
            dirs: vec![working_dir.to_path_buf()],
            read_only: privileges.read_only,
            ..MountTree::from_layers(image.layers.clone(), changes)
        }))
    }

    /// Hides everything in the agent's data directory except the run's sandbox, such as the agent's
    /// keys and other tasks' files. This also makes the path to the sandbox traversable for every
    /// user.
    fn mask_data_dir(&self) -> Vec<RootfsMount> {
        let sandbox = &self.spec.sandbox;
        if let Some(user) = self.namespace_user() {
            return namespace_user::mounts(user, sandbox);
        }
        let data_dir = sandbox.parent().and_then(Path::parent);
        mask_except_sandbox(
            data_dir.filter(|data_dir| data_dir.parent().is_some()),
            sandbox,
        )
    }

    /// Returns the mounts of `/proc`, `/dev` and `/sys`.
    fn kernel_mounts(&self, privileges: &ContainerPrivileges) -> Vec<RootfsMount> {
        let groups = self.spec.cgroups.clone();
        let devices = if privileges.privileged {
            MountSource::Bind(BindMount {
                devices: true,
                ..BindMount::from_path(Path::new("/dev"))
            })
        } else {
            MountSource::Devices {
                extra: self.prepared.devices.clone(),
                groups: groups.clone(),
            }
        };
        let read_only = !privileges.privileged;
        let mut mounts = vec![
            mount("/proc", MountSource::Proc),
            mount("/dev", devices),
            mount("/sys", MountSource::Sysfs { read_only }),
            mount("/sys/fs/cgroup", MountSource::Cgroups { groups }),
        ];
        if !privileges.privileged {
            mounts.extend(MASKED_PATHS.map(|path| mount(path, MountSource::Masked)));
            mounts.extend(READ_ONLY_PATHS.map(|path| mount(path, MountSource::ReadOnly)));
        }
        mounts
    }

    fn network_files(&self) -> Vec<RootfsMount> {
        let bind = |at: &Path, path: &Path, optional| {
            let source = BindMount {
                read_only: optional,
                optional,
                ..BindMount::from_path(path)
            };
            mount(at, MountSource::Bind(source))
        };
        let network = self.prepared.network.as_ref();
        let files = network.map_or(&self.prepared.host_network_files, |own| &own.files);
        if network.is_some() || !files.is_empty() {
            let files = files.iter();
            let files = files.map(|(at, path)| bind(&Path::new("/etc").join(at), path, false));
            return files.collect();
        }
        let own = self.image.map(|_| NETWORK_FILES.map(Path::new));
        let own = own.into_iter().flatten();
        own.map(|path| bind(path, path, true)).collect()
    }

    /// Whether a volume is mounted at or above the sandbox.
    pub(super) fn is_sandbox_covered(&self) -> bool {
        let sandbox = self.sandbox();
        let mut mounts = self.container.spec.volume_mounts.iter().flatten();
        mounts.any(|mount| sandbox.starts_with(sandbox.join(&mount.mount_path)))
    }

    /// Returns the volume mounts, parents before children.
    fn volumes(&self, privileges: &ContainerPrivileges) -> Result<Vec<RootfsMount>, String> {
        let wanted = self.container.spec.volume_mounts.iter().flatten();
        let volumes: Result<Vec<RootfsMount>, String> = wanted
            .map(|wanted| {
                self.volume(wanted, privileges)
                    .map_err(|problem| format!("volumeMounts: {}: {problem}", wanted.name))
            })
            .collect();
        let mut volumes = volumes?;
        volumes.sort_by_key(|volume| volume.at.components().count());
        Ok(volumes)
    }

    fn volume(
        &self,
        wanted: &VolumeMount,
        privileges: &ContainerPrivileges,
    ) -> Result<RootfsMount, String> {
        let path = self.prepared.volumes.get(&wanted.name);
        let path = path.ok_or("the task has no volume of this name")?;
        let inner = match &wanted.sub_path_expr {
            Some(text) => {
                let env = self.env();
                let expanded = expand(text, |name| env.get(name).map(String::as_str));
                Some(expanded.ok_or("subPathExpr: the path is too long with its variables")?)
            }
            None => wanted.sub_path.clone(),
        };
        let inner = PathBuf::from(inner.unwrap_or_default());
        let leads_out = |part| matches!(part, Component::ParentDir | Component::RootDir);
        if inner.components().any(leads_out) {
            return Err(format!("subPath: {} leads out of it", inner.display()));
        }
        let follows = match wanted.mount_propagation.as_deref() {
            None | Some("None") => false,
            Some("HostToContainer") => true,
            Some(other) => return Err(format!("mountPropagation: {other} is not supported")),
        };
        let mut volumes = self.pod.volumes.iter();
        let is_managed =
            volumes.any(|volume| volume.name == wanted.name && is_agent_managed(volume));
        let source = BindMount {
            inner,
            read_only: is_managed || wanted.read_only.unwrap_or(false),
            follows,
            devices: privileges.privileged,
            ..BindMount::from_path(path)
        };
        // A relative mount path is relative to the sandbox, as in Mesos.
        let at = self.sandbox().join(&wanted.mount_path);
        Ok(mount(at, MountSource::Bind(source)))
    }
}

/// Whether the agent maintains the volume's files. As in Kubernetes, such volumes are mounted
/// read-only. Otherwise, a task could plant a symlink that makes the agent write to a host file.
fn is_agent_managed(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Returns the mounts that hide everything in the directory `hidden` except the sandbox.
pub(super) fn mask_except_sandbox(hidden: Option<&Path>, sandbox: &Path) -> Vec<RootfsMount> {
    let cover = hidden.map(|hidden| {
        mount(
            hidden,
            MountSource::Tmpfs {
                bytes: MASK_TMPFS_BYTES,
            },
        )
    });
    cover
        .into_iter()
        .chain([mount(sandbox, writable(sandbox))])
        .collect()
}

pub(super) fn mount(at: impl Into<PathBuf>, source: MountSource) -> RootfsMount {
    RootfsMount {
        at: at.into(),
        source,
    }
}

fn writable(path: &Path) -> MountSource {
    MountSource::Bind(BindMount::from_path(path))
}
