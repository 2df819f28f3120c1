//! Attributes what happens in a pilot's cgroups to the index that runs.
//!
//! The kernel cannot reset its counts of OOM kills and refused forks. A pilot therefore ends once
//! one of them has changed, and each index starts with the counts of a new run.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::{ForkWatch, OomWatch, memory_cgroup, oom_cause, shared_bytes_after_oom};
use crate::edge::kernel::stat_file::{field, read_or_empty};
use crate::{ForkRefusal, OomScope, RunSpec};

/// Earlier indexes may keep the memory limit divided by this number from the next one.
const LEFTOVER_DIVISOR: u64 = 32;

/// The open counters of a pilot's cgroups.
#[derive(Debug)]
pub(in crate::edge::process) struct IndexMeter {
    memory: Option<MemoryCounters>,
    fork_watch: ForkWatch,
    /// The files that count refused forks, and their content at the pilot's start.
    fork_counters: Vec<(File, String)>,
}

/// What the cgroups show about the run of one index.
#[derive(Debug, Default)]
pub(in crate::edge::process) struct IndexMeasurement {
    pub(in crate::edge::process) oom: Option<OomScope>,
    pub(in crate::edge::process) fork_refusal: Option<ForkRefusal>,
    /// The shared memory, if much of it has contributed to the OOM kill.
    pub(in crate::edge::process) shared_bytes: Option<u64>,
    /// The most memory that the pilot has used so far, with its page cache.
    pub(in crate::edge::process) cgroup_peak_bytes: Option<u64>,
    /// Whether the cgroups can take no further index.
    pub(in crate::edge::process) is_spent: bool,
}

#[derive(Debug)]
struct MemoryCounters {
    cgroup: PathBuf,
    limit_bytes: Option<u64>,
    oom_watch: Option<OomWatch>,
    events: Option<File>,
    usage: Option<File>,
    peak: Option<File>,
}

impl IndexMeter {
    pub(in crate::edge::process) fn start(spec: &RunSpec) -> Self {
        let fork_watch = ForkWatch::start(&spec.cgroups);
        let paths = fork_watch.counter_files().into_iter();
        let files = paths.filter_map(|path| File::open(path).ok());
        let with_content = |file: File| {
            let content = read_text(&file);
            (file, content)
        };
        Self {
            memory: memory_cgroup(&spec.cgroups).map(|cgroup| MemoryCounters::open(cgroup, spec)),
            fork_counters: files.map(with_content).collect(),
            fork_watch,
        }
    }

    /// Measures a run whose processes have exited.
    pub(in crate::edge::process) fn measure(&self) -> IndexMeasurement {
        let memory = self.memory.as_ref().map(MemoryCounters::measure);
        let mut measurement = memory.unwrap_or_default();

        let mut counters = self.fork_counters.iter();
        if counters.any(|(file, before)| read_text(file) != *before) {
            measurement.fork_refusal = self.fork_watch.refusal();
            measurement.is_spent = true;
        }
        measurement
    }

    /// Whether the memory that indexes have left would hinder the next one.
    pub(in crate::edge::process) fn has_leftovers(&self) -> bool {
        self.memory
            .as_ref()
            .is_some_and(MemoryCounters::has_leftovers)
    }
}

impl MemoryCounters {
    fn open(cgroup: &Path, spec: &RunSpec) -> Self {
        let open = |names: [&str; 2]| {
            let mut paths = names.iter().map(|name| cgroup.join(name));
            paths.find_map(|path| File::open(path).ok())
        };
        Self {
            cgroup: cgroup.to_path_buf(),
            limit_bytes: spec.limits.memory_bytes,
            oom_watch: OomWatch::start(&spec.cgroups),
            events: open(["memory.events", "memory.oom_control"]),
            usage: open(["memory.current", "memory.usage_in_bytes"]),
            peak: open(["memory.peak", "memory.max_usage_in_bytes"]),
        }
    }

    fn measure(&self) -> IndexMeasurement {
        let events = self.events.as_ref().map(read_text).unwrap_or_default();
        // The open files are those of a cgroup that was removed before this index, and created again.
        let is_replaced = self.events.is_some() && events.is_empty();
        let oom = if is_replaced || field(&events, "oom_kill").unwrap_or(0) > 0 {
            oom_cause(&self.cgroup, self.oom_watch.as_ref())
        } else {
            None
        };
        IndexMeasurement {
            oom,
            fork_refusal: None,
            shared_bytes: oom.and_then(|_| shared_bytes_after_oom(&self.cgroup)),
            cgroup_peak_bytes: self.peak.as_ref().map(read_number),
            is_spent: is_replaced || oom.is_some(),
        }
    }

    /// Whether files in memory, or shared memory, would take a noticeable part of the next index's
    /// limit. The kernel reclaims the page cache when that index needs it.
    fn has_leftovers(&self) -> bool {
        let Some(limit_bytes) = self.limit_bytes else {
            return false;
        };
        let bytes_max = limit_bytes / LEFTOVER_DIVISOR;
        if self.usage.as_ref().map_or(0, read_number) <= bytes_max {
            return false;
        }
        let stat = read_or_empty(&self.cgroup.join("memory.stat"));
        let bytes = |name: &str| field(&stat, name).unwrap_or(0);
        bytes("shmem").max(bytes("unevictable")) > bytes_max
    }
}

/// Reads a small cgroup file with one system call.
fn read_text(file: &File) -> String {
    let mut buffer = [0; 512];
    let length = file.read_at(&mut buffer, 0).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

fn read_number(file: &File) -> u64 {
    read_text(file).trim().parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_oom_kill_or_files_in_memory_spend_the_cgroup() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(root.path().join(file), text).unwrap();
        write("memory.stat", "file 900\nshmem 0\n");
        write("memory.current", "900\n");
        write("memory.events", "oom 0\noom_kill 0\n");
        let mut spec = RunSpec {
            cgroups: vec![root.path().to_path_buf()],
            ..RunSpec::default()
        };
        spec.limits.memory_bytes = Some(1_000);
        let meter = IndexMeter::start(&spec);
        assert!(!meter.measure().is_spent && !meter.has_leftovers());

        write("memory.stat", "file 900\nshmem 500\n");
        assert!(meter.has_leftovers() && meter.measure().shared_bytes.is_none());

        write("memory.events", "oom 1\noom_kill 1\n");
        let killed = meter.measure();
        assert!(killed.is_spent && killed.oom == Some(OomScope::Limit));
        assert_eq!(killed.shared_bytes, Some(500));

        write("memory.peak", "9000\n");
        assert_eq!(meter.measure().shared_bytes, None);
    }
}
