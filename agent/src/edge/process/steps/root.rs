//! Gives a process files of its own: lays an image's layers over each other, mounts what belongs there, and
//! leaves the machine's files behind.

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

use super::devices;
use super::place::{self, Kind, Place, READ_ONLY, copy, kind, link, onto};
use super::users::Users;
use crate::edge::files::tree;
use crate::edge::kernel::raw::{self, Change};
use crate::task::tree::{Base, Bind, Mount, Source, Tree};

/// The kernel takes one page of options.
const OPTIONS_MAX: usize = 4_095;

/// Builds the tree in a mount namespace of its own and moves this process there.
pub(super) fn enter(tree: &Tree, users: Option<&Users>) -> io::Result<()> {
    raw::leave_namespaces(UnshareFlags::NEWNS)?;
    // Nothing that is mounted here reaches the machine.
    let inward = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", inward)?;
    let mask = umask(Mode::empty());
    let built = build(tree, users);
    umask(mask);
    built
}

fn build(tree: &Tree, users: Option<&Users>) -> io::Result<()> {
    // The sources are opened before anything covers them.
    let opened = tree.mounts.iter().map(|mount| open(mount, users));
    let opened: Vec<Option<OwnedFd>> = opened.collect::<io::Result<_>>()?;
    match users {
        Some(own) => own.in_their_name(|| furnish(tree, &opened, users)),
        None => furnish(tree, &opened, None),
    }
}

fn furnish(tree: &Tree, opened: &[Option<OwnedFd>], users: Option<&Users>) -> io::Result<()> {
    let mut place = bottom(&tree.base, users)?;
    let freeze = |all| Change {
        set: READ_ONLY,
        all,
        ..Change::default()
    };
    if tree.read_only && !tree.has_layers() {
        raw::change_mount(&place.root, freeze(true))?;
    }
    for (mount, opened) in tree.mounts.iter().zip(opened) {
        put(&place, mount, opened.as_ref()).map_err(|e| name(&mount.at, &e))?;
        let top = match opened {
            Some(opened) => Some(opened.try_clone()?),
            // The agent has chosen this path, and the task cannot change what it leads through.
            None if matches!(mount.source, Source::Memory { .. }) => place.find(&mount.at)?,
            None => None,
        };
        if let Some(own) = &mut place.own {
            own.extend(top.map(|top| (mount.at.clone(), top)));
        }
    }
    for folder in &tree.folders {
        let made = place.ensure(folder, Kind::Folder);
        made.map_err(|e| name(folder, &e))?;
    }
    if tree.has_layers() {
        if tree.read_only {
            raw::change_mount(&place.root, freeze(false))?;
        }
        leave(&place.root)?;
    }
    Ok(())
}

fn name(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn open(mount: &Mount, users: Option<&Users>) -> io::Result<Option<OwnedFd>> {
    let Source::Bind(bind) = &mount.source else {
        return Ok(None);
    };
    place::open(bind, users).map_err(|e| name(&bind.path.join(&bind.inner), &e))
}

/// Opens the root that everything else is mounted on.
fn bottom(base: &Base, users: Option<&Users>) -> io::Result<Place> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open = |path: &Path| rustix::fs::open(path, flags, Mode::empty());
    let Base::Layers { layers, changes } = base else {
        let own = Some(vec![]);
        let root = open(Path::new("/"))?;
        return Ok(Place { root, own });
    };
    let [upper, work, root, empty] = fresh(changes)?;
    let none = vec![empty];
    let lower = if layers.is_empty() { &none } else { layers };
    // By their descriptors the paths are short enough for some 200 layers, and may contain any letter. The
    // process does not learn where its files lie.
    let lower: io::Result<Vec<OwnedFd>> = lower
        .iter()
        .map(|layer| shown(open(layer), users).map_err(|e| name(layer, &e)))
        .collect();
    let lower = lower?;
    let links: Vec<String> = lower.iter().map(link).collect();
    let (upper, work) = (open(&upper)?, open(&work)?);
    // Nobody needs these changes after a crash of the machine, so nothing waits until they are on disk.
    let options = format!(
        "lowerdir={},upperdir={},workdir={},volatile",
        links.join(":"),
        link(&upper),
        link(&work)
    );
    if options.len() > OPTIONS_MAX {
        let message = format!(
            "the image has {} layers, too many for the kernel",
            links.len()
        );
        return Err(io::Error::other(message));
    }
    let options = CString::new(options)?;
    let flags = MountFlags::NODEV;
    match mount("overlay", &root, "overlay", flags, options.as_c_str()) {
        Err(Errno::INVAL) => {
            return Err(io::Error::other(
                "the kernel cannot lay layers over each other in the agent's data folder; if the agent runs in a \
                 container itself, that folder has to be a volume",
            ));
        }
        mounted => mounted?,
    }
    let root = open(&root)?;
    Ok(Place { root, own: None })
}

/// A layer as the run's users see it. Kernels before 6.15 take only layers that are mounted somewhere.
fn shown(layer: rustix::io::Result<OwnedFd>, users: Option<&Users>) -> io::Result<OwnedFd> {
    let layer = layer?;
    let Some(users) = users else {
        return Ok(layer);
    };
    let shifted = copy(&layer, Change::default())?;
    place::shift(&shifted, users)?;
    onto(&shifted, &layer).map(|()| shifted)
}

/// The folders `upper`, `work`, `root` and `empty`, without anything of an earlier start.
fn fresh(changes: &Path) -> io::Result<[PathBuf; 4]> {
    match tree::remove(changes) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(name(changes, &e)),
        Ok(()) | Err(_) => {}
    }
    let folders = ["upper", "work", "root", "empty"].map(|name| changes.join(name));
    for folder in &folders {
        let made = DirBuilder::new().recursive(true).mode(0o755).create(folder);
        made.map_err(|e| name(folder, &e))?;
    }
    Ok(folders)
}

fn put(place: &Place, mount: &Mount, opened: Option<&OwnedFd>) -> io::Result<()> {
    let at = &mount.at;
    let bare = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    match &mount.source {
        Source::Bind(_) => opened.map_or(Ok(()), |opened| place.attach(at, opened)),
        Source::Processes => place.mount(at, "proc", bare, c""),
        Source::OwnProcesses => place.mount(at, "proc", bare, c"hidepid=2"),
        Source::Kernel { read_only: true } => {
            place.mount(at, "sysfs", bare | MountFlags::RDONLY, c"")
        }
        Source::Kernel { read_only: false } => place.mount(at, "sysfs", bare, c""),
        Source::Devices { extra, groups } => devices::make(place, at, extra, groups),
        Source::Groups { groups } => show_groups(place, at, groups),
        Source::Memory { bytes } => {
            let options = CString::new(format!("mode=755,size={bytes}"))?;
            place.mount(at, "tmpfs", bare, &options)
        }
        Source::Hidden => hide(place, at),
        Source::Frozen => freeze(place, at),
    }
}

fn hide(place: &Place, at: &Path) -> io::Result<()> {
    let Some(found) = place.find(at)? else {
        return Ok(());
    };
    if kind(&found)? == Kind::Folder {
        let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        return Ok(mount(
            "tmpfs",
            link(&found),
            "tmpfs",
            flags,
            c"mode=755,size=4k",
        )?);
    }
    // Its owner, root in the image, could change its mode for the whole machine otherwise. It takes and gives nothing all
    // the same.
    let nothing = Bind {
        read_only: true,
        devices: true,
        ..Bind::of(Path::new("/dev/null"))
    };
    let nothing = place::open(&nothing, None)?;
    nothing.map_or(Ok(()), |nothing| onto(&nothing, &found))
}

fn freeze(place: &Place, at: &Path) -> io::Result<()> {
    let Some(found) = place.find(at)? else {
        return Ok(());
    };
    let change = Change {
        set: READ_ONLY,
        all: true,
        ..Change::default()
    };
    onto(&copy(&found, change)?, &found)
}

/// Programs read there how much memory and how many processors they have.
fn show_groups(place: &Place, at: &Path, groups: &[PathBuf]) -> io::Result<()> {
    if groups.is_empty() || place.find(at)?.is_none() {
        return Ok(());
    }
    let show = |group: &Path, at: &Path| {
        let bind = Bind {
            read_only: true,
            ..Bind::of(group)
        };
        place::open(&bind, None)?.map_or(Ok(()), |opened| place.attach(at, &opened))
    };
    if let Some(unified) = groups
        .iter()
        .find(|group| group.join("cgroup.controllers").exists())
    {
        return show(unified, at);
    }
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    place.mount(at, "tmpfs", flags, c"mode=755,size=64k")?;
    for group in groups {
        let known = CONTROLLERS
            .iter()
            .find(|(file, _)| group.join(file).exists());
        if let Some((_, controller)) = known {
            show(group, &at.join(controller))?;
        }
    }
    Ok(())
}

/// A file by which each controller of the first generation is known.
const CONTROLLERS: [(&str, &str); 4] = [
    ("memory.limit_in_bytes", "memory"),
    ("cpu.shares", "cpu"),
    ("devices.list", "devices"),
    ("pids.max", "pids"),
];

/// Makes this folder the root of everything. The machine's root is mounted over it for a moment, so that no folder
/// in the image has to be made for that.
fn leave(root: &OwnedFd) -> io::Result<()> {
    fchdir(root)?;
    pivot_root(".", ".")?;
    unmount(".", UnmountFlags::DETACH)?;
    Ok(chdir("/")?)
}
