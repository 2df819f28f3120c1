//! Finds out whether a run was refused a process, at its own limit or that of its namespace or agent.
//!
//! cgroup v1 counts a refusal in the cgroup of the process, whichever limit has caused it. Since Linux
//! 6.11, cgroup v2 counts it at that limit instead, and so does not say which run has suffered it.

use std::path::{Path, PathBuf};

use super::namespace::read_number;
use crate::ForkRefusal;
use crate::edge::kernel::stat_file::{field, read_or_empty};

/// The refused forks during one run.
#[derive(Debug)]
pub(crate) struct ForkWatch {
    /// The run's cgroup under the pids controller.
    cgroup: Option<PathBuf>,
    /// The count of the shared limits at the run's start, if the kernel counts there.
    shared_before: Option<u64>,
    /// The count of the containers whose cgroups are gone.
    in_containers: u64,
    /// That of the last container that has failed. A restart makes up for it.
    in_failure: u64,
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
            in_failure: 0,
        }
    }

    /// Counts the refusals in a container's own cgroups, before they are removed.
    pub(crate) fn add_container(&mut self, cgroups: &[PathBuf]) {
        self.in_containers += container_refusals(cgroups);
    }

    /// Like [`Self::add_container`], for one whose refusals matter only if the run fails.
    pub(crate) fn note_failure(&mut self, cgroups: &[PathBuf]) {
        self.in_failure = container_refusals(cgroups);
    }

    /// Call it if the run has succeeded.
    pub(crate) const fn forget_failure(&mut self) {
        self.in_failure = 0;
    }

    /// Returns the files without a change of which there is no refusal.
    pub(super) fn counter_files(&self) -> Vec<PathBuf> {
        let Some(cgroup) = &self.cgroup else {
            return Vec::new();
        };
        let mut files = vec![cgroup.join("pids.events")];
        if self.shared_before.is_some() {
            let shared = cgroup.ancestors().skip(1).take(2);
            files.extend(shared.map(|above| above.join("pids.events.local")));
        }
        files
    }

    /// Returns what is known, before the run's cgroups are removed.
    pub(crate) fn refusal(&self) -> Option<ForkRefusal> {
        let cgroup = self.cgroup.as_deref()?;
        let number = |file: &str| read_number(&cgroup.join(file));
        let in_run = refusals(cgroup, "pids.events")? + self.in_containers + self.in_failure;
        if let Some(before) = self.shared_before {
            if in_run > 0 {
                return number("pids.max").map(ForkRefusal::OwnLimit);
            }
            return (shared_refusals(cgroup)? > before).then_some(ForkRefusal::Possible);
        }
        if in_run == 0 {
            return None;
        }

        // The kernel records the peak since Linux 6.1.
        Some(match (number("pids.peak"), number("pids.max")) {
            (None, _) => ForkRefusal::Possible,
            (Some(peak), Some(limit)) if peak >= limit => ForkRefusal::OwnLimit(limit),
            (Some(_), _) => ForkRefusal::Certain,
        })
    }
}

fn container_refusals(cgroups: &[PathBuf]) -> u64 {
    let counts = cgroups.iter().map(|cgroup| refusals(cgroup, "pids.events"));
    counts.flatten().sum()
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
        let own = Some(ForkRefusal::OwnLimit(9));
        for (before, after, expected) in [
            (None, &[("u.0/pids.events", "max 0")][..], None),
            (
                None,
                &[refused, ("u.0/pids.peak", "3")],
                Some(ForkRefusal::Certain),
            ),
            (None, &[refused, ("u.0/pids.peak", "9")], own),
            (None, &[refused], Some(ForkRefusal::Possible)),
            (Some("max 2"), &[refused], own),
            (Some("max 2"), &[], None),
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
            write("u.0/pids.events", "max 0");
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
