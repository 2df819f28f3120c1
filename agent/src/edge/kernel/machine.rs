//! The machine: processors, memory, disk, name and limits.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;
use std::thread;

use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use tracing::warn;

use super::raw::{self, Change};
use crate::detect::{Found, parse_meminfo};
use crate::task::Abilities;

/// Measures this machine. What cannot be measured counts as absent.
pub(crate) fn measure(data_dir: &Path) -> Found {
    let disk =
        rustix::fs::statvfs(data_dir).map_or(0, |fs| fs.f_blocks.saturating_mul(fs.f_frsize));
    Found {
        cores: thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        memory_bytes: parse_meminfo(&fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        disk_bytes: disk,
    }
}

/// Allows this process as many descriptors as it may have, for every run takes one. Answers with
/// the limit before that, which is the one for commands.
pub(crate) fn widen_descriptors() -> Option<u64> {
    static BEFORE: OnceLock<Option<u64>> = OnceLock::new();
    *BEFORE.get_or_init(|| {
        let before = getrlimit(Resource::Nofile);
        let widest = Rlimit {
            current: before.maximum.or(Some(DESCRIPTORS_MAX)),
            maximum: before.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, widest) {
            warn!(%error, "cannot allow the agent more descriptors");
        }
        before.current
    })
}

/// What this machine can do for the processes of runs. It is tried once.
pub(crate) fn abilities() -> Abilities {
    static TRIED: OnceLock<Abilities> = OnceLock::new();
    let tried = TRIED.get_or_init(|| Abilities {
        open_files_max: None,
        users: geteuid().is_root(),
        mounts: try_to_mount().is_ok(),
        overlay: fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).is_ok(),
        filters: Path::new("/proc/sys/kernel/seccomp/actions_avail").exists(),
        user_namespaces: has_user_namespaces(),
        namespace_user_ids: ["uid_map", "gid_map"].into_iter().all(maps_namespace_users),
    });
    Abilities {
        open_files_max: getrlimit(Resource::Nofile).maximum,
        ..*tried
    }
}

/// The ids for the users of namespaces: the last block below 2^31, which systemd leaves unused. `useradd`, SSSD and
/// `hostUsers: false` take theirs from below.
pub(crate) const NAMESPACE_USER_IDS: Range<u32> = 0x7fff_0000..0x7fff_ffff;

/// False in a rootless container, whose root has only a few ids.
fn maps_namespace_users(file: &str) -> bool {
    // A kernel without user namespaces has no such file, and all ids.
    let Ok(map) = fs::read_to_string(Path::new("/proc/self").join(file)) else {
        return true;
    };
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let Range { start, end } = NAMESPACE_USER_IDS;
        matches!(numbers[..], [first, _, count] if first <= u64::from(start) && first + count >= u64::from(end))
    })
}

fn has_user_namespaces() -> bool {
    let most = std::fs::read_to_string("/proc/sys/user/max_user_namespaces");
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let numbers = release.split(|c: char| !c.is_ascii_digit());
    let version = numbers.take(2).map(|part| part.parse().unwrap_or(0_u32));
    most.is_ok_and(|most| most.trim() != "0") && version.ge([5, 19])
}

/// Makes a mount that is part of no file system, and changes it. It is gone on return.
fn try_to_mount() -> io::Result<()> {
    let memory = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&memory)?;
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let mount = fsmount(&memory, flags, MountAttrFlags::empty())?;
    let change = Change {
        set: MountAttrFlags::MOUNT_ATTR_RDONLY.bits().into(),
        ..Change::default()
    };
    raw::change_mount(&mount, change)
}

/// The kernel's default for the most that any process may have.
const DESCRIPTORS_MAX: u64 = 1 << 20;

/// The host's name, for the address that others reach the agent at.
pub(crate) fn hostname() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}
