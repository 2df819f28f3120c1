//! Host information: CPUs, memory, disk, hostname, resource limits and kernel features.

use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io, thread};

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use tracing::warn;

use super::raw::{self, MountChange};
use super::{app_armor, id_map, rootless};
use crate::HostFeatures;
use crate::detect::{DetectedResources, parse_meminfo};

/// Measures this host's resources. Anything that cannot be measured counts as absent.
pub fn measure(data_dir: &Path) -> DetectedResources {
    let disk = statvfs(data_dir).map_or(0, |fs| fs.f_blocks.saturating_mul(fs.f_frsize));
    DetectedResources {
        disk_bytes: disk,
        ..measure_size()
    }
}

/// Measures only the CPUs and the memory, and so waits for no disk.
pub fn measure_size() -> DetectedResources {
    DetectedResources {
        cores: thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        memory_bytes: parse_meminfo(&fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        disk_bytes: 0,
    }
}

/// Whether the file system of `path` is mounted `noexec`.
pub fn is_noexec(path: &Path) -> bool {
    statvfs(path).is_ok_and(|fs| fs.f_flag.contains(StatVfsMountFlags::NOEXEC))
}

/// Raises this process's soft file descriptor limit to the hard limit, since every run uses a
/// descriptor. Returns the original soft limit, which is the limit that the runs' commands get.
pub fn raise_nofile_limit() -> Option<u64> {
    static ORIGINAL: OnceLock<Option<u64>> = OnceLock::new();
    *ORIGINAL.get_or_init(|| {
        let before = getrlimit(Resource::Nofile);
        let widest = Rlimit {
            current: before.maximum.or(Some(NR_OPEN_DEFAULT)),
            maximum: before.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, widest) {
            warn!(%error, "cannot raise the agent's file descriptor limit");
        }
        before.current
    })
}

/// Returns the isolation features that this host supports. They are detected once and cached.
pub fn features() -> HostFeatures {
    static DETECTED: OnceLock<HostFeatures> = OnceLock::new();
    let detected = DETECTED.get_or_init(|| HostFeatures {
        open_files_max: None,
        users: geteuid().is_root(),
        mounts: try_to_mount().is_ok(),
        overlay: fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).is_ok(),
        seccomp: Path::new("/proc/sys/kernel/seccomp/actions_avail").exists(),
        app_armor: app_armor::is_enabled() && geteuid().is_root() && rootless::host().is_none(),
        user_namespaces: has_user_namespaces() && rootless::host().is_none(),
        rootless: rootless::host(),
        namespace_user_ids: id_map::covers(&NAMESPACE_USER_IDS),
    });
    HostFeatures {
        open_files_max: getrlimit(Resource::Nofile).maximum,
        ..*detected
    }
}

/// The UID range for per-namespace users. It is the last block of IDs below 2^31, and systemd
/// leaves that block unused. `useradd`, SSSD and `hostUsers: false` allocate lower IDs.
pub const NAMESPACE_USER_IDS: Range<u32> = 0x7fff_0000..0x7fff_ffff;

fn has_user_namespaces() -> bool {
    let max = std::fs::read_to_string("/proc/sys/user/max_user_namespaces");
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let numbers = release.split(|c: char| !c.is_ascii_digit());
    let version = numbers.take(2).map(|part| part.parse().unwrap_or(0_u32));
    max.is_ok_and(|max| max.trim() != "0") && version.ge([5, 19])
}

/// Tests whether the new mount API works, by creating and modifying a detached tmpfs mount. The
/// mount is gone on return.
fn try_to_mount() -> io::Result<()> {
    let memory = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&memory)?;
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let mount = fsmount(&memory, flags, MountAttrFlags::empty())?;
    let change = MountChange {
        set: MountAttrFlags::MOUNT_ATTR_RDONLY.bits().into(),
        ..MountChange::default()
    };
    raw::mount_setattr(&mount, change)
}

/// The kernel's default for `fs.nr_open`, the maximum number of open files per process.
const NR_OPEN_DEFAULT: u64 = 1 << 20;

/// Returns the hostname, used for the agent's advertised address.
pub fn hostname() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}
