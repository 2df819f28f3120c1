//! Describes the host and the benchmark setup, which are needed to interpret the results.

use std::fs;
use std::path::Path;

use stoa_harness::{TestError, TestResult, error};

use crate::etcd;
use crate::store::Options;

/// The file system type and device of a directory.
struct BenchDisk {
    kind: String,
    device: String,
}

/// Returns the description, one fact per line.
///
/// # Errors
/// Fails if the directory is on tmpfs, where fsync is free.
pub async fn describe(options: &Options) -> TestResult<Vec<String>> {
    let disk = disk_of(&options.root)?;
    error::ensure(disk.kind != "tmpfs", || {
        let root = options.root.display();
        format!(
            "{root} is on tmpfs, where fsync is free; use --dir to choose a directory on a disk"
        )
    })?;
    let cores = std::thread::available_parallelism()?;
    Ok(vec![
        format!(
            "{cores} cores ({}), Linux {}",
            cpu_model()?,
            kernel_release()?
        ),
        format!(
            "{} on {} at {}",
            disk.kind,
            disk.device,
            options.root.display()
        ),
        format!(
            "{}; stoa {}",
            etcd::version(Path::new(etcd::PROGRAM)).await?,
            build_version()
        ),
        format!(
            "three members each, all of them and the client on these cores; one system at a time, \
             {} rounds, medians of {:?} after {:?}",
            options.rounds, options.window, options.warm_up
        ),
        "clients: gRPC over plain HTTP/2 to both; a single client uses the members round robin"
            .to_owned(),
        "between members: etcd plain HTTP, stoa mutual TLS; both fsync before they acknowledge"
            .to_owned(),
    ])
}

fn build_version() -> String {
    let profile = if cfg!(debug_assertions) {
        " (DEBUG build: the results are not meaningful)"
    } else {
        ""
    };
    format!("{}{profile}", env!("CARGO_PKG_VERSION"))
}

fn kernel_release() -> TestResult<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/osrelease")?
        .trim()
        .to_owned())
}

fn cpu_model() -> TestResult<String> {
    let text = fs::read_to_string("/proc/cpuinfo")?;
    let model = text
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    Ok(model.map_or("unknown", |(_, name)| name.trim()).to_owned())
}

fn disk_of(dir: &Path) -> TestResult<BenchDisk> {
    let dir = dir.canonicalize()?;
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let below = mounts
        .lines()
        .filter_map(parse_mount)
        .filter(|(point, _)| dir.starts_with(point));
    // Take the last of the longest matches: a mount hides earlier ones.
    below
        .max_by_key(|(point, _)| point.len())
        .map(|(_, disk)| disk)
        .ok_or_else(|| {
            TestError::new(format!(
                "cannot find the mount that contains {}",
                dir.display()
            ))
        })
}

/// Mount point, type and device of a line of proc(5)'s `mountinfo`.
fn parse_mount(line: &str) -> Option<(&str, BenchDisk)> {
    let (place, kind) = line.split_once(" - ")?;
    let point = place.split(' ').nth(4)?;
    let mut words = kind.split(' ');
    let disk = BenchDisk {
        kind: words.next()?.to_owned(),
        device: words.next()?.to_owned(),
    };
    Some((point, disk))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_optional_fields_are_skipped() {
        let line = "36 35 98:0 / /mnt rw,noatime shared:1 master:2 - ext4 /dev/vda rw";
        let (point, disk) = parse_mount(line).unwrap();
        assert_eq!(
            (point, &*disk.kind, &*disk.device),
            ("/mnt", "ext4", "/dev/vda")
        );
    }
}
