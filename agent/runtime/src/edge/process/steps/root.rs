//! Builds a container's root file system: mounts the image's layers with overlayfs, adds the other
//! mounts, and calls `pivot_root`.

use std::ffi::CString;
use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount,
};
use rustix::process::{chdir, fchdir, pivot_root, umask};
use rustix::thread::UnshareFlags;

use super::mount_points::{
    self, ContainerRoot, MountPointKind, attach_at, clone_tree, fd_path, mount_point_kind,
    read_only,
};
use super::user_namespace::UserNamespace;
use super::{cgroup_mounts, device_hooks, devices, sent_files, writable_layer};
use crate::container_spec::ProcessPlan;
use crate::edge::files::tree;
use crate::edge::kernel::raw::{self, MountChange};
use crate::edge::kernel::{id_map, overlay};
use crate::rootfs::{BindMount, MountSource, MountTree, RootfsBase, RootfsMount};

/// Builds the mount tree in a new mount namespace and moves this process into it.
pub(super) fn enter(tree: &MountTree, users: Option<&UserNamespace>) -> io::Result<()> {
    let mask = umask(Mode::empty());
    let built = build(tree, users);
    umask(mask);
    built
}

/// Gives the process `pid`, which has no image, a new overlay of its plan's sent files. An overlay does
/// not notice that files are moved out of its upper directory.
pub(in crate::edge::process) fn remount_sent_files(plan: &ProcessPlan, pid: i32) -> io::Result<()> {
    let Some((sent, later)) = plan.sent_files_mount() else {
        return Ok(());
    };
    let inner = later.iter().filter(|mount| mount.at.starts_with(&sent.at));
    let tree = MountTree {
        mounts: [sent].into_iter().chain(inner).cloned().collect(),
        ..MountTree::default()
    };
    sent_files::in_mounts_of(pid, || sent_files::detach(&sent.at))?;
    // The sources are hidden in the other namespace.
    let opened = tree.mounts.iter().map(|mount| open_source(mount, None));
    let opened: Vec<Option<OwnedFd>> = opened.collect::<io::Result<_>>()?;
    sent_files::in_mounts_of(pid, || mount_all(&tree, &opened, None))
}

/// Moves this process into a new mount namespace whose root is an empty, read-only directory.
pub(in crate::edge::process) fn enter_empty_root() -> io::Result<()> {
    unshare_mounts()?;
    // Any directory that every host has can be the mount point.
    mount("tmpfs", "/proc", "tmpfs", MountFlags::RDONLY, c"size=4k")?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    pivot_into(&rustix::fs::open("/proc", flags, Mode::empty())?)
}

pub(super) fn unshare_mounts() -> io::Result<()> {
    raw::unshare_namespaces(UnshareFlags::NEWNS)?;
    // Slave propagation keeps new mounts from reaching the host.
    let inward = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    Ok(mount_change("/", inward)?)
}

fn build(tree: &MountTree, users: Option<&UserNamespace>) -> io::Result<()> {
    // Only a clone that is made in the host's namespace is a peer of the host's mount.
    let shared = tree.mounts.iter().map(|mount| {
        if let MountSource::Bind(bind) = &mount.source
            && bind.shared
        {
            return mount_points::check_shared(&bind.path).and_then(|()| open_source(mount, users));
        }
        Ok(None)
    });
    let shared: Vec<Option<OwnedFd>> = shared.collect::<io::Result<_>>()?;
    unshare_mounts()?;
    // Open the bind sources first, before any mount can hide them.
    let opened = tree
        .mounts
        .iter()
        .zip(shared)
        .map(|(mount, shared)| match shared {
            Some(opened) => Ok(Some(opened)),
            None => open_source(mount, users),
        });
    let opened: Vec<Option<OwnedFd>> = opened.collect::<io::Result<_>>()?;
    match users {
        Some(own) => own.as_namespace_root(|| mount_all(tree, &opened, users)),
        None => mount_all(tree, &opened, None),
    }
}

fn mount_all(
    tree: &MountTree,
    opened: &[Option<OwnedFd>],
    users: Option<&UserNamespace>,
) -> io::Result<()> {
    let mut rootfs = open_base(&tree.base, users)?;
    if tree.read_only && !tree.has_layers() {
        raw::mount_setattr(&rootfs.root, read_only(true))?;
        // `IsolationStep::NestedUser` writes its ID maps there.
        if let Some(proc) = rootfs.find(Path::new("/proc"))?
            && id_map::is_nested()
        {
            raw::mount_setattr(&proc, mount_points::writable())?;
        }
    }
    let changes = match &tree.base {
        RootfsBase::Layers { changes, .. } => Some(changes.as_path()),
        RootfsBase::Host => None,
    };
    if let Some(changes) = changes {
        for (index, at) in tree.image_volumes.iter().enumerate() {
            let backing = changes.join(format!("volume-{index}"));
            let mounted = writable_layer::mount_image_volume(&rootfs, at, &backing);
            mounted.map_err(|e| with_path(at, &e))?;
        }
    }
    for (mount, opened) in tree.mounts.iter().zip(opened) {
        let mounted = apply_mount(&rootfs, mount, opened.as_ref(), changes);
        mounted.map_err(|e| with_path(&mount.at, &e))?;
        note_private_mount(&mut rootfs, mount, opened.as_ref())?;
    }
    for dir in &tree.dirs {
        let created = rootfs.ensure(dir, MountPointKind::Directory);
        created.map_err(|e| with_path(dir, &e))?;
    }
    for (mount, opened) in tree.mounts.iter().zip(opened) {
        if let MountSource::Bind(bind) = &mount.source
            && let Some(opened) = opened
            && bind.read_only
            && bind.has_mount_points
        {
            raw::mount_setattr(opened, read_only(false))?;
        }
    }
    if let Some(changes) = changes {
        device_hooks::run_all(tree, changes)?;
        if tree.read_only {
            raw::mount_setattr(&rootfs.root, read_only(false))?;
        }
        pivot_into(&rootfs.root)?;
    }
    Ok(())
}

/// Notes whether later mount points may be created below a mount that has just been made.
fn note_private_mount(
    rootfs: &mut ContainerRoot,
    mount: &RootfsMount,
    opened: Option<&OwnedFd>,
) -> io::Result<()> {
    let is_tmpfs = matches!(
        mount.source,
        MountSource::Tmpfs { .. } | MountSource::SharedMemory
    );
    let is_of_host = matches!(&mount.source, MountSource::Bind(bind) if bind.only_directory);
    let top = match opened {
        Some(_) if is_of_host => None,
        Some(opened) => Some(opened.try_clone()?),
        // Opening the tmpfs by path is safe: the agent chose this path, and the task cannot
        // modify any of its components.
        None if is_tmpfs => rootfs.find(&mount.at)?,
        None => return Ok(()),
    };
    if let Some(own) = &mut rootfs.private_mounts {
        own.push((mount.at.clone(), top));
    }
    Ok(())
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn open_source(mount: &RootfsMount, users: Option<&UserNamespace>) -> io::Result<Option<OwnedFd>> {
    if let MountSource::SentFiles(sent) = &mount.source {
        let opened = sent_files::open(sent, users);
        return opened.map(Some).map_err(|e| with_path(&mount.at, &e));
    }
    let MountSource::Bind(bind) = &mount.source else {
        return Ok(None);
    };
    let inner = bind.secret_inner.as_deref().map_or(&*bind.inner, Path::new);
    mount_points::open_bind(bind, users).map_err(|e| with_path(&bind.path.join(inner), &e))
}

/// Opens the base root file system: the host's root, or an overlay of the image's layers.
fn open_base(base: &RootfsBase, users: Option<&UserNamespace>) -> io::Result<ContainerRoot> {
    let open = overlay::open_dir;
    let RootfsBase::Layers { layers, changes } = base else {
        let private_mounts = Some(vec![]);
        let root = open(Path::new("/"))?;
        return Ok(ContainerRoot {
            root,
            private_mounts,
        });
    };
    let [upper, work, root] = reset_overlay_dirs(changes)?;
    // overlayfs needs a lower layer, and the mount point is an empty directory.
    let none = vec![root.clone()];
    let lower = if layers.is_empty() { &none } else { layers };
    let lower: io::Result<Vec<OwnedFd>> = lower
        .iter()
        .map(|layer| idmap_layer(open(layer), users).map_err(|e| with_path(layer, &e)))
        .collect();
    let lower = lower?;
    if !layers.is_empty()
        && let Some(top) = lower.first()
    {
        writable_layer::inherit_root_attributes(&upper, top)?;
    }
    overlay::mount_layers(&lower, Some([&open(&upper)?, &open(&work)?]), &root)?;
    let root = open(&root)?;
    Ok(ContainerRoot {
        root,
        private_mounts: None,
    })
}

/// ID-maps an image layer to the run's user namespace, if the run has one. Before Linux 6.15,
/// overlayfs only accepts attached mounts, so the ID-mapped mount is attached on top of the
/// original layer.
fn idmap_layer(layer: io::Result<OwnedFd>, users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    let layer = layer?;
    let Some(users) = users else {
        return Ok(layer);
    };
    let idmapped = clone_tree(&layer, MountChange::default())?;
    mount_points::idmap(&idmapped, users)?;
    attach_at(&idmapped, &layer).map(|()| idmapped)
}

/// Creates the directories `upper`, `work` and `root`, after removing those of an earlier start.
fn reset_overlay_dirs(changes: &Path) -> io::Result<[PathBuf; 3]> {
    match tree::remove(changes) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(with_path(changes, &e)),
        Ok(()) | Err(_) => {}
    }
    let dirs = ["upper", "work", "root"].map(|name| changes.join(name));
    for dir in &dirs {
        let created = DirBuilder::new().recursive(true).mode(0o755).create(dir);
        created.map_err(|e| with_path(dir, &e))?;
    }
    Ok(dirs)
}

/// Performs one mount. `changes` is the directory of the writable layer, if there is one.
fn apply_mount(
    rootfs: &ContainerRoot,
    mount: &RootfsMount,
    opened: Option<&OwnedFd>,
    changes: Option<&Path>,
) -> io::Result<()> {
    let at = &mount.at;
    let restricted = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    match &mount.source {
        MountSource::Bind(bind) => {
            if bind.copied
                && let Some(changes) = changes
                && let Some(name) = at.file_name()
            {
                writable_layer::mount_copy(rootfs, at, &bind.path, &changes.join(name))
            } else {
                opened.map_or(Ok(()), |opened| rootfs.attach(at, opened))
            }
        }
        MountSource::SentFiles(_) => rootfs.attach(at, opened.ok_or(ErrorKind::NotFound)?),
        MountSource::Proc => rootfs.mount(at, "proc", restricted, c""),
        MountSource::ProcHidePid => rootfs.mount(at, "proc", restricted, c"hidepid=2"),
        MountSource::Sysfs { read_only: true } => {
            rootfs.mount(at, "sysfs", restricted | MountFlags::RDONLY, c"")
        }
        MountSource::Sysfs { read_only: false } => rootfs.mount(at, "sysfs", restricted, c""),
        MountSource::Devices {
            extra,
            mounted,
            groups,
            filtered,
        } => {
            let mut rules = devices::populate(rootfs, at, extra)?;
            rules.extend(devices::rules_for(mounted)?);
            if *filtered && devices::filter(&rules, groups)? {
                return Ok(());
            }
            devices::seal(rootfs, at, extra)
        }
        MountSource::Cgroups { groups, writable } => {
            cgroup_mounts::mount(rootfs, at, groups, *writable)
        }
        MountSource::Tmpfs { bytes } => {
            let options = CString::new(format!("mode=755,size={bytes}"))?;
            rootfs.mount(at, "tmpfs", restricted, &options)
        }
        MountSource::SharedMemory => {
            let flags = MountFlags::NOSUID | MountFlags::NODEV;
            rootfs.mount(at, "tmpfs", flags, c"mode=1777")
        }
        MountSource::MessageQueues if rootfs.find(at)?.is_none() => Ok(()),
        MountSource::MessageQueues => match rootfs.mount(at, "mqueue", restricted, c"") {
            // The kernel has no message queues.
            Err(e) if Errno::from_io_error(&e) == Some(Errno::NODEV) => Ok(()),
            mounted => mounted,
        },
        MountSource::Overlay { dir } => overlay_dir(rootfs, at, dir),
        MountSource::Masked => mask_path(rootfs, at),
        MountSource::ReadOnly => remount_read_only(rootfs, at),
    }
}

fn overlay_dir(rootfs: &ContainerRoot, at: &Path, dir: &Path) -> io::Result<()> {
    let Some(found) = rootfs.find(at)? else {
        return Ok(());
    };
    let added = rootfs.find(dir)?.ok_or(ErrorKind::NotFound)?;
    let mount_point = PathBuf::from(fd_path(&found));
    overlay::mount_layers(&[added, found], None, &mount_point)
}

fn mask_path(rootfs: &ContainerRoot, at: &Path) -> io::Result<()> {
    let Some(found) = rootfs.find(at)? else {
        return Ok(());
    };
    if mount_point_kind(&found)? == MountPointKind::Directory {
        let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        return Ok(mount(
            "tmpfs",
            fd_path(&found),
            "tmpfs",
            flags,
            c"mode=755,size=4k",
        )?);
    }
    let dev_null = BindMount::from_device(Path::new("/dev/null"));
    let dev_null = mount_points::open_bind(&dev_null, None)?;
    dev_null.map_or(Ok(()), |dev_null| attach_at(&dev_null, &found))
}

fn remount_read_only(rootfs: &ContainerRoot, at: &Path) -> io::Result<()> {
    let Some(found) = rootfs.find(at)? else {
        return Ok(());
    };
    attach_at(&clone_tree(&found, read_only(true))?, &found)
}

/// Makes `root` the root directory with `pivot_root(".", ".")`. That call stacks the old root on
/// top of the new one until it is unmounted, so the image needs no directory to hold the old root.
fn pivot_into(root: &OwnedFd) -> io::Result<()> {
    fchdir(root)?;
    pivot_root(".", ".")?;
    unmount(".", UnmountFlags::DETACH)?;
    Ok(chdir("/")?)
}
