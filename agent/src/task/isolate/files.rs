//! What a process sees: its root, and what is mounted there.

use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use manifests::kinds::Volume;

use super::expand::expand;
use super::rights::Rights;
use super::{Context, namespace_user};
use crate::task::confine::tree::{Base, Bind, Mount, Source, Tree};

/// Where a process in an image finds the run's sandbox. `STOA_SANDBOX` says it too.
pub(crate) const SANDBOX: &str = "/mnt/stoa/sandbox";

/// What tells of the whole machine, or changes it. Docker, containerd and Podman hide the same.
const HIDDEN: [&str; 11] = [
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

/// What may be read.
const FROZEN: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// The machine's own, for images that use its network.
const NETWORK_FILES: [&str; 3] = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];

/// Room for the folders that lead to the sandbox.
const COVER_BYTES: u64 = 64 << 10;

impl Context<'_> {
    /// `None`: it sees the machine's files as they are.
    pub(super) fn tree(&self, rights: &Rights, working_dir: &Path) -> Result<Option<Tree>, String> {
        let volumes = self.volumes(rights)?;
        let files = self.network_files();
        let Some(image) = self.image else {
            let is_named = rights
                .identity
                .as_ref()
                .is_some_and(|who| who.user.is_some());
            let is_other = is_named || self.namespace_user().is_some();
            let is_plain = volumes.is_empty() && files.is_empty() && !rights.read_only && !is_other;
            let mut mounts = self.cover();
            mounts.extend(files.into_iter().chain(volumes));
            return Ok((!is_plain).then(|| Tree {
                base: Base::Machine,
                mounts,
                folders: vec![],
                read_only: rights.read_only,
            }));
        };
        let changes = &self.gathered.changes;
        if !changes.is_absolute() {
            return Err("the agent names no folder for what the process changes".to_owned());
        }
        let changes = changes.join(&self.member.container.name);
        let mut mounts = self.basic(rights);
        mounts.push(mount(SANDBOX, writable(&self.spec.sandbox)));
        mounts.extend(self.gathered.mounts.clone());
        mounts.extend(files.into_iter().chain(volumes));
        Ok(Some(Tree {
            mounts,
            folders: vec![working_dir.to_path_buf()],
            read_only: rights.read_only,
            ..Tree::of_layers(image.layers.clone(), changes)
        }))
    }

    /// Hides what else the agent keeps, such as its keys and the files of other tasks. The way to the sandbox is
    /// open for every user then.
    fn cover(&self) -> Vec<Mount> {
        let sandbox = &self.spec.sandbox;
        if let Some(user) = self.namespace_user() {
            return namespace_user::mounts(user, sandbox);
        }
        let home = sandbox.parent().and_then(Path::parent);
        cover(home.filter(|home| home.parent().is_some()), sandbox)
    }

    /// The kernel's own file systems.
    fn basic(&self, rights: &Rights) -> Vec<Mount> {
        let groups = self.spec.cgroups.clone();
        let devices = if rights.privileged {
            Source::Bind(Bind {
                devices: true,
                ..Bind::of(Path::new("/dev"))
            })
        } else {
            Source::Devices {
                extra: self.gathered.devices.clone(),
                groups: groups.clone(),
            }
        };
        let read_only = !rights.privileged;
        let mut mounts = vec![
            mount("/proc", Source::Processes),
            mount("/dev", devices),
            mount("/sys", Source::Kernel { read_only }),
            mount("/sys/fs/cgroup", Source::Groups { groups }),
        ];
        if !rights.privileged {
            mounts.extend(HIDDEN.map(|path| mount(path, Source::Hidden)));
            mounts.extend(FROZEN.map(|path| mount(path, Source::Frozen)));
        }
        mounts
    }

    fn network_files(&self) -> Vec<Mount> {
        let bind = |at: &Path, path: &Path, optional| {
            let source = Bind {
                read_only: optional,
                optional,
                ..Bind::of(path)
            };
            mount(at, Source::Bind(source))
        };
        if let Some(network) = &self.gathered.network {
            let files = network.files.iter();
            let files = files.map(|(at, path)| bind(&Path::new("/etc").join(at), path, false));
            return files.collect();
        }
        let own = self.image.map(|_| NETWORK_FILES.map(Path::new));
        let own = own.into_iter().flatten();
        own.map(|path| bind(path, path, true)).collect()
    }

    /// True when a volume is mounted where the sandbox is, or above.
    pub(super) fn is_sandbox_covered(&self) -> bool {
        let sandbox = self.sandbox();
        let mut mounts = self.member.container.volume_mounts.iter().flatten();
        mounts.any(|mount| sandbox.starts_with(sandbox.join(&mount.mount_path)))
    }

    /// Outer places come before those within them.
    fn volumes(&self, rights: &Rights) -> Result<Vec<Mount>, String> {
        let wanted = self.member.container.volume_mounts.iter().flatten();
        let volumes: Result<Vec<Mount>, String> = wanted
            .map(|wanted| {
                self.volume(wanted, rights)
                    .map_err(|problem| format!("volumeMounts: {}: {problem}", wanted.name))
            })
            .collect();
        let mut volumes = volumes?;
        volumes.sort_by_key(|volume| volume.at.components().count());
        Ok(volumes)
    }

    fn volume(&self, wanted: &VolumeMount, rights: &Rights) -> Result<Mount, String> {
        let path = self.gathered.volumes.get(&wanted.name);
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
        let is_kept = volumes.any(|volume| volume.name == wanted.name && is_kept(volume));
        let source = Bind {
            inner,
            read_only: is_kept || wanted.read_only.unwrap_or(false),
            follows,
            devices: rights.privileged,
            ..Bind::of(path)
        };
        // A path that does not begin at the root begins at the sandbox, as in Mesos.
        let at = self.sandbox().join(&wanted.mount_path);
        Ok(mount(at, Source::Bind(source)))
    }
}

/// True for files that the agent brings up to date. As in Kubernetes nobody else writes there: a link in the place
/// of one would lead the agent to a file of the machine's.
fn is_kept(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Hides everything in `hidden` but the sandbox.
pub(super) fn cover(hidden: Option<&Path>, sandbox: &Path) -> Vec<Mount> {
    let cover = hidden.map(|hidden| mount(hidden, Source::Memory { bytes: COVER_BYTES }));
    cover
        .into_iter()
        .chain([mount(sandbox, writable(sandbox))])
        .collect()
}

pub(super) fn mount(at: impl Into<PathBuf>, source: Source) -> Mount {
    Mount {
        at: at.into(),
        source,
    }
}

fn writable(path: &Path) -> Source {
    Source::Bind(Bind::of(path))
}
