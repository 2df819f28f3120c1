//! The cgroup that holds the runs of one namespace, and keeps process ids free for the other namespaces.
//!
//! It exists only in the hierarchy of the pids controller. On cgroup v2 that also shares out the CPU, among
//! siblings only. So a namespace's weight is the sum of its runs' weights, and its runs on revocable CPUs
//! have a second cgroup, which is idle as a whole.

use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};
use std::{fs, io};

use tracing::debug;

use super::{Cgroups, children, create_cgroup, ensure_dir};
use crate::edge::kernel::stat_file::read_or_empty;
use crate::limits::pid_shares::pid_shares;
use crate::{CgroupController, CgroupLimits, CgroupVersion, RunSpec, settings};

/// The prefix before the namespace in the name of its cgroup.
const PREFIX: &str = "ns_";

/// That of its second cgroup.
const IDLE_PREFIX: &str = "idle_";

/// The files with a CPU weight, and the kernel's maximum for each.
const WEIGHT_FILES: [(&str, u64); 2] = [("cpu.weight", 10_000), ("cpu.shares", 262_144)];

/// A start sums the weights of at most this many runs. Among more, a new one can wait for the next
/// [`Cgroups::reconcile_namespaces`].
const SUMMED_RUNS_MAX: usize = 64;

impl Cgroups {
    /// Returns the name of the namespace's cgroup that a new run belongs in. Critical Pods have none.
    pub(in crate::edge::process) fn namespace_cgroup(&self, spec: &RunSpec) -> Option<String> {
        let requests = spec.requests.as_ref();
        if requests.is_some_and(|requests| requests.is_critical) {
            return None;
        }
        let prefix = if spec.limits.is_idle && self.namespaces_have_cpu() {
            IDLE_PREFIX
        } else {
            PREFIX
        };
        Some(format!("{prefix}{}", spec.namespace))
    }

    /// Removes the cgroups of namespaces without runs, and updates the others.
    pub(super) fn reconcile_namespaces(&self) {
        let guard = self.lock_namespaces();
        for namespace in self.namespaces() {
            // The kernel refuses to remove a cgroup that has a child.
            let _has_runs = fs::remove_dir(namespace);
        }
        self.limit_namespaces();
        drop(guard);

        if self.namespaces_have_cpu() {
            for namespace in self.namespaces() {
                sum_weights(&namespace, usize::MAX);
            }
        }
    }

    /// Creates a run's cgroup for one controller, below that of its namespace.
    pub(super) fn create_in_namespace(
        &self,
        run: &Path,
        controller: CgroupController,
        hierarchy: CgroupVersion,
        limits: &CgroupLimits,
    ) -> io::Result<()> {
        let namespace = run.parent().unwrap_or(run);
        // Without the lock, the namespace's cgroup could be removed before it has this child.
        let guard = self.lock_namespaces();
        if ensure_dir(namespace)? {
            self.limit_namespaces();
        }
        if hierarchy == CgroupVersion::V2 {
            super::enable_for_children(namespace, controller)?;
        }
        ensure_dir(run)?;
        drop(guard);

        create_cgroup(run, controller, hierarchy, limits)?;
        if controller != CgroupController::Cpu {
            return Ok(());
        }
        if !is_idle(namespace) {
            sum_weights(namespace, SUMMED_RUNS_MAX);
            return Ok(());
        }
        let idle = CgroupLimits {
            is_idle: true,
            ..CgroupLimits::default()
        };
        super::write_settings(namespace, &settings(controller, hierarchy, &idle))
    }

    /// Returns the agent's parent cgroup under the pids controller.
    pub(super) fn namespaces_parent(&self) -> Option<&Path> {
        let mut parents = self.parents.iter();
        let (.., parent) = parents.find(|(own, ..)| *own == CgroupController::Pids)?;
        Some(parent)
    }

    /// Whether a cgroup is that of a namespace. The name of a run has a dot, which no namespace has.
    pub(super) fn is_namespace(&self, cgroup: &Path) -> bool {
        cgroup.parent() == self.namespaces_parent() && namespace_of(cgroup).is_some()
    }

    fn namespaces(&self) -> Vec<PathBuf> {
        let mut all = self.namespaces_parent().map(children).unwrap_or_default();
        all.retain(|cgroup| self.is_namespace(cgroup));
        all
    }

    /// Whether the CPU controller shares its hierarchy with the pids controller.
    fn namespaces_have_cpu(&self) -> bool {
        let parent = self.namespaces_parent();
        let mut parents = self.parents.iter();
        parents.any(|(own, _, dir)| *own == CgroupController::Cpu && Some(dir.as_path()) == parent)
    }

    /// Divides the agent's process ids among the namespaces.
    fn limit_namespaces(&self) {
        let parent = self.namespaces_parent();
        let Some(total) = parent.and_then(|parent| read_number(&parent.join("pids.max"))) else {
            return;
        };
        let cgroups = self.namespaces();
        let usage = |cgroup: &PathBuf| read_number(&cgroup.join("pids.current")).unwrap_or(0);
        let limits = pid_shares(total, &Vec::from_iter(cgroups.iter().map(usage)));
        for (cgroup, limit) in cgroups.iter().zip(limits) {
            if let Err(error) = fs::write(cgroup.join("pids.max"), limit.to_string()) {
                debug!(%error, "cannot limit the process ids in {} yet", cgroup.display());
            }
        }
    }

    pub(super) fn lock_namespaces(&self) -> MutexGuard<'_, ()> {
        self.namespaces_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

fn file_name(cgroup: &Path) -> Option<&str> {
    cgroup.file_name()?.to_str()
}

fn namespace_of(cgroup: &Path) -> Option<&str> {
    let name = file_name(cgroup)?;
    if name.contains('.') {
        return None;
    }
    name.strip_prefix(PREFIX)
        .or_else(|| name.strip_prefix(IDLE_PREFIX))
}

fn is_idle(namespace: &Path) -> bool {
    file_name(namespace).is_some_and(|name| name.starts_with(IDLE_PREFIX))
}

/// Sets a namespace's CPU weight to the sum of its runs' weights, unless it has more than `runs_max` runs.
fn sum_weights(namespace: &Path, runs_max: usize) {
    let runs = children(namespace);
    if is_idle(namespace) || runs.len() > runs_max {
        return;
    }
    for (file, weight_max) in WEIGHT_FILES {
        let weights = runs.iter().filter_map(|run| read_number(&run.join(file)));
        let sum: u64 = weights.sum();
        if sum > 0 {
            let _is_repeated = fs::write(namespace.join(file), sum.min(weight_max).to_string());
            return;
        }
    }
}

pub(super) fn read_number(file: &Path) -> Option<u64> {
    read_or_empty(file).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::CgroupMount;
    use super::*;

    fn open(root: &Path, hierarchy: CgroupVersion) -> Cgroups {
        let mount = |controller: CgroupController| CgroupMount {
            controller,
            hierarchy,
            path: match hierarchy {
                CgroupVersion::V1 => root.join(controller.name()),
                CgroupVersion::V2 => root.to_owned(),
            },
        };
        let cgroups = Cgroups::open(&CgroupController::ALL.map(mount), "a1");
        fs::write(cgroups.namespaces_parent().unwrap().join("pids.max"), "90").unwrap();
        cgroups
    }

    fn start(cgroups: &Cgroups, namespace: &str, run: &str, is_idle: bool) -> Vec<PathBuf> {
        let limits = CgroupLimits {
            cpu_request: 1_000,
            is_idle,
            ..CgroupLimits::default()
        };
        let spec = RunSpec {
            namespace: namespace.to_owned(),
            limits,
            ..RunSpec::default()
        };
        let namespace = cgroups.namespace_cgroup(&spec);
        let (directories, not_enforced) = cgroups.prepare(run, namespace.as_deref(), &spec.limits);
        assert!(not_enforced.is_empty(), "{not_enforced:?}");
        directories
    }

    #[test]
    fn the_limit_of_a_namespace_follows_the_others() {
        let root = tempfile::tempdir().unwrap();
        let cgroups = open(root.path(), CgroupVersion::V1);
        let parent = root.path().join("pids/stoa/a1");
        let limit = |name: &str| read_or_empty(&parent.join(name).join("pids.max"));

        let first = start(&cgroups, "a", "u.0", true);
        assert_eq!(first[0], root.path().join("cpu/stoa/a1/u.0"));
        assert_eq!(first[2], parent.join("ns_a/u.0"));
        assert_eq!(limit("ns_a"), "68");

        fs::write(parent.join("ns_a/pids.current"), "68").unwrap();
        start(&cgroups, "b", "v.0", false);
        assert_eq!(["ns_a", "ns_b"].map(limit), ["60", "15"]);

        // The files of a real cgroup do not keep it from being removed.
        fs::remove_dir_all(parent.join("ns_b")).unwrap();
        fs::create_dir(parent.join("ns_b")).unwrap();
        cgroups.reconcile_namespaces();
        assert!(!parent.join("ns_b").exists());
        assert_eq!(limit("ns_a"), "68");
    }

    #[test]
    fn on_v2_a_namespace_has_the_cpu_weight_of_its_runs() {
        let root = tempfile::tempdir().unwrap();
        let cgroups = open(root.path(), CgroupVersion::V2);
        let read = |file: &str| read_or_empty(&root.path().join("stoa/a1").join(file));

        let ended = start(&cgroups, "a", "u.0", false);
        start(&cgroups, "a", "v.0", false);
        start(&cgroups, "a", "w.0", true);
        assert_eq!(
            ["ns_a/cpu.weight", "idle_a/cpu.idle"].map(read),
            ["200", "1"]
        );
        assert_eq!(read("ns_a/pids.max"), "37");

        fs::remove_dir_all(&ended[0]).unwrap();
        cgroups.reconcile_namespaces();
        assert_eq!(
            ["ns_a/cpu.weight", "idle_a/cpu.weight"].map(read),
            ["100", "1"]
        );
    }

    #[test]
    fn runs_are_found_with_and_without_a_namespace() {
        let root = tempfile::tempdir().unwrap();
        let cgroups = open(root.path(), CgroupVersion::V2);
        let limits = CgroupLimits::default();
        let nested = start(&cgroups, "a", "u.0", false);
        let (flat, _) = cgroups.prepare("v.0", None, &limits);

        assert!(
            cgroups
                .orphans(|run| ["u.0", "v.0"].contains(&run))
                .is_empty()
        );
        assert_eq!(cgroups.orphans(|run| run == "v.0"), nested);
        assert_eq!(cgroups.orphans(|run| run == "u.0"), flat);
        assert!(cgroups.is_current(&nested) && cgroups.is_current(&flat));
    }
}
