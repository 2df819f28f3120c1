//! Finds out whether a run was refused a process because its namespace or its agent had too many.
//!
//! cgroup v1 counts a refusal in the cgroup of the process, whichever limit has caused it. Since Linux
//! 6.11, cgroup v2 counts it at that limit instead, and so does not say which run has suffered it.

use std::path::{Path, PathBuf};

use super::namespace::read_number;
use crate::ForkRefusal;
use crate::edge::process::usage::{field, read_or_empty};

/// The refused forks during one run.
#[derive(Debug)]
pub(crate) struct ForkWatch {
    /// The run's cgroup under the pids controller.
    cgroup: Option<PathBuf>,
    /// The count of the shared limits at the run's start, if the kernel counts there.
    shared_before: Option<u64>,
    /// The count of the containers whose cgroups are gone.
    in_containers: u64,
}

impl ForkWatch {
    pub(crate) fn start(cgroups: &[PathBuf]) -> Self {
        // On cgroup v1, that of the pids controller is among the last.
        let mut all = cgroups.iter().rev();
        let cgroup = all.find(|cgroup| cgroup.join("pids.max").exists());
        Self {
            shared_before: cgroup.and_then(|cgroup| shared_refusals(cgroup)),
            cgroup: cgroup.cloned(),
            in_containers: 0,
        }
    }

    /// Counts the refusals in a container's own cgroups, before they are removed.
    pub(crate) fn add_container(&mut self, cgroups: &[PathBuf]) {
        let counts = cgroups
            .iter()
            .filter_map(|cgroup| refusals(cgroup, "pids.events"));
        self.in_containers += counts.sum::<u64>();
    }

    /// Returns the files without a change of which there is no refusal.
    pub(super) fn counter_files(&self) -> Vec<PathBuf> {
        let Some(cgroup) = &self.cgroup else {
            return Vec::new();
        };
        if self.shared_before.is_none() {
            return vec![cgroup.join("pids.events")];
        }
        let shared = cgroup.ancestors().skip(1).take(2);
        shared
            .map(|above| above.join("pids.events.local"))
            .collect()
    }

    /// Returns what is known, before the run's cgroups are removed.
    pub(crate) fn refusal(&self) -> Option<ForkRefusal> {
        let cgroup = self.cgroup.as_deref()?;
        if let Some(before) = self.shared_before {
            return (shared_refusals(cgroup)? > before).then_some(ForkRefusal::Possible);
        }
        if refusals(cgroup, "pids.events")? + self.in_containers == 0 {
            return None;
        }

        // The kernel records the peak since Linux 6.1.
        let Some(peak) = read_number(&cgroup.join("pids.peak")) else {
            return Some(ForkRefusal::Possible);
        };
        // A task that reaches its own limit does so on every agent, and its exit code decides.
        let own_limit = read_number(&cgroup.join("pids.max")).unwrap_or(u64::MAX);
        (peak < own_limit).then_some(ForkRefusal::Certain)
    }
}

/// Returns the refusals at the limits of the run's namespace and agent.
fn shared_refusals(run: &Path) -> Option<u64> {
    let mut above = run.ancestors().skip(1);
    let count = |cgroup: &Path| refusals(cgroup, "pids.events.local");
    Some(count(above.next()?)? + above.next().and_then(count).unwrap_or(0))
}

fn refusals(cgroup: &Path, file: &str) -> Option<u64> {
    field(&read_or_empty(&cgroup.join(file)), "max")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_refusal_is_certain_only_if_it_is_counted_in_the_run() {
        let refused = ("u.0/pids.events", "max 1");
        for (before, after, expected) in [
            (None, &[("u.0/pids.events", "max 0")][..], None),
            (
                None,
                &[refused, ("u.0/pids.peak", "3")],
                Some(ForkRefusal::Certain),
            ),
            (None, &[refused, ("u.0/pids.peak", "9")], None),
            (None, &[refused], Some(ForkRefusal::Possible)),
            (Some("max 2"), &[refused], None),
            (
                Some("max 2"),
                &[("pids.events.local", "max 3")],
                Some(ForkRefusal::Possible),
            ),
        ] {
            let root = tempfile::tempdir().unwrap();
            let namespace = root.path().join("ns_a");
            let write = |file: &str, text: &str| fs::write(namespace.join(file), text).unwrap();
            fs::create_dir_all(namespace.join("u.0")).unwrap();
            write("u.0/pids.max", "9");
            if let Some(text) = before {
                write("pids.events.local", text);
            }
            let watch = ForkWatch::start(&[namespace.join("u.0")]);
            for (file, text) in after {
                write(file, text);
            }
            assert_eq!(watch.refusal(), expected, "{after:?}");
        }
    }
}
