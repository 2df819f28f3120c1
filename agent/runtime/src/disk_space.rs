//! Disk pressure: whether the agent's file system has enough free space and inodes for more tasks.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::condition::Condition;
use stoa_manifests::resources::Milli;

/// File system statistics, from `statvfs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilesystemStats {
    /// The total size.
    pub bytes: u64,
    /// The space that is still available.
    pub free_bytes: u64,
    /// The total number of inodes, or 0 if there is no limit.
    pub inodes: u64,
    /// The inodes that are still available.
    pub free_inodes: u64,
}

impl FilesystemStats {
    /// Returns the bytes or the inodes that the file system has.
    pub const fn total(self, of: DiskShortage) -> u64 {
        match of {
            DiskShortage::Space => self.bytes,
            DiskShortage::Inodes => self.inodes,
        }
    }

    /// Returns the bytes or the inodes that are available.
    pub const fn free(self, of: DiskShortage) -> u64 {
        match of {
            DiskShortage::Space => self.free_bytes,
            DiskShortage::Inodes => self.free_inodes,
        }
    }
}

/// The disk space and inodes to keep free. The effective threshold is a tenth of the file system,
/// capped at these values. A fixed amount alone would be too high for a small disk, and a tenth
/// alone would waste a large disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskThreshold {
    /// The space to keep free.
    pub bytes: u64,
    /// The number of inodes to keep free.
    pub inodes: u64,
}

impl DiskThreshold {
    /// Creates a threshold that keeps `bytes` bytes free, along with enough inodes for a few
    /// hundred tasks.
    pub const fn from_bytes(bytes: u64) -> Self {
        Self {
            bytes,
            inodes: 10_000,
        }
    }

    fn amount(self, stats: FilesystemStats, of: DiskShortage) -> u64 {
        let cap = match of {
            DiskShortage::Space => self.bytes,
            DiskShortage::Inodes => self.inodes,
        };
        cap.min(stats.total(of) / 10)
    }
}

/// Returns what the disk is short of, if it would be used up within `intervals` more of the time between
/// the two measurements.
pub fn imminent_exhaustion(
    before: FilesystemStats,
    now: FilesystemStats,
    threshold: DiskThreshold,
    intervals: u64,
) -> Option<DiskShortage> {
    let short = shortage(now, threshold, false)?;
    let free = now.free(short);
    let used = before.free(short).saturating_sub(free);
    (used.saturating_mul(intervals) > free).then_some(short)
}

/// Returns the milliseconds for which no program can bring the disk below its threshold, if it writes
/// at most 2 GB or creates 100,000 files a second.
pub fn safe_ms(stats: FilesystemStats, threshold: DiskThreshold) -> u64 {
    let spare = |of| stats.free(of).saturating_sub(threshold.amount(stats, of));
    let for_bytes = spare(DiskShortage::Space) / 2_000_000;
    if stats.inodes == 0 {
        return for_bytes;
    }

    let for_inodes = spare(DiskShortage::Inodes) / 100;
    for_inodes.min(for_bytes)
}

/// What the disk is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskShortage {
    /// Bytes.
    Space,
    /// Inodes.
    Inodes,
}

/// Returns what the disk is short of, if anything.
pub fn shortage(
    stats: FilesystemStats,
    threshold: DiskThreshold,
    was_short: bool,
) -> Option<DiskShortage> {
    let wanted = |of| {
        if was_short {
            free_wanted(stats, threshold, of)
        } else {
            threshold.amount(stats, of)
        }
    };
    [DiskShortage::Space, DiskShortage::Inodes]
        .into_iter()
        .find(|of| stats.free(*of) < wanted(*of))
}

/// Returns the bytes or the inodes that must be free for a shortage to end. Disk pressure clears at
/// 1.5 times the threshold, so that the condition does not flap.
pub fn free_wanted(stats: FilesystemStats, threshold: DiskThreshold, of: DiskShortage) -> u64 {
    let threshold = threshold.amount(stats, of);
    threshold + threshold / 2
}

/// Builds the Agent's `DiskPressure` condition.
pub fn condition(
    shortage: Option<DiskShortage>,
    stats: FilesystemStats,
    threshold: DiskThreshold,
    path: &str,
    now: Timestamp,
) -> Condition {
    let (status, reason, message) = match shortage {
        None => (
            "False",
            "EnoughSpace",
            format!("the file system of {path} has enough free space"),
        ),
        Some(DiskShortage::Space) => (
            "True",
            "SpaceShort",
            format!(
                "the file system of {path} is {} % full: {} of {} are free, and the agent takes new tasks once {} are",
                percent_used(stats.bytes, stats.free_bytes),
                format_bytes(stats.free_bytes),
                format_bytes(stats.bytes),
                format_bytes(free_wanted(stats, threshold, DiskShortage::Space)),
            ),
        ),
        Some(DiskShortage::Inodes) => (
            "True",
            "FilesShort",
            format!(
                "the file system of {path} has {} of {} inodes free, and the agent takes new \
                 tasks once {} are",
                stats.free_inodes,
                stats.inodes,
                free_wanted(stats, threshold, DiskShortage::Inodes),
            ),
        ),
    };
    Condition {
        kind: "DiskPressure".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: Some(Time(now)),
    }
}

fn percent_used(total: u64, free: u64) -> u64 {
    total.saturating_sub(free).saturating_mul(100) / total.max(1)
}

/// Formats a byte count, rounded down to a binary unit that leaves at least two digits.
pub fn format_bytes(bytes: u64) -> String {
    let unit = [1 << 40, 1 << 30, 1 << 20, 1 << 10];
    let unit = unit.into_iter().find(|unit| bytes >= 10 * unit);
    let rounded = unit.map_or(bytes, |unit| bytes - bytes % unit);
    let whole = i64::try_from(rounded).ok().and_then(Milli::from_units);
    whole.unwrap_or(Milli::MAX).bytes_text()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk(bytes: u64, free_bytes: u64) -> FilesystemStats {
        FilesystemStats {
            bytes,
            free_bytes,
            inodes: 1_000_000,
            free_inodes: 900_000,
        }
    }

    #[test]
    fn the_threshold_is_capped_at_a_tenth_of_the_disk() {
        let threshold = DiskThreshold::from_bytes(GIB);
        let files = |free_inodes| FilesystemStats {
            free_inodes,
            ..disk(100 * GIB, 50 * GIB)
        };
        let unbounded = FilesystemStats {
            inodes: 0,
            ..files(0)
        };
        for (stats, was_short, expected) in [
            (disk(100 * GIB, GIB), false, None),
            (disk(100 * GIB, GIB - 1), false, Some(DiskShortage::Space)),
            (disk(100 * GIB, GIB), true, Some(DiskShortage::Space)),
            (disk(100 * GIB, GIB + GIB / 2), true, None),
            (disk(12_000_000, 1_200_000), false, None),
            (
                disk(12_000_000, 1_199_999),
                false,
                Some(DiskShortage::Space),
            ),
            (disk(12_000_000, 1_800_000), true, None),
            (files(9_999), false, Some(DiskShortage::Inodes)),
            (files(10_000), false, None),
            (files(14_999), true, Some(DiskShortage::Inodes)),
            (unbounded, true, None),
            (FilesystemStats::default(), false, None),
        ] {
            let found = shortage(stats, threshold, was_short);
            assert_eq!(found, expected, "{stats:?} {was_short}");
        }
    }

    #[test]
    fn exhaustion_is_imminent_only_below_the_threshold_and_while_the_disk_fills_fast() {
        let threshold = DiskThreshold::from_bytes(GIB);
        let free = |mib: u64| disk(100 * GIB, mib << 20);
        for (before, now, expected) in [
            (900, 800, Some(DiskShortage::Space)),
            (801, 800, None),
            (700, 800, None),
            (9_000, 2_000, None),
        ] {
            let found = imminent_exhaustion(free(before), free(now), threshold, 10);
            assert_eq!(found, expected, "{before} {now}");
        }
        assert_eq!(safe_ms(free(800), threshold), 0);
        assert_eq!(safe_ms(free(1_224), threshold), 104);
    }

    #[test]
    fn the_message_names_the_file_system_and_its_usage() {
        let full = disk(12 << 20, 300_000);
        let threshold = DiskThreshold::from_bytes(GIB);
        let reported = condition(
            Some(DiskShortage::Space),
            full,
            threshold,
            "/data",
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(reported.status, "True");
        let message = reported.message.unwrap();
        assert!(
            message.starts_with("the file system of /data is 97 % full: 292Ki of 12Mi are free"),
            "{message}"
        );
        let reported = condition(None, full, threshold, "/data", Timestamp::UNIX_EPOCH);
        assert_eq!(reported.status, "False");
    }
}
