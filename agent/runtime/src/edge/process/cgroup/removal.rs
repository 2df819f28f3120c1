//! Removes the cgroups of an agent that has stopped.
//!
//! Their place depends on the cgroup that the agent was started in, so the agent records it. A
//! search by name could find an agent that has the same data directory in a container.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{ALL_RUNS, Cgroups, destroy};
use crate::edge::files::run::RunDir;
use crate::edge::process::freezer;

/// The file in the data directory with the agent's parent cgroups, one in each line. It needs no
/// fsync, because no cgroup survives a reboot.
const RECORD: &str = "cgroups";

impl Cgroups {
    /// Removes the agent's parent cgroups if they are empty.
    pub fn close(&self) {
        if let Some(parent) = self.parent() {
            freezer::remove_leftovers(parent);
        }
        self.reconcile_namespaces();
        for (_, _, parent) in &self.parents {
            let _occupied = fs::remove_dir(parent);
        }
    }

    /// Records the parent cgroups for [`remove_all`].
    pub fn record(&self, data_dir: &Path) -> io::Result<()> {
        let parents = self.parents.iter();
        let lines = parents.map(|(_, _, parent)| parent.display().to_string());
        fs::write(data_dir.join(RECORD), lines.collect::<Vec<_>>().join("\n"))
    }
}

/// Kills the processes in the agent's cgroups, and removes the cgroups. Idempotent. The name of its
/// parent cgroups ends in `suffix`; the records of a copied data directory name those of another agent.
pub fn remove_all(data_dir: &Path, suffix: &str) -> io::Result<()> {
    let record = fs::read_to_string(data_dir.join(RECORD)).unwrap_or_default();
    let mut known: Vec<PathBuf> = record.lines().map(PathBuf::from).collect();
    // A run keeps its cgroups when the agent restarts elsewhere, and a full disk takes no record.
    for entry in fs::read_dir(data_dir.join("tasks"))? {
        let spec = RunDir::new(entry?.path()).spec_or_default();
        known.extend(spec.unwrap_or_default().cgroups);
    }
    let ancestors = known.iter().flat_map(|cgroup| cgroup.ancestors());
    let parents: BTreeSet<&Path> = ancestors
        .filter(|it| it.to_string_lossy().ends_with(suffix))
        .collect();
    for parent in parents {
        freezer::remove_leftovers(parent);
        destroy(&[parent.to_owned()]);
        if parent.exists() {
            let text = format!("the processes in {} do not exit", parent.display());
            return Err(io::Error::other(text));
        }
        if let Some(shared) = parent.parent().filter(|it| it.ends_with(ALL_RUNS)) {
            let _has_other_agents = fs::remove_dir(shared);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_agents_own_cgroups_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let [own, other] = ["stoa/a.1", "stoa/a.2"].map(|name| root.path().join(name));
        for dir in [own.join("run"), other.clone(), root.path().join("tasks")] {
            fs::create_dir_all(dir).unwrap();
        }
        let record = format!("{}\n{}", own.display(), other.display());
        fs::write(root.path().join(RECORD), record).unwrap();
        for _ in 0..2 {
            remove_all(root.path(), ".1").unwrap();
            assert!(!own.exists() && other.exists());
        }
    }
}
