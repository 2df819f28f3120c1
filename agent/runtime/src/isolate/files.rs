//! Builds a container's root file system and mounts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::mounts::{mask_except_sandbox, mount, writable};
use super::privileges::ContainerPrivileges;
use super::{PlanContext, namespace_user};
use crate::HostFeatures;
use crate::confine::rootfs::{
    BindMount, DeviceFile, MountSource, MountTree, RootfsBase, RootfsMount,
};
use crate::container_spec::{SHM_VOLUME, UnpackedImage};
use crate::spec::MESOS_LIBRARY;

/// The sandbox's path inside an image, also given in `STOA_SANDBOX`.
pub const SANDBOX: &str = "/mnt/stoa/sandbox";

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
pub(crate) const NETWORK_FILES: [&str; 3] = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];

impl PlanContext<'_> {
    /// Returns the process's root file system, or `None` if the process uses the host's file system
    /// unchanged.
    pub(super) fn mount_tree(
        &self,
        privileges: &ContainerPrivileges,
        working_dir: &Path,
        features: &HostFeatures,
    ) -> Result<Option<MountTree>, String> {
        let devices = self.device_files(privileges)?;
        let mut volumes = self.volumes(privileges)?;
        volumes.extend(devices.iter().map(|device| {
            let source = MountSource::Bind(BindMount::from_device(&device.path));
            mount(&device.at, source)
        }));
        let files = self.network_files(privileges);
        let Some(image) = self.image else {
            let is_named = privileges
                .identity
                .as_ref()
                .is_some_and(|who| who.user.is_some());
            let proc =
                (self.mesos_host_pid() == Some(false)).then(|| mount("/proc", MountSource::Proc));
            // An agent that cannot mount can still switch to a Mesos task's user.
            let is_other = is_named && self.spec.mesos_account().is_none()
                || self.mesos_hidden().is_some()
                || self.namespace_user().is_some()
                || self.has_sent_files()
                || proc.is_some();
            let is_plain =
                volumes.is_empty() && files.is_empty() && !privileges.read_only && !is_other;
            let mut mounts = self.private_dirs(working_dir, privileges.read_only)?;
            mounts.extend(proc.into_iter().chain(self.mask_data_dir()));
            mounts.extend(self.script_mounts());
            let volumes = self.uncover_sandbox(&mut mounts, volumes);
            mounts.extend(files.into_iter().chain(volumes));
            return Ok((!is_plain).then(|| MountTree {
                base: RootfsBase::Host,
                mounts,
                read_only: privileges.read_only,
                ..MountTree::default()
            }));
        };
        let changes = &self.prepared.changes;
        if !changes.is_absolute() {
            return Err("the agent has no directory for the container's writable layer".to_owned());
        }
        let changes = changes.join(&self.container.spec.name);
        let mut mounts = self.kernel_mounts(privileges, devices, features);
        mounts.extend(self.shared_memory());
        if self.has_sandbox() {
            mounts.push(mount(self.sandbox(), writable(&self.spec.sandbox)));
        }
        mounts.extend(self.mesos_library());
        mounts.extend(self.script_mounts());
        mounts.extend(self.prepared.mounts.clone());
        let mut own: Vec<RootfsMount> = files.into_iter().chain(volumes).collect();
        if self.pod_settings().is_some() {
            // As under containerd, a volume at `/etc` does not hide the network's files.
            own.sort_by_key(|mount| mount.at.components().count());
        }
        mounts.extend(own);
        Ok(Some(MountTree {
            image_volumes: image_volumes(image, &mounts),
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
        let data_dir = self
            .mesos_hidden()
            .or(sandbox.parent().and_then(Path::parent));
        mask_except_sandbox(
            data_dir.filter(|data_dir| data_dir.parent().is_some()),
            sandbox,
        )
    }

    /// Returns the volumes with the sandbox mounted after any that is above it. The DC/OS SDK mounts
    /// one at `/tmp` in every task, and the data directory may be there. The `earlier` mounts that
    /// such a volume would cover are removed, so that the mount point is created in the volume.
    fn uncover_sandbox(
        &self,
        earlier: &mut Vec<RootfsMount>,
        mut volumes: Vec<RootfsMount>,
    ) -> Vec<RootfsMount> {
        let sandbox = &self.spec.sandbox;
        let is_above =
            |volume: &RootfsMount| volume.at != *sandbox && sandbox.starts_with(&volume.at);
        if self.spec.mesos.is_some()
            && let Some(last) = volumes.iter().rposition(is_above)
        {
            let is_covered = |at: &Path| {
                volumes
                    .iter()
                    .any(|one| is_above(one) && at.starts_with(&one.at))
            };
            earlier.retain(|mount| !is_covered(&mount.at));
            volumes.insert(last + 1, mount(sandbox, writable(sandbox)));
        }
        volumes
    }

    fn mesos_hidden(&self) -> Option<&Path> {
        self.spec.mesos.as_ref()?.hidden.as_deref()
    }

    fn mesos_library(&self) -> Option<RootfsMount> {
        let library = BindMount {
            read_only: true,
            optional: true,
            ..BindMount::from_path(self.spec.mesos.as_ref()?.library.as_ref()?)
        };
        Some(mount(MESOS_LIBRARY, MountSource::Bind(library)))
    }

    /// Returns the mounts of `/proc`, `/dev` and `/sys`.
    fn kernel_mounts(
        &self,
        privileges: &ContainerPrivileges,
        mounted: Vec<DeviceFile>,
        features: &HostFeatures,
    ) -> Vec<RootfsMount> {
        let groups = self.cgroups();
        let devices = if privileges.privileged {
            MountSource::Bind(BindMount {
                devices: true,
                ..BindMount::from_path(Path::new("/dev"))
            })
        } else {
            MountSource::Devices {
                extra: self.prepared.devices.clone(),
                mounted,
                groups: groups.clone(),
                filtered: self.spec.limits.few_devices || self.pod_settings().is_some(),
            }
        };
        let read_only = !privileges.privileged;
        // A rootless agent may mount these file systems only for the namespaces that it has created.
        let own_or_bound = |at: &str, is_own: bool, own: MountSource, read_only| {
            let bind = BindMount {
                read_only,
                ..BindMount::from_path(Path::new(at))
            };
            let may_mount = is_own || features.rootless.is_none();
            mount(
                at,
                if may_mount {
                    own
                } else {
                    MountSource::Bind(bind)
                },
            )
        };
        let own_network = self.prepared.network.is_some();
        let mut mounts = vec![
            own_or_bound(
                "/proc",
                self.pid_namespace().is_some(),
                MountSource::Proc,
                false,
            ),
            mount("/dev", devices),
            own_or_bound(
                "/sys",
                own_network,
                MountSource::Sysfs { read_only },
                read_only,
            ),
            mount(
                "/sys/fs/cgroup",
                MountSource::Cgroups {
                    groups,
                    writable: !read_only,
                },
            ),
        ];
        // Without a user namespace, the unmasked paths would give control over the host.
        let context = self.container.spec.security_context.as_ref();
        let proc_mount = context.and_then(|context| context.proc_mount.as_deref());
        let is_unmasked = self.pod.own_users && proc_mount == Some("Unmasked");
        if !privileges.privileged && !is_unmasked {
            mounts.extend(MASKED_PATHS.map(|path| mount(path, MountSource::Masked)));
            mounts.extend(READ_ONLY_PATHS.map(|path| mount(path, MountSource::ReadOnly)));
        }
        mounts
    }

    /// Returns the `/dev/shm` of a Pod, which is mounted over the container's own.
    fn shared_memory(&self) -> Option<RootfsMount> {
        let at = Path::new("/dev/shm");
        let source = if self.mesos_host_ipc() == Some(true) || self.pod_settings()?.host_ipc {
            at
        } else {
            self.prepared.volumes.get(SHM_VOLUME)?
        };
        let bind = BindMount {
            optional: true,
            ..BindMount::from_path(source)
        };
        Some(mount(at, MountSource::Bind(bind)))
    }

    fn network_files(&self, privileges: &ContainerPrivileges) -> Vec<RootfsMount> {
        let bind = |at: &Path, path: &Path, optional| {
            let source = BindMount {
                read_only: optional,
                optional,
                // Entrypoints add names to this file, which must not change the host's.
                copied: optional && !privileges.read_only && at == Path::new("/etc/hosts"),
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
}

/// Returns the image's `VOLUME` directories that no other mount covers, parents before children.
fn image_volumes(image: &UnpackedImage, mounts: &[RootfsMount]) -> Vec<PathBuf> {
    let paths = image.config.volumes.iter();
    let paths: BTreeSet<PathBuf> = paths.map(|path| Path::new("/").join(path)).collect();
    let is_visible = |path: &PathBuf| mounts.iter().all(|mount| !path.starts_with(&mount.at));
    paths.into_iter().filter(is_visible).collect()
}
