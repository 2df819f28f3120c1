//! Looks up the cgroups of processes and sockets, and the task runs that those cgroups belong to.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The cgroup v2 mount points on a hybrid host and on a unified host.
const MOUNTS: [&str; 2] = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"];

/// Cache of paths by cgroup id. The kernel never reuses an id or renames a v2 cgroup.
static PATHS: Mutex<BTreeMap<u64, String>> = Mutex::new(BTreeMap::new());
const PATHS_MAX: usize = 1_024;

/// The hierarchy number of cgroup v2 in `/proc/PID/cgroup`.
const V2: u32 = 0;

/// Returns the name (`UID.ATTEMPT`) of the task run that a cgroup belongs to. Agents name the
/// cgroup of a run `stoa/AGENT/UID.ATTEMPT`, or for a Pod `stoa/AGENT/podUID@UID.ATTEMPT`. The cgroup
/// of its namespace may lie between the two.
pub(super) fn run_name(path: &str) -> Option<&str> {
    let parts: Vec<&str> = path.split('/').collect();
    (0..parts.len()).rev().find_map(|at| {
        let run = match parts[at..] {
            ["stoa", _agent, namespace, run, ..] if is_namespace(namespace) => run,
            ["stoa", _agent, run, ..] => run,
            _ => return None,
        };
        let run = run.rsplit('@').next()?;
        let (_uid, attempt) = run.rsplit_once('.')?;
        attempt.parse::<u32>().is_ok().then_some(run)
    })
}

fn is_namespace(name: &str) -> bool {
    (name.starts_with("ns_") || name.starts_with("idle_")) && !name.contains('.')
}

/// Returns a process's cgroup in each hierarchy, by hierarchy number, or `None` if they cannot be
/// read.
pub(super) fn paths(pid: i32) -> Option<Vec<(u32, String)>> {
    let text = match fs::read(format!("/proc/{pid}/cgroup")) {
        Ok(text) => text,
        // A kernel without cgroups.
        Err(_) if !Path::new("/proc/self/cgroup").exists() => Vec::new(),
        Err(_) => return None,
    };
    let entry = |line: &str| {
        let mut fields = line.splitn(3, ':');
        Some((fields.next()?.parse().ok()?, fields.nth(1)?.to_owned()))
    };
    let text = String::from_utf8_lossy(&text);
    Some(text.lines().filter_map(entry).collect())
}

/// Returns the v2 cgroup of a process.
pub(super) fn of_process(pid: i32) -> Option<String> {
    let mut paths = paths(pid)?.into_iter();
    paths.find_map(|(hierarchy, path)| (hierarchy == V2).then_some(path))
}

/// Returns the path of the v2 cgroup with this id. Returns `None` for the root cgroup, because it
/// says nothing about where a socket was created. Before Linux 5.15, all sockets are reported in
/// the root cgroup once `net_cls` is in use.
pub(super) fn path_by_id(id: u64) -> Option<String> {
    let known = || PATHS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(path) = known().get(&id) {
        return Some(path.clone());
    }
    let mut mounts = MOUNTS.into_iter().map(Path::new);
    let mount = mounts.find(|mount| mount.join("cgroup.controllers").exists())?;
    let path = search(mount, id)?;
    let mut known = known();
    if known.len() >= PATHS_MAX {
        known.clear();
    }
    known.insert(id, path.clone());
    Some(path)
}

/// Searches below `mount` for the cgroup with this id and returns its path. The id of a cgroup is
/// the inode number of its directory.
fn search(mount: &Path, id: u64) -> Option<String> {
    if fs::metadata(mount).ok()?.ino() == id {
        return None;
    }
    let mut queue = VecDeque::from([PathBuf::new()]);
    while let Some(parent) = queue.pop_front() {
        let entries = fs::read_dir(mount.join(&parent)).into_iter().flatten();
        for entry in entries.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                let path = parent.join(entry.file_name());
                if entry.ino() == id {
                    return Some(format!("/{}", path.display()));
                }
                queue.push_back(path);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_path_identifies_its_run() {
        for (path, wanted) in [
            ("/stoa/a1/u-1.0", Some("u-1.0")),
            ("/docker/7f/stoa/a1/u-1.12/main", Some("u-1.12")),
            ("/stoa/a1/podp-2@u-1.0/main", Some("u-1.0")),
            ("/stoa/a1/ns_default/u-1.0", Some("u-1.0")),
            ("/stoa/a1/idle_stoa/podp-2@u-1.0/main", Some("u-1.0")),
            ("/stoa/a1/ns_default", None),
            ("/stoa/a1", None),
            ("/stoa/user.slice/session-1.scope", None),
            ("/system.slice/stoa.service", None),
            ("/", None),
        ] {
            assert_eq!(run_name(path), wanted, "{path}");
        }
    }
}
