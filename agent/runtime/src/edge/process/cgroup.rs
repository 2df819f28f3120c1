//! Cgroups (v1 and v2): finds the controllers, and creates and removes the cgroups of each run.

pub mod allocatable;
pub mod container;
pub mod delegation;
pub mod executor;
mod fork_watch;
mod index_meter;
mod mount_table;
mod namespace;
mod oom;
mod oom_watch;
pub mod removal;
mod restore;
mod sessions;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

pub(crate) use self::fork_watch::ForkWatch;
pub(super) use self::index_meter::{IndexMeasurement, IndexMeter};
pub use self::mount_table::{CgroupMount, mounts, problems};
pub(crate) use self::oom::{
    memory_cgroup, oom_cause, oom_kills, peak_memory_bytes, shared_bytes_after_oom,
};
pub(crate) use self::oom_watch::OomWatch;
pub(super) use self::restore::enter;
pub(super) use self::sessions::{SessionWatch, prevent_sessions};
use stoa_manifests::kinds::agent::{NO_CPU_LIMIT, NO_MEMORY_LIMIT};

use crate::edge::kernel::procs;
use crate::{CgroupController, CgroupLimits, CgroupSetting, CgroupVersion, settings};

/// The name of the cgroup that holds the parent cgroups of all agents.
const ALL_RUNS: &str = "stoa";

/// The parent cgroup of all runs, for each usable controller.
#[derive(Clone, Debug, Default)]
pub struct Cgroups {
    parents: Vec<(CgroupController, CgroupVersion, PathBuf)>,
    /// Descriptions of the limits that this host cannot enforce.
    pub not_enforced: Vec<String>,
    /// Held while the cgroups of namespaces are created or removed.
    namespaces_lock: Arc<Mutex<()>>,
}

impl Cgroups {
    /// Creates `<mount>/stoa/<name>` for every controller.
    pub fn open(mounts: &[CgroupMount], name: &str) -> Self {
        let mut cgroups = Self::default();
        for controller in CgroupController::ALL {
            let mount = mounts.iter().find(|mount| mount.controller == controller);
            let parent = mount
                .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the controller is not mounted"))
                .and_then(|mount| {
                    let parent = mount.path.join(ALL_RUNS).join(name);
                    create_parent(controller, mount.hierarchy, &parent)?;
                    Ok((mount.hierarchy, parent))
                });
            match parent {
                Ok((hierarchy, parent)) => cgroups.parents.push((controller, hierarchy, parent)),
                // These are not reported as missing. cgroup v2 has neither, and containers only have
                // the allowed device nodes anyway.
                Err(_) if controller.is_for_containers() => {}
                Err(e) => cgroups
                    .not_enforced
                    .push(describe_unenforced(controller, &e)),
            }
        }
        cgroups
    }

    /// Checks that the hierarchies are still usable. After an unmount, a cgroup and its limits would be
    /// a plain directory with plain files.
    ///
    /// # Errors
    /// A hierarchy is no longer mounted, or has become read-only.
    pub fn verify(&self) -> io::Result<()> {
        for (controller, _, parent) in &self.parents {
            let fault = if !mount_table::is_on_cgroup_fs(parent) {
                "no longer mounted"
            } else if !controller.is_for_containers() && mount_table::is_read_only(parent) {
                "read-only"
            } else {
                continue;
            };
            return Err(io::Error::other(format!(
                "the cgroup file system of {} is {fault}",
                parent.display()
            )));
        }
        Ok(())
    }

    /// Creates the parent cgroups again if one is missing.
    fn ensure_parents(&self) {
        // Without the lock, another thread could use a parent before it has its controllers.
        let _guard = self.lock_namespaces();
        let mut parents = self.parents.iter();
        if parents.any(|(controller, _, dir)| !controller.is_for_containers() && !dir.exists()) {
            self.create_parents();
        }
    }

    fn create_parents(&self) {
        for (controller, hierarchy, parent) in &self.parents {
            let _fails_each_run_too = create_parent(*controller, *hierarchy, parent);
        }
    }

    /// Creates a run's cgroups. `namespace` names the cgroup of its namespace. Returns their directories
    /// and descriptions of the limits that could not be set.
    pub(super) fn prepare(
        &self,
        run: &str,
        namespace: Option<&str>,
        limits: &CgroupLimits,
    ) -> (Vec<PathBuf>, Vec<String>) {
        self.ensure_parents();
        let mut directories = Vec::new();
        let mut not_enforced = self.not_enforced.clone();
        for (controller, hierarchy, parent) in &self.parents {
            let is_container = limits.few_devices || limits.per_container;
            let denies = limits.denies_devices && *controller == CgroupController::Devices;
            if controller.is_for_containers() && !is_container && !denies {
                continue;
            }
            let (directory, created) = match namespace {
                Some(namespace) if self.namespaces_parent() == Some(parent.as_path()) => {
                    let directory = parent.join(namespace).join(run);
                    let created =
                        self.create_in_namespace(&directory, *controller, *hierarchy, limits);
                    (directory, created)
                }
                Some(_) | None => {
                    let directory = parent.join(run);
                    let created = create_cgroup(&directory, *controller, *hierarchy, limits);
                    (directory, created)
                }
            };
            match created {
                Ok(()) if directories.contains(&directory) => {}
                Ok(()) => directories.push(directory),
                Err(e) => {
                    not_enforced.push(describe_unenforced(*controller, &e));
                    if !directories.contains(&directory) {
                        // No process will join this cgroup, so no supervisor would remove it.
                        let _never_created = fs::remove_dir(&directory);
                    }
                }
            }
        }
        (directories, not_enforced)
    }

    /// Whether a run's cgroups are below those of this agent.
    pub(super) fn is_current(&self, run: &[PathBuf]) -> bool {
        let is_own = |dir: &PathBuf| self.parents.iter().any(|(.., own)| dir.starts_with(own));
        run.iter().all(is_own) && !(run.is_empty() && self.has_cpu())
    }

    /// Whether runs get CPU weights.
    pub fn has_cpu(&self) -> bool {
        self.parents
            .iter()
            .any(|(one, ..)| *one == CgroupController::Cpu)
    }

    /// Returns the agent's parent cgroup under the first controller.
    pub(super) fn parent(&self) -> Option<&Path> {
        self.parents.first().map(|(_, _, parent)| parent.as_path())
    }

    /// Returns leftover cgroups: those whose run is unknown according to `is_known`.
    pub(crate) fn orphans(&self, is_known: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for (_, _, parent) in &self.parents {
            let (namespaces, mut runs): (Vec<_>, Vec<_>) = children(parent)
                .into_iter()
                .partition(|child| self.is_namespace(child));
            runs.extend(namespaces.iter().flat_map(|namespace| children(namespace)));
            for cgroup in runs {
                let name = cgroup.file_name().unwrap_or_default().to_string_lossy();
                let run = name.rsplit('@').next().unwrap_or_default();
                if !is_known(run) && !found.contains(&cgroup) {
                    found.push(cgroup);
                }
            }
        }
        found
    }
}

fn describe_unenforced(controller: CgroupController, error: &io::Error) -> String {
    let what = match controller {
        CgroupController::Cpu => NO_CPU_LIMIT,
        CgroupController::Memory => NO_MEMORY_LIMIT,
        CgroupController::Devices => {
            "devices: access is only restricted by their absence from /dev"
        }
        CgroupController::Pids => "pids: no process limit",
        CgroupController::CpuAccounting => "cpus: usage omits processes that have exited",
    };
    format!("{what} ({error})")
}

/// Creates `TOP/stoa/NAME`.
fn create_parent(
    controller: CgroupController,
    hierarchy: CgroupVersion,
    parent: &Path,
) -> io::Result<()> {
    if controller.is_for_containers() {
        // This parent cgroup is created later, for the first run that needs it.
        return Ok(());
    }
    fs::create_dir_all(parent)?;
    if hierarchy == CgroupVersion::V2
        && let Some(all_runs) = parent.parent()
        && let Some(top) = all_runs.parent()
    {
        delegation::move_processes_to_leaf(top)?;
        // Every ancestor of a cgroup must enable the controller for its children.
        for level in [top, all_runs, parent] {
            enable_for_children(level, controller)?;
        }
        if controller == CgroupController::Cpu {
            // With the default weight, all runs together would compete as one core does.
            let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
            let limits = CgroupLimits {
                cpu_request: cores * 1_000,
                ..CgroupLimits::default()
            };
            write_settings(all_runs, &settings(controller, hierarchy, &limits))?;
        }
    }
    Ok(())
}

fn enable_for_children(cgroup: &Path, controller: CgroupController) -> io::Result<()> {
    let enable = format!("+{}", controller.name());
    fs::write(cgroup.join("cgroup.subtree_control"), enable)
}

fn create_cgroup(
    dir: &Path,
    controller: CgroupController,
    hierarchy: CgroupVersion,
    limits: &CgroupLimits,
) -> io::Result<()> {
    if controller.is_for_containers()
        && let Some(parent) = dir.parent()
    {
        fs::create_dir_all(parent)?;
    }
    ensure_dir(dir)?;
    if limits.per_container && hierarchy == CgroupVersion::V2 {
        enable_for_children(dir, controller)?;
    }
    write_settings(dir, &settings(controller, hierarchy, limits))
}

fn write_settings(cgroup: &Path, settings: &[CgroupSetting]) -> io::Result<()> {
    for CgroupSetting {
        file,
        value,
        required,
    } in settings
    {
        match fs::write(cgroup.join(file), value) {
            Err(e) if *required => {
                return Err(io::Error::new(e.kind(), format!("{file}={value}: {e}")));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Like [`write_settings`], for a cgroup that may have limits already. On cgroup v1 the memory limit
/// cannot exceed the limit for memory and swap together, so the two are raised in reverse order.
fn update_settings(cgroup: &Path, mut settings: Vec<CgroupSetting>) -> io::Result<()> {
    write_settings(cgroup, &settings).or_else(|_rejected| {
        settings.reverse();
        write_settings(cgroup, &settings)
    })
}

/// Whether a cgroup belongs to cgroup v2.
pub(super) fn is_v2(cgroup: &Path) -> bool {
    cgroup.join("cgroup.controllers").exists()
}

/// Returns true if the directory is new.
fn ensure_dir(path: &Path) -> io::Result<bool> {
    match fs::create_dir(path) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(false),
        other => other.map(|()| true),
    }
}

/// Moves this single-threaded process into a cgroup.
///
/// On cgroup v1, this moves only the calling thread, because that is faster. To move a whole
/// process, the kernel waits milliseconds for all CPUs and blocks every fork and exit on the host
/// in the meantime.
pub(crate) fn join(cgroup: &Path) -> io::Result<()> {
    CgroupMembers::open(cgroup)?.join()
}

/// The open file through which a process joins a cgroup.
#[derive(Debug)]
pub(super) struct CgroupMembers(File);

impl CgroupMembers {
    pub(super) fn open(cgroup: &Path) -> io::Result<Self> {
        let open = |name: &str| File::options().write(true).open(cgroup.join(name));
        match open("tasks") {
            Err(e) if e.kind() == ErrorKind::NotFound => open("cgroup.procs"),
            threads => threads,
        }
        .map(Self)
    }

    /// Moves the calling process, which need not be the one that opened the file.
    pub(super) fn join(&self) -> io::Result<()> {
        (&self.0).write_all(b"0")
    }
}

/// Returns the PIDs in a cgroup and its descendants.
pub fn pids(cgroup: &Path) -> Vec<i32> {
    subtree(cgroup)
        .iter()
        .flat_map(|one| own_pids(one))
        .collect()
}

/// Returns the cgroup at or below `top` that holds a process.
pub(super) fn find_process(top: &Path, pid: i32) -> Option<PathBuf> {
    subtree(top)
        .into_iter()
        .find(|one| own_pids(one).contains(&pid))
}

/// Returns a cgroup and its descendants, parents before children.
fn subtree(cgroup: &Path) -> Vec<PathBuf> {
    let mut all = vec![cgroup.to_path_buf()];
    let mut next = 0;
    while let Some(parent) = all.get(next) {
        all.extend(children(parent));
        next += 1;
    }
    all
}

fn children(cgroup: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
    let cgroups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    cgroups.map(|entry| entry.path()).collect()
}

/// Returns the memory that a cgroup uses, without inactive page cache. `read` returns the content
/// of one of its files.
pub(super) fn working_set(read: &impl Fn(&str) -> String) -> u64 {
    let number = |file: &str| read(file).trim().parse::<u64>().unwrap_or(0);
    let memory = number("memory.current").max(number("memory.usage_in_bytes"));
    let stat = read("memory.stat");
    let field = |name: &str| {
        let mut lines = stat.lines();
        lines.find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
    };
    // Cgroup v1 calls the value that includes child cgroups `total_inactive_file`. Cgroup v2 calls
    // it `inactive_file`.
    let files = field("total_inactive_file ").or_else(|| field("inactive_file "));
    memory.saturating_sub(files.unwrap_or(0))
}

fn own_pids(cgroup: &Path) -> Vec<i32> {
    let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Number of attempts to remove a busy cgroup, and the interval between attempts. A killed process
/// leaves its cgroup shortly after it is reaped.
const REMOVE_TRIES: u32 = 50;
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Kills the remaining processes in these cgroups and removes the cgroups. A cgroup that stays busy
/// is left until the agent restarts.
pub(crate) fn destroy(cgroups: &[PathBuf]) {
    for cgroup in cgroups {
        // Most are empty by now, or gone.
        if fs::remove_dir(cgroup)
            .err()
            .is_none_or(|e| e.kind() == ErrorKind::NotFound)
        {
            continue;
        }
        for attempt in 0..REMOVE_TRIES {
            procs::kill_all(&own_pids(cgroup));
            match fs::remove_dir(cgroup) {
                Err(e) if e.kind() != ErrorKind::NotFound && attempt + 1 < REMOVE_TRIES => {
                    destroy_children(cgroup);
                    thread::sleep(REMOVE_RETRY_INTERVAL);
                }
                Ok(()) | Err(_) => break,
            }
        }
    }
}

/// Makes one attempt to remove the child cgroups that the run created, deepest first. Kills their
/// processes before each removal.
fn destroy_children(cgroup: &Path) {
    for inner in subtree(cgroup).iter().skip(1).rev() {
        procs::kill_all(&own_pids(inner));
        let _occupied = fs::remove_dir(inner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CgroupLimits = CgroupLimits {
        cpu_request: 500,
        is_idle: false,
        cpu_limit: Some(250),
        memory_bytes: Some(1 << 26),
        pids_max: 64,
        few_devices: false,
        denies_devices: false,
        oom_group: false,
        expects_oom_kills: false,
        per_container: false,
    };

    fn read(path: &Path) -> String {
        fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
    }

    #[test]
    fn controllers_are_found_in_v1_and_v2() {
        let root = tempfile::tempdir().unwrap();
        let unified = root.path().join("unified");
        fs::create_dir(&unified).unwrap();
        fs::write(unified.join("cgroup.controllers"), "cpu io pids\n").unwrap();
        let text = format!(
            "tmpfs /sys tmpfs rw 0 0\ncgroup /c/cpu cgroup rw,cpu,cpuacct 0 0\n\
             cgroup /c/cpuset cgroup rw,cpuset 0 0\ncgroup2 {} cgroup2 rw 0 0\n",
            unified.display()
        );
        let found = mount_table::parse_mounts(&text);
        let brief: Vec<_> = found.iter().map(|m| (m.controller, m.hierarchy)).collect();
        assert_eq!(
            brief,
            [
                (CgroupController::Cpu, CgroupVersion::V1),
                (CgroupController::CpuAccounting, CgroupVersion::V1),
                (CgroupController::Pids, CgroupVersion::V2)
            ]
        );
        let cgroups = Cgroups::open(&found[2..], "a1");
        assert_eq!(cgroups.not_enforced.len(), 2, "{:?}", cgroups.not_enforced);
        assert!(cgroups.not_enforced[0].starts_with("cpus:"));
    }

    #[test]
    fn v1_files_hold_the_limits() {
        let root = tempfile::tempdir().unwrap();
        let mount = |controller: CgroupController| CgroupMount {
            controller,
            hierarchy: CgroupVersion::V1,
            path: root.path().join(controller.name()),
        };
        let cgroups = Cgroups::open(&CgroupController::ALL.map(mount), "a1");
        let (directories, not_enforced) = cgroups.prepare("u.0", None, &LIMITS);
        assert!(not_enforced.is_empty(), "{not_enforced:?}");
        assert_eq!(directories.len(), 3);
        assert_eq!(read(&directories[0].join("cpu.shares")), "512");
        assert_eq!(read(&directories[0].join("cpu.cfs_quota_us")), "25000");
        assert_eq!(
            read(&directories[1].join("memory.limit_in_bytes")),
            "67108864"
        );
        assert_eq!(read(&directories[2].join("pids.max")), "64");
        assert_eq!(cgroups.orphans(|name| name == "u.0"), Vec::<PathBuf>::new());
        assert_eq!(cgroups.orphans(|_| false), directories);
    }

    #[test]
    fn a_plain_directory_is_no_cgroup() {
        let root = tempfile::tempdir().unwrap();
        let mount = CgroupMount {
            controller: CgroupController::Memory,
            hierarchy: CgroupVersion::V1,
            path: root.path().to_owned(),
        };
        let error = Cgroups::open(&[mount], "a1").verify().unwrap_err();
        assert!(error.to_string().ends_with("no longer mounted"), "{error}");
        assert_eq!(join(root.path()).unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[test]
    fn child_cgroups_are_removed_with_the_run() {
        let root = tempfile::tempdir().unwrap();
        let cgroup = root.path().join("u.0");
        for inner in ["a/b/c", "d"] {
            fs::create_dir_all(cgroup.join(inner)).unwrap();
        }
        destroy(std::slice::from_ref(&cgroup));
        assert!(!cgroup.exists());
    }

    #[test]
    fn v2_has_one_directory_and_enables_subtree_controllers() {
        let root = tempfile::tempdir().unwrap();
        let mount = |controller| {
            let path = root.path().to_path_buf();
            CgroupMount {
                controller,
                hierarchy: CgroupVersion::V2,
                path,
            }
        };
        let cgroups = Cgroups::open(&CgroupController::ALL.map(mount), "a1");
        let (directories, not_enforced) = cgroups.prepare("u.0", None, &LIMITS);
        assert_eq!((directories.len(), not_enforced.len()), (1, 0));
        assert_eq!(read(&directories[0].join("cpu.max")), "25000 100000");
        assert_eq!(read(&directories[0].join("memory.max")), "67108864");
        assert_eq!(
            read(&root.path().join("stoa/cgroup.subtree_control")),
            "+pids"
        );
        fs::write(
            directories[0].join("memory.events"),
            "low 0\noom 2\noom_kill 1\n",
        )
        .unwrap();
        assert_eq!(
            oom_cause(&directories[0], None),
            Some(crate::OomScope::Limit)
        );
        assert_eq!(oom_kills(&directories[0]), 1);
    }
}
