//! Resource usage of runs and of the host. A run's usage is read from its cgroups. If a controller
//! is missing, the usage is summed over the cgroup's processes instead, and without cgroups over the
//! run's process tree.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use stoa_manifests::wire::ResourceUsageSample;

use super::cgroup;
use crate::edge::kernel::procs::{self, ProcStat};
use crate::edge::kernel::stat_file::{field, read_or_empty};

/// Microseconds per clock tick in `/proc`. USER_HZ is 100 on every host.
const TICK_US: u64 = 10_000;

/// Returns the usage of a run's cgroups.
pub fn cgroup_usage(groups: &[PathBuf]) -> ResourceUsageSample {
    let read = |file: &str| read_first(groups, file);
    let mut usage = parse_cgroup_usage(&read);
    let Some(first) = groups.first() else {
        return usage;
    };
    let is_cpu_known = usage.cpu_us > 0;
    let is_io_known = !read("io.stat").is_empty();
    if is_cpu_known && is_io_known {
        return usage;
    }
    for pid in cgroup::pids(first) {
        let process = process_usage(pid);
        if !is_cpu_known {
            usage.cpu_us += process.cpu_us;
        }
        if !is_io_known {
            usage.read_bytes += process.read_bytes;
            usage.written_bytes += process.written_bytes;
        }
    }
    usage
}

/// Returns only the CPU time of [`cgroup_usage`], which takes far fewer reads.
pub(super) fn cgroup_cpu_us(groups: &[PathBuf]) -> u64 {
    parse_cgroup_cpu_us(&|file: &str| read_first(groups, file)).unwrap_or_else(|| {
        let pids = groups.first().map(|first| cgroup::pids(first));
        let stats = pids.into_iter().flatten();
        let stats = stats.map(|pid| read_or_empty(Path::new(&format!("/proc/{pid}/stat"))));
        stats.map(|stat| parse_process_cpu_us(&stat)).sum()
    })
}

/// Reads a file from the one of a run's cgroups that has it.
fn read_first(groups: &[PathBuf], file: &str) -> String {
    let mut texts = groups.iter().map(|group| read_or_empty(&group.join(file)));
    texts.find(|text| !text.is_empty()).unwrap_or_default()
}

/// The host's processes by parent, for measuring runs that have no cgroups.
#[derive(Debug)]
pub struct ProcessTree(BTreeMap<i32, Vec<ProcStat>>);

impl ProcessTree {
    /// Scans `/proc`.
    pub fn read() -> Self {
        let mut children: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for process in procs::list().unwrap_or_default() {
            children.entry(process.parent).or_default().push(process);
        }
        Self(children)
    }

    /// Returns the usage of the processes below `pid`. Shared memory counts once for each of them.
    pub fn usage_below(&mut self, pid: i32) -> ResourceUsageSample {
        let mut sum = ResourceUsageSample::default();
        let mut parents = vec![pid];
        // Each entry is taken only once, so PIDs that were reused during the scan cause no cycle.
        while let Some(parent) = parents.pop() {
            for child in self.0.remove(&parent).unwrap_or_default() {
                let usage = process_usage(child.pid);
                sum.cpu_us += usage.cpu_us;
                sum.memory_bytes += usage.memory_bytes;
                sum.read_bytes += usage.read_bytes;
                sum.written_bytes += usage.written_bytes;
                parents.push(child.pid);
            }
        }
        sum
    }
}

fn process_usage(pid: i32) -> ResourceUsageSample {
    let dir = Path::new("/proc").join(pid.to_string());
    parse_process_usage(&|file: &str| read_or_empty(&dir.join(file)))
}

/// Parses usage from cgroup v1 or v2 files.
fn parse_cgroup_usage(read: &impl Fn(&str) -> String) -> ResourceUsageSample {
    let io = read("io.stat");
    let sum = |name: &str| -> u64 {
        let words = io.split_whitespace();
        let values = words.filter_map(|word| word.strip_prefix(name)?.parse::<u64>().ok());
        values.sum()
    };
    ResourceUsageSample {
        average: None,
        cpu_us: parse_cgroup_cpu_us(read).unwrap_or(0),
        memory_bytes: cgroup::working_set(read),
        read_bytes: sum("rbytes="),
        written_bytes: sum("wbytes="),
    }
}

fn parse_cgroup_cpu_us(read: &impl Fn(&str) -> String) -> Option<u64> {
    let of_v1 = || Some(read("cpuacct.usage").trim().parse::<u64>().ok()? / 1_000);
    field(&read("cpu.stat"), "usage_usec").or_else(of_v1)
}

fn parse_process_cpu_us(stat: &str) -> u64 {
    // Split at the last `)`, because the command name before it may contain any character.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let times = fields.split_whitespace().skip(11).take(4);
    let ticks: u64 = times.filter_map(|time| time.parse::<u64>().ok()).sum();
    ticks * TICK_US
}

/// Parses a process's resource usage from its `/proc` files. The result includes the usage of
/// children that the process has reaped.
fn parse_process_usage(read: &impl Fn(&str) -> String) -> ResourceUsageSample {
    let io = read("io");
    ResourceUsageSample {
        average: None,
        cpu_us: parse_process_cpu_us(&read("stat")),
        read_bytes: field(&io, "read_bytes:").unwrap_or(0),
        written_bytes: field(&io, "write_bytes:").unwrap_or(0),
        memory_bytes: field(&read("status"), "VmRSS:").unwrap_or(0) << 10,
    }
}

/// Returns the usage of the whole host.
pub fn host_usage() -> ResourceUsageSample {
    parse_host_usage(&read_or_empty)
}

fn parse_host_usage(read: &impl Fn(&Path) -> String) -> ResourceUsageSample {
    let stat = read(Path::new("/proc/stat"));
    let times = stat.lines().next().unwrap_or_default();
    let times = times.split_whitespace().skip(1);
    // The first eight fields are user, nice, system, idle, iowait, irq, softirq and steal. The
    // times in the later fields are already included in these eight.
    let busy = times
        .take(8)
        .enumerate()
        .filter(|(index, _)| !matches!(index, 3 | 4));
    let ticks: u64 = busy.filter_map(|(_, time)| time.parse::<u64>().ok()).sum();
    let memory = read(Path::new("/proc/meminfo"));
    let total = field(&memory, "MemTotal:").unwrap_or(0);
    let free = field(&memory, "MemAvailable:").unwrap_or(total);
    let pages = read(Path::new("/proc/vmstat"));
    ResourceUsageSample {
        average: None,
        cpu_us: ticks * TICK_US,
        memory_bytes: total.saturating_sub(free) << 10,
        read_bytes: field(&pages, "pgpgin").unwrap_or(0) << 10,
        written_bytes: field(&pages, "pgpgout").unwrap_or(0) << 10,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files<'a>(all: &'a [(&'a str, &'a str)]) -> impl Fn(&str) -> String + 'a {
        move |name: &str| {
            let found = all.iter().find(|(file, _)| *file == name);
            found.map_or(String::new(), |(_, text)| (*text).to_owned())
        }
    }

    #[test]
    fn parses_cgroup_v1_and_v2_usage() {
        let second = files(&[
            ("cpu.stat", "usage_usec 1500\nuser_usec 1000\n"),
            ("memory.current", "5000\n"),
            ("memory.stat", "anon 1\ninactive_file 1000\n"),
            (
                "io.stat",
                "8:0 rbytes=10 wbytes=20 rios=1\n8:16 rbytes=1 wbytes=2 rios=1\n",
            ),
        ]);
        let expected = ResourceUsageSample {
            average: None,
            cpu_us: 1_500,
            memory_bytes: 4_000,
            read_bytes: 11,
            written_bytes: 22,
        };
        assert_eq!(parse_cgroup_usage(&second), expected);
        let first = files(&[
            ("cpu.stat", "nr_periods 0\n"),
            ("cpuacct.usage", "1500000\n"),
            ("memory.usage_in_bytes", "5000\n"),
            ("memory.stat", "inactive_file 7\ntotal_inactive_file 1000\n"),
        ]);
        let expected = ResourceUsageSample {
            read_bytes: 0,
            written_bytes: 0,
            ..expected
        };
        assert_eq!(parse_cgroup_usage(&first), expected);
        assert_eq!(
            parse_cgroup_usage(&files(&[])),
            ResourceUsageSample::default()
        );
    }

    #[test]
    fn a_run_without_cgroups_is_measured_by_its_process_tree() {
        use std::io::Read;
        use std::process::{Command, Stdio};

        // The outer shell stands for the supervisor. The inner one ends when its input closes.
        let mut shell = Command::new("sh");
        shell.args(["-c", "sh -c 'echo; read line'; exit"]);
        let mut shell = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let usage = ProcessTree::read().usage_below(shell.id().cast_signed());
        shell.wait().unwrap();
        assert!(usage.memory_bytes > 0, "{usage:?}");
    }

    #[test]
    fn parses_process_and_host_usage() {
        let one = files(&[
            (
                "stat",
                "7 (a ) b) S 1 7 7 0 -1 4194560 1 0 0 0 3 4 1 2 20 0 1 0 5\n",
            ),
            ("io", "rchar: 9\nread_bytes: 4096\nwrite_bytes: 8192\n"),
        ]);
        let usage = parse_process_usage(&one);
        assert_eq!(usage.cpu_us, 100_000);
        assert_eq!((usage.read_bytes, usage.written_bytes), (4_096, 8_192));
        let proc = files(&[
            ("/proc/stat", "cpu  1 2 3 400 500 6 7 8 9 10\ncpu0 1\n"),
            (
                "/proc/meminfo",
                "MemTotal: 100 kB\nMemFree: 1 kB\nMemAvailable: 60 kB\n",
            ),
            ("/proc/vmstat", "pgpgin 3\npgpgout 4\n"),
        ]);
        let usage = parse_host_usage(&|path: &Path| proc(path.to_str().unwrap()));
        let expected = ResourceUsageSample {
            average: None,
            cpu_us: 270_000,
            memory_bytes: 40 << 10,
            read_bytes: 3 << 10,
            written_bytes: 4 << 10,
        };
        assert_eq!(usage, expected);
    }
}
