//! Reads this process's statistics from proc(5), and the disk usage of its data directory.

use std::fs;
use std::path::Path;

/// The unit of CPU times, regardless of the kernel's tick rate; see `USER_HZ` in time(7).
const TICKS_PER_S: f64 = 100.0;

/// The statistics of one process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ProcessStats {
    pub(crate) resident_bytes: u64,
    pub(crate) virtual_bytes: u64,
    pub(crate) threads: u64,
    pub(crate) cpu_s: f64,
    /// Start time in seconds since 1970.
    pub(crate) start_s: f64,
    pub(crate) open_fds: u64,
    /// The soft limit. Without a limit it is the largest number.
    pub(crate) max_fds: u64,
}

/// Reads the statistics. Returns `None` if `/proc` is not available.
pub(crate) fn read() -> Option<ProcessStats> {
    let text = |path: &str| fs::read_to_string(path).ok();
    let open_fds = fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    parse(
        &text("/proc/self/status")?,
        &text("/proc/self/stat")?,
        &text("/proc/self/limits")?,
        &text("/proc/stat")?,
        open_fds,
    )
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileSystemSpace {
    pub(crate) bytes: u64,
    /// Excludes the space reserved for root.
    pub(crate) free_bytes: u64,
}

/// Returns the space on the file system that holds this directory, or `None` if statvfs fails.
pub(crate) fn disk_space(dir: &Path) -> Option<FileSystemSpace> {
    let found = rustix::fs::statvfs(dir).ok()?;
    Some(FileSystemSpace {
        bytes: found.f_blocks.saturating_mul(found.f_frsize),
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
    })
}

fn parse(
    status: &str,
    stat: &str,
    limits: &str,
    system_stat: &str,
    open_fds: u64,
) -> Option<ProcessStats> {
    let kilobytes = |name| Some(line_value(status, name)? * 1024);
    // The process name may contain spaces and parentheses. The fields after the last one have fixed
    // positions.
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks = |field: usize| fields.split(' ').nth(field - 3)?.parse::<f64>().ok();
    let boot_s = line_value(system_stat, "btime")? as f64;
    Some(ProcessStats {
        resident_bytes: kilobytes("VmRSS:")?,
        virtual_bytes: kilobytes("VmSize:")?,
        threads: line_value(status, "Threads:")?,
        cpu_s: (ticks(14)? + ticks(15)?) / TICKS_PER_S,
        start_s: boot_s + ticks(22)? / TICKS_PER_S,
        open_fds,
        max_fds: line_value(limits, "Max open files").unwrap_or(u64::MAX),
    })
}

/// The number in the line that begins with this name.
fn line_value(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let status = "Name:\tstoa\nVmSize:\t  2048 kB\nVmRSS:\t    64 kB\nThreads:\t7\n";
        let stat = "12 (a) b) S 1 1 1 0 -1 4194560 9 0 0 0 150 50 0 0 20 0 7 0 1000 2097152 16 1";
        let limits = "Limit  Soft\nMax open files            1024                 4096  files\n";
        let host = "cpu 1 2\nbtime 1700000000\n";
        let expected = ProcessStats {
            resident_bytes: 64 << 10,
            virtual_bytes: 2 << 20,
            threads: 7,
            cpu_s: 2.0,
            start_s: 1_700_000_010.0,
            open_fds: 3,
            max_fds: 1024,
        };
        assert_eq!(parse(status, stat, limits, host, 3), Some(expected));
        assert_eq!(parse(status, "12 (a", limits, host, 3), None);
        if cfg!(target_os = "linux") {
            let own = read().unwrap();
            assert!(own.resident_bytes > 0 && own.open_fds > 0 && own.threads > 0);
            let capacity = disk_space(Path::new("/")).unwrap();
            assert!(capacity.bytes >= capacity.free_bytes && capacity.bytes > 0);
        }
    }
}
