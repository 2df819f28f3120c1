//! Finds the controllers that this host has mounted.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{FsWord, StatVfsMountFlags, statfs, statvfs};

use crate::host_problem::HostProblem;
use crate::{CgroupController, CgroupVersion};

/// `CGROUP_SUPER_MAGIC` and `CGROUP2_SUPER_MAGIC`.
const CGROUP_MAGICS: [FsWord; 2] = [0x0027_e0eb, 0x6367_7270];

/// The mount point of a cgroup controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CgroupMount {
    /// The controller.
    pub controller: CgroupController,
    /// The cgroup version of its hierarchy.
    pub hierarchy: CgroupVersion,
    /// Its directory.
    pub path: PathBuf,
}

/// Finds the controllers in the content of `/proc/self/mounts`. A v1 mount takes precedence,
/// because a controller mounted there is unavailable in v2.
pub(super) fn parse_mounts(text: &str) -> Vec<CgroupMount> {
    let mut found: Vec<CgroupMount> = Vec::new();
    let lines = || text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    for fields in lines() {
        if let [_, path, "cgroup", options, ..] = fields[..] {
            for controller in CgroupController::ALL {
                if options.split(',').any(|option| option == controller.name()) {
                    let path = PathBuf::from(path);
                    found.push(CgroupMount {
                        controller,
                        hierarchy: CgroupVersion::V1,
                        path,
                    });
                }
            }
        }
    }
    for fields in lines() {
        if let [_, path, "cgroup2", ..] = fields[..] {
            let offered = fs::read_to_string(Path::new(path).join("cgroup.controllers"));
            let offered = offered.unwrap_or_default();
            for controller in CgroupController::ALL {
                let known = found.iter().any(|mount| mount.controller == controller);
                if !known
                    && offered
                        .split_whitespace()
                        .any(|name| name == controller.name())
                {
                    let path = PathBuf::from(path);
                    found.push(CgroupMount {
                        controller,
                        hierarchy: CgroupVersion::V2,
                        path,
                    });
                }
            }
        }
    }
    found
}

/// Finds the controllers of this host.
pub fn mounts() -> Vec<CgroupMount> {
    // Mount paths are not necessarily valid UTF-8.
    let table = fs::read("/proc/self/mounts").unwrap_or_default();
    let mut found = parse_mounts(&String::from_utf8_lossy(&table));
    // The table also has mounts that a later one covers.
    found.retain(|mount| is_on_cgroup_fs(&mount.path));
    found
}

/// Whether a directory is a cgroup, or would be one if it were created.
pub(super) fn is_on_cgroup_fs(dir: &Path) -> bool {
    let nearest = dir.ancestors().find_map(|dir| statfs(dir).ok());
    nearest.is_some_and(|found| CGROUP_MAGICS.contains(&found.f_type))
}

pub(super) fn is_read_only(dir: &Path) -> bool {
    statvfs(dir).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Returns what keeps even an agent that runs as root from limiting its tasks. Changes nothing.
pub fn problems() -> Vec<HostProblem> {
    let mounts = mounts();
    let problem = |controller: CgroupController| {
        let name = controller.name();
        let Some(mount) = mounts.iter().find(|one| one.controller == controller) else {
            return Some(HostProblem {
                reason: "CgroupControllerMissing",
                message: format!(
                    "the cgroup controller {name} is missing, so tasks have no {name} limit"
                ),
                remedy: format!(
                    "mount cgroup2 at /sys/fs/cgroup, and boot without cgroup_disable={name} (on \
                     Raspberry Pi OS, with cgroup_enable={name})"
                ),
            });
        };
        let path = mount.path.display();
        is_read_only(&mount.path).then(|| HostProblem {
            reason: "CgroupReadOnly",
            message: format!("{path} is read-only, so tasks have no {name} limit"),
            remedy: format!(
                "run `mount -o remount,rw {path}`, or make the agent's container privileged"
            ),
        })
    };
    let all = CgroupController::ALL.into_iter();
    all.filter(|one| !one.is_for_containers())
        .filter_map(problem)
        .collect()
}
