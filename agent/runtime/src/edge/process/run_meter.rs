//! `RunMeter`: the CPU time and the peak memory of one run, or of one index.
//!
//! A cgroup's own peak includes the page cache, so a program that copies a large file seems to need
//! its whole limit. The kernel has no peak without it. But `wait4` has the exact peak of the largest
//! process, and samples of the cgroup have the sum of all. A short run takes no sample.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::usage::cgroup_cpu_us;
use crate::edge::kernel::clock;
use crate::edge::kernel::raw::ReapedChild;
use crate::edge::kernel::stat_file::{field, read_or_empty};

/// The time between two samples is the run's age divided by this, within the bounds below. So a young
/// run is measured closely, and an idle service hardly wakes its supervisor.
const AGE_DIVISOR: u64 = 4;
const INTERVAL_MS_MIN: u64 = 100;
const INTERVAL_MS_MAX: u64 = 10_000;

/// What some processes have used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessUsage {
    pub(super) cpu_us: u64,
    /// The largest peak.
    pub(super) peak_bytes: u64,
}

impl ProcessUsage {
    pub(super) fn add(&mut self, other: impl Into<Self>) {
        let other = other.into();
        self.cpu_us += other.cpu_us;
        self.peak_bytes = self.peak_bytes.max(other.peak_bytes);
    }

    /// Returns the peak for an exit record, unless nothing is known of it.
    pub(super) fn known_peak_bytes(self) -> Option<i64> {
        (self.peak_bytes > 0).then_some(self.peak_bytes.cast_signed())
    }
}

impl From<&ReapedChild> for ProcessUsage {
    fn from(child: &ReapedChild) -> Self {
        Self {
            cpu_us: child.cpu_us,
            peak_bytes: child.resident_bytes,
        }
    }
}

/// The samples of a run's cgroups.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunMeter {
    started_ms: u64,
    sample_at_ms: u64,
    /// The most memory that a sample had.
    sampled_bytes: u64,
    /// The CPU time of the first sample, and the highest. A pilot's cgroups count earlier indexes too.
    cpu_span_us: Option<(u64, u64)>,
}

impl RunMeter {
    pub(super) const fn new(started_ms: u64) -> Self {
        Self {
            started_ms,
            sample_at_ms: started_ms + INTERVAL_MS_MIN,
            sampled_bytes: 0,
            cpu_span_us: None,
        }
    }

    /// Returns when the next sample is due.
    pub(super) const fn wake_ms(&self) -> u64 {
        self.sample_at_ms
    }

    /// Returns true if a sample was due.
    pub(super) fn sample_if_due(&mut self, cgroups: &[PathBuf]) -> bool {
        let now_ms = clock::now_ms();
        if now_ms < self.sample_at_ms {
            return false;
        }
        let interval_ms = (now_ms - self.started_ms) / AGE_DIVISOR;
        self.sample_at_ms = now_ms + interval_ms.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
        self.sample(cgroups);
        true
    }

    fn sample(&mut self, cgroups: &[PathBuf]) {
        for cgroup in cgroups {
            let stat = read_or_empty(&cgroup.join("memory.stat"));
            self.sampled_bytes = self.sampled_bytes.max(unreclaimable_bytes(&stat));
        }
        let cpu_us = cgroup_cpu_us(cgroups);
        let (_, highest_us) = self.cpu_span_us.get_or_insert((cpu_us, cpu_us));
        *highest_us = cpu_us.max(*highest_us);
    }

    /// Returns the usage of a run whose processes have exited. `cgroup_peak_bytes` includes the page
    /// cache, but the kernel has reclaimed that before an OOM kill.
    pub(super) fn finish(
        mut self,
        cgroups: &[PathBuf],
        reaped: ProcessUsage,
        cgroup_peak_bytes: Option<u64>,
        is_oom_killed: bool,
    ) -> ProcessUsage {
        if self.cpu_span_us.is_some() {
            self.sample(cgroups);
        }
        // Nobody reaps the processes that are killed with their PID namespace.
        let sampled_us = self.cpu_span_us.map_or(0, |(first, last)| last - first);
        let peak_bytes = match cgroup_peak_bytes {
            Some(bytes) if is_oom_killed => bytes,
            // A process also counts the libraries that it shares with the host.
            Some(bytes) => reaped.peak_bytes.min(bytes),
            None => reaped.peak_bytes,
        };
        ProcessUsage {
            cpu_us: reaped.cpu_us.max(sampled_us),
            peak_bytes: peak_bytes.max(self.sampled_bytes),
        }
    }
}

/// Returns the anonymous and the shared memory in a `memory.stat` of cgroup v2 or v1.
fn unreclaimable_bytes(stat: &str) -> u64 {
    // Only the totals of v1 include the cgroups of containers.
    let bytes = |[v1, v2]: [&str; 2]| field(stat, v1).or_else(|| field(stat, v2)).unwrap_or(0);
    bytes(["total_rss", "anon"]) + bytes(["total_shmem", "shmem"])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const REAPED: ProcessUsage = ProcessUsage {
        cpu_us: 7,
        peak_bytes: 20,
    };

    #[test]
    fn the_peak_has_all_processes_and_no_page_cache() {
        for stat in [
            "anon 30
file 900
shmem 5
",
            "cache 900
rss 1
shmem 1
total_cache 900
total_rss 30
total_shmem 5
",
        ] {
            let root = tempfile::tempdir().unwrap();
            let write = |file: &str, text: &str| fs::write(root.path().join(file), text).unwrap();
            let cgroups = [root.path().to_path_buf()];
            let mut meter = RunMeter::new(0);
            write("memory.stat", stat);
            write(
                "cpu.stat",
                "usage_usec 1000
",
            );
            meter.sample(&cgroups);

            write("memory.stat", "");
            write(
                "cpu.stat",
                "usage_usec 1500
",
            );
            let usage = meter.finish(&cgroups, REAPED, Some(935), false);
            assert_eq!((usage.cpu_us, usage.peak_bytes), (500, 35));
        }
    }

    #[test]
    fn a_short_run_has_the_usage_of_its_processes() {
        let finish = |peak, is_killed| RunMeter::new(0).finish(&[], REAPED, peak, is_killed);
        assert_eq!(finish(Some(935), false), REAPED);
        assert_eq!(finish(None, false), REAPED);
        assert_eq!(finish(Some(4), false).peak_bytes, 4);
        assert_eq!(finish(Some(935), true).peak_bytes, 935);
    }
}
