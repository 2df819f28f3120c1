//! Reads the CPU time and memory use of processes from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use stoa_harness::measurement::to_f64;
use stoa_harness::{TestError, TestResult, process};

/// `/proc` reports CPU time in units of 10 ms (`USER_HZ`), whatever the kernel's tick rate.
const TICK: Duration = Duration::from_millis(10);

/// Resource usage over an interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProcessUsage {
    /// Total CPU time of all members.
    pub(super) servers: Duration,
    /// CPU time of this process.
    pub(super) client: Duration,
    /// Memory of the largest member at the end.
    pub(super) anonymous_mb: f64,
}

impl ProcessUsage {
    /// Formats the CPU time of servers and client per operation, in microseconds.
    pub(super) fn format_per_op(&self, count: usize) -> String {
        let us = |time: Duration| time.as_secs_f64() * 1e6 / to_f64(count.max(1));
        let (servers, client) = (us(self.servers), us(self.client));
        format!("CPU time per operation: servers {servers:.2} us, client {client:.2} us")
    }
}

/// Cumulative CPU time.
#[derive(Clone, Copy, Debug)]
pub(super) struct CpuTimes {
    servers: Duration,
    client: Duration,
}

/// Returns the CPU time of the servers and of this process.
pub(super) fn cpu_times(servers: &[u32]) -> TestResult<CpuTimes> {
    Ok(CpuTimes {
        servers: servers
            .iter()
            .map(|pid| cpu_time(*pid))
            .sum::<TestResult<_>>()?,
        client: cpu_time(std::process::id())?,
    })
}

/// Returns the CPU time used since `before`, and the current anonymous memory.
pub(super) fn since(before: &CpuTimes, servers: &[u32]) -> TestResult<ProcessUsage> {
    let now = cpu_times(servers)?;
    Ok(ProcessUsage {
        servers: now.servers.saturating_sub(before.servers),
        client: now.client.saturating_sub(before.client),
        anonymous_mb: largest(&anonymous_mb(servers)?),
    })
}

/// Returns a process's user plus system CPU time.
fn cpu_time(pid: u32) -> TestResult<Duration> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let ticks = parse_ticks(&text);
    ticks
        .map(|ticks| TICK * ticks)
        .ok_or_else(|| TestError::new(format!("cannot parse /proc/{pid}/stat")))
}

/// Sums fields 14 and 15 (utime, stime). Field 2 is in parentheses and may contain any character.
fn parse_ticks(stat: &str) -> Option<u32> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// The CPU time of each thread of a process, in nanoseconds. The time of the whole process has only
/// the precision of [`TICK`].
#[derive(Debug)]
pub(super) struct ThreadCpuTimes(BTreeMap<PathBuf, u64>);

impl ThreadCpuTimes {
    pub(super) fn read(pid: u32) -> TestResult<Self> {
        let mut times = BTreeMap::new();
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = thread?.path().join("schedstat");
            // The thread may have just exited.
            if let Ok(text) = fs::read_to_string(&path) {
                let time_ns: u64 = text.split(' ').next().unwrap_or_default().parse()?;
                times.insert(path, time_ns);
            }
        }
        if times.is_empty() {
            Err(TestError::new("this kernel has no /proc/PID/schedstat"))
        } else {
            Ok(Self(times))
        }
    }

    /// Returns the CPU time used since `before`. It is summed by thread, because a total would
    /// shrink when an idle thread exits.
    pub(super) fn since(&self, before: &Self) -> Duration {
        let used = self.0.iter().map(|(thread, now_ns)| {
            let before_ns = before.0.get(thread).copied().unwrap_or(0);
            now_ns.saturating_sub(before_ns)
        });
        Duration::from_nanos(used.sum())
    }
}

/// Returns the anonymous memory of each process.
pub(super) fn anonymous_mb(pids: &[u32]) -> TestResult<Vec<f64>> {
    let one = |pid: &u32| {
        let kib = process::memory_kib(*pid, "RssAnon")?;
        Ok(to_f64(usize::try_from(kib)?) * 1_024.0 / 1_000_000.0)
    };
    pids.iter().map(one).collect()
}

/// Returns the maximum, or zero if there are no values.
pub(super) fn largest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_parsed_whatever_the_process_name() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 4194560 10 0 0 0 31 11 0 0 20 0 1 0";
        assert_eq!(parse_ticks(stat), Some(42));
        assert_eq!(parse_ticks("7 (x) S 1"), None);
    }
}
