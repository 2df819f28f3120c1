//! Creates missing cgroups again. Whenever the agent's service stops, systemd removes the empty ones
//! below it: that of a Pod in its backoff, of a pilot between two indexes, and their parents.
//!
//! The supervisor starts containers also while the agent is away, so it needs only the run's record.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::{ALL_RUNS, CgroupMount, Cgroups, container, join, mounts};
use crate::RunSpec;
use crate::container_spec::ProcessPlan;
use crate::edge::files::run::RunDir;

/// systemd may still be removing cgroups during the first attempt.
const RESTORES_MAX: u32 = 3;

/// Creates a container's cgroups, and moves this single-threaded process into them. They are safe from
/// then on, because they are not empty.
pub(in crate::edge::process) fn enter(dir: &RunDir, plan: &ProcessPlan) -> io::Result<()> {
    let try_enter = || {
        container::create(plan)?;
        plan.cgroups().iter().try_for_each(|cgroup| join(cgroup))
    };
    let mut entered = try_enter();
    if entered.as_ref().is_err_and(is_removed) {
        // The record has the limits of a Pod that has been resized.
        let spec = dir.spec()?.ok_or(ErrorKind::NotFound)?;
        let cgroups = Cgroups::of_run(&mounts(), &spec.cgroups);
        for _ in 0..RESTORES_MAX {
            entered = cgroups.ensure_run(&spec).and_then(|()| try_enter());
            if entered.is_ok() {
                break;
            }
        }
    }
    entered
}

/// The files of a removed cgroup that are still open fail with ENODEV.
fn is_removed(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(Errno::NODEV.raw_os_error())
}

impl Cgroups {
    /// Returns the parents of a run's cgroups. Creates nothing.
    fn of_run(mounts: &[CgroupMount], run: &[PathBuf]) -> Self {
        let is_parent = |dir: &&Path| dir.parent().is_some_and(|above| above.ends_with(ALL_RUNS));
        let parents = mounts.iter().filter_map(|mount| {
            let cgroup = run.iter().find(|dir| dir.starts_with(&mount.path))?;
            let parent = cgroup.ancestors().find(is_parent)?;
            Some((mount.controller, mount.hierarchy, parent.to_owned()))
        });
        Self {
            parents: parents.collect(),
            ..Self::default()
        }
    }

    fn restore(&self, spec: &RunSpec) -> io::Result<()> {
        let Some(name) = spec.cgroups.first().and_then(|dir| dir.file_name()) else {
            return Ok(());
        };
        let mut parents = spec.cgroups.iter().filter_map(|dir| dir.parent());
        let namespace = parents.find(|parent| self.is_namespace(parent));
        let namespace = namespace.and_then(|dir| dir.file_name()?.to_str());

        // Another process may have created the parents, but not yet enabled their controllers.
        self.create_parents();
        let (_, mut lost) = self.prepare(&name.to_string_lossy(), namespace, &spec.limits);
        // A note ends with its cause in parentheses, which may differ.
        lost.retain(|note| {
            let limit = note.split(" (").next().unwrap_or(note);
            !spec.not_enforced.iter().any(|old| old.starts_with(limit))
        });
        if lost.is_empty() {
            return Ok(());
        }
        for dir in &spec.cgroups {
            let _is_in_use = fs::remove_dir(dir);
        }
        Err(io::Error::other(lost.join("; ")))
    }

    /// Creates a run's missing cgroups and their parents, with their controllers and the run's limits.
    ///
    /// # Errors
    /// A limit that the run has had cannot be set.
    pub fn ensure_run(&self, spec: &RunSpec) -> io::Result<()> {
        if spec.cgroups.iter().all(|dir| dir.exists()) {
            return Ok(());
        }
        self.restore(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CgroupController, CgroupLimits, CgroupVersion};

    #[test]
    fn the_record_of_a_run_restores_every_level() {
        let root = tempfile::tempdir().unwrap();
        let mounts =
            [CgroupController::Memory, CgroupController::Pids].map(|controller| CgroupMount {
                controller,
                hierarchy: CgroupVersion::V2,
                path: root.path().to_owned(),
            });
        let limits = CgroupLimits {
            memory_bytes: Some(4_096),
            ..CgroupLimits::default()
        };
        let agent = Cgroups::open(&mounts, "a1");
        let read = |file: PathBuf| fs::read_to_string(file).unwrap();
        let remove_all = || fs::remove_dir_all(root.path().join(ALL_RUNS)).unwrap();

        for namespace in [Some("ns_a"), None] {
            // The agent's next run finds no parent either.
            remove_all();
            let (cgroups, not_enforced) = agent.prepare("u.0", namespace, &limits);
            assert_eq!(not_enforced, agent.not_enforced);
            let spec = RunSpec {
                cgroups,
                limits,
                ..RunSpec::default()
            };

            remove_all();
            let supervisor = Cgroups::of_run(&mounts, &spec.cgroups);
            supervisor.restore(&spec).unwrap();
            let run = &spec.cgroups[0];
            assert_eq!(read(run.join("memory.max")), "4096");
            let levels = run.ancestors().skip(1);
            for level in levels.take_while(|level| level.starts_with(root.path())) {
                assert_eq!(read(level.join("cgroup.subtree_control")), "+pids");
            }

            fs::remove_file(run.join("memory.max")).unwrap();
            fs::create_dir(run.join("memory.max")).unwrap();
            let refused = supervisor.restore(&spec).unwrap_err().to_string();
            assert!(refused.contains("no memory limit"), "{refused}");
        }
    }
}
