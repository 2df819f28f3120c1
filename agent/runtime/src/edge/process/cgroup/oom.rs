//! Reads how much memory a cgroup has needed, whether the OOM killer has acted in it, and why.

use std::fs;
use std::path::{Path, PathBuf};

use super::oom_watch::OomWatch;
use crate::edge::kernel::raw;
use crate::edge::kernel::stat_file::{field, read_or_empty};
use crate::{OomScope, oom_scope};

/// The size of the batches in which the kernel charges memory. The peak usage of a cgroup that
/// hit its limit can be this far below the limit.
const CHARGE_BATCH_PAGES: u64 = 64;

/// Returns the one of these cgroups that has the memory controller.
pub(crate) fn memory_cgroup(cgroups: &[PathBuf]) -> Option<&Path> {
    let mut all = cgroups.iter().map(PathBuf::as_path);
    all.find(|cgroup| cgroup.join("memory.stat").exists())
}

/// Returns the scope of the memory shortage if the OOM killer killed a process in the cgroup, or
/// `None` otherwise. On cgroup v1 without `watch`, a limit that was ever reached counts as the cause.
pub(crate) fn oom_cause(cgroup: &Path, watch: Option<&OomWatch>) -> Option<OomScope> {
    if oom_kills(cgroup) == 0 {
        return None;
    }
    let text = |file: &str| fs::read_to_string(cgroup.join(file)).unwrap_or_default();
    if let Some(watch) = watch {
        return oom_scope(&text("memory.oom_control"), watch.own_ooms());
    }

    let number = |file: &str| text(file).trim().parse::<u64>().unwrap_or(0);
    // With swap accounting, a v1 cgroup hits the combined memory and swap limit first. Some kernels
    // then increment neither of the two `failcnt` counters, but the peak usage still shows that the
    // limit was reached.
    let limit = number("memory.limit_in_bytes");
    let batch_bytes = CHARGE_BATCH_PAGES * raw::page_bytes();
    let is_reached = limit > 0 && number("memory.max_usage_in_bytes") + batch_bytes >= limit;
    let hits = number("memory.failcnt") + number("memory.memsw.failcnt") + u64::from(is_reached);
    oom_scope(&text("memory.events"), 0).or_else(|| oom_scope(&text("memory.oom_control"), hits))
}

/// Returns the most memory that the cgroup has used, with its page cache. cgroup v2 records it since
/// Linux 5.19.
pub(crate) fn peak_memory_bytes(cgroup: &Path) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(cgroup.join(file)).ok();
    let text = read("memory.peak").or_else(|| read("memory.max_usage_in_bytes"))?;
    text.trim().parse().ok().filter(|bytes| *bytes > 0)
}

/// Returns the cgroup's shared memory and files in a tmpfs, if it has had an OOM kill, and they are at
/// least a quarter of its peak.
pub(crate) fn shared_bytes_after_oom(cgroup: &Path) -> Option<u64> {
    if oom_kills(cgroup) == 0 {
        return None;
    }
    let stat = read_or_empty(&cgroup.join("memory.stat"));
    // On cgroup v1, only the `total_` values include child cgroups.
    let bytes = field(&stat, "total_shmem").or_else(|| field(&stat, "shmem"))?;
    (bytes > peak_memory_bytes(cgroup).unwrap_or(0) / 4).then_some(bytes)
}

/// Returns the number of OOM kills in the cgroup.
pub(crate) fn oom_kills(cgroup: &Path) -> u64 {
    let count = |file: &str| {
        let text = fs::read_to_string(cgroup.join(file)).ok()?;
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse::<u64>().ok())
    };
    let count = count("memory.events").or_else(|| count("memory.oom_control"));
    count.unwrap_or(0)
}
