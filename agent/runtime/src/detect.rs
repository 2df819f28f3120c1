//! Resource detection: computes what an agent offers, using Mesos's rules.

use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, Milli, Ranges, Resources};

/// The detected resources of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DetectedResources {
    /// The number of CPU cores.
    pub cores: u64,
    /// The host's memory.
    pub memory_bytes: u64,
    /// The disk space of the data directory's file system.
    pub disk_bytes: u64,
}

impl DetectedResources {
    /// Returns the amounts without a system reserve subtracted.
    pub fn capacity(self) -> Resources {
        Resources::new([
            (CPUS, to_milli(self.cores)),
            (MEM, to_milli(self.memory_bytes)),
            (DISK, to_milli(self.disk_bytes)),
        ])
    }
}

const GIB: u64 = 1 << 30;

/// Mesos's default port range.
const DEFAULT_PORTS: (u16, u16) = (31_000, 32_000);

/// Returns the resources to offer: those detected, minus a system reserve, plus the GPUs. An amount
/// configured by the operator overrides the detected one.
pub fn offered_resources(
    detected: DetectedResources,
    gpus: usize,
    configured: Option<&Resources>,
) -> Resources {
    let mut offered = Resources::new([
        (CPUS, to_milli(detected.cores)),
        (MEM, to_milli(subtract_reserve(detected.memory_bytes, GIB))),
        (DISK, offered_disk(detected.disk_bytes, 0)),
        (GPUS, to_milli(gpus as u64)),
    ]);
    offered.set_ports(Ranges::new([DEFAULT_PORTS]));
    let Some(configured) = configured else {
        return offered;
    };
    for (name, amount) in configured.scalars() {
        offered.set(name, amount);
    }
    if !configured.ports().is_empty() {
        offered.set_ports(configured.ports().clone());
    }
    offered
}

/// Returns the disk space to offer out of `usable_bytes`, in whole MiB. The reserve takes nothing
/// from `used_bytes`, which tasks and volumes have already.
pub fn offered_disk(usable_bytes: u64, used_bytes: u64) -> Milli {
    let bytes = subtract_reserve(usable_bytes, 5 * GIB).max(used_bytes);
    to_milli(bytes - bytes % (1 << 20))
}

/// Subtracts the reserve, but never more than half of the total.
const fn subtract_reserve(total: u64, reserve: u64) -> u64 {
    if total >= 2 * reserve {
        total - reserve
    } else {
        total / 2
    }
}

fn to_milli(units: u64) -> Milli {
    i64::try_from(units)
        .ok()
        .and_then(Milli::from_units)
        .unwrap_or(Milli::MAX)
}

/// Parses the total memory in bytes from `/proc/meminfo`.
pub(crate) fn parse_meminfo(text: &str) -> u64 {
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_reserve_is_not_offered() {
        let found = DetectedResources {
            cores: 4,
            memory_bytes: 8 * GIB,
            disk_bytes: 4 * GIB,
        };
        let offered = offered_resources(found, 0, None);
        assert_eq!(
            offered.to_string(),
            "cpus 4, disk 2Gi, mem 7Gi, ports 31000-32000"
        );
    }

    #[test]
    fn configured_resources_override_detected_ones() {
        let found = DetectedResources {
            cores: 4,
            memory_bytes: GIB,
            disk_bytes: 20 * GIB,
        };
        let mut named = Resources::new([("cpus", Milli::from_units(16).unwrap())]);
        named.set_ports(Ranges::new([(8000, 8001)]));
        let offered = offered_resources(found, 2, Some(&named));
        assert_eq!(
            offered.to_string(),
            "cpus 16, disk 15Gi, gpus 2, mem 512Mi, ports 8000-8001"
        );
    }

    #[test]
    fn meminfo() {
        assert_eq!(
            parse_meminfo("MemTotal:       24105 kB\nMemFree: 1 kB\n"),
            24105 * 1024
        );
        assert_eq!(parse_meminfo(""), 0);
    }
}
