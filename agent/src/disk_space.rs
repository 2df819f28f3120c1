//! Disk pressure: whether the agent's file system has enough free space and inodes for more tasks.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::condition::Condition;
use manifests::resources::Milli;

/// File system statistics, from `statvfs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FilesystemStats {
    pub(crate) bytes: u64,
    pub(crate) free_bytes: u64,
    /// The total number of inodes, or 0 if there is no limit.
    pub(crate) files: u64,
    pub(crate) free_files: u64,
}

/// The free space and inodes to maintain: a tenth of the file system, capped at these values. A
/// fixed amount would not suit a small disk, and a tenth of a large disk would be wasted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskThreshold {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

impl DiskThreshold {
    /// Creates a threshold of this many bytes, and enough inodes for a few hundred tasks.
    pub(crate) const fn of(bytes: u64) -> Self {
        Self {
            bytes,
            files: 10_000,
        }
    }

    fn on(self, stats: FilesystemStats) -> Self {
        Self {
            bytes: self.bytes.min(stats.bytes / 10),
            files: self.files.min(stats.files / 10),
        }
    }
}

/// What the disk is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskShortage {
    /// Bytes.
    Space,
    /// Inodes.
    Files,
}

/// Returns what the disk is short of, if anything. Disk pressure clears at 1.5 times the threshold,
/// so that the condition does not flap.
pub(crate) fn shortage(
    stats: FilesystemStats,
    threshold: DiskThreshold,
    was_short: bool,
) -> Option<DiskShortage> {
    let threshold = threshold.on(stats);
    let wanted = |threshold: u64| {
        if was_short {
            threshold + threshold / 2
        } else {
            threshold
        }
    };
    if stats.free_bytes < wanted(threshold.bytes) {
        Some(DiskShortage::Space)
    } else if stats.free_files < wanted(threshold.files) {
        Some(DiskShortage::Files)
    } else {
        None
    }
}

/// Builds the Agent's `DiskPressure` condition.
pub(crate) fn condition(
    shortage: Option<DiskShortage>,
    stats: FilesystemStats,
    threshold: DiskThreshold,
    place: &str,
    now: Timestamp,
) -> Condition {
    let threshold = threshold.on(stats);
    let (status, reason, message) = match shortage {
        None => (
            "False",
            "EnoughSpace",
            format!("the file system of {place} has enough free space"),
        ),
        Some(DiskShortage::Space) => (
            "True",
            "SpaceShort",
            format!(
                "the file system of {place} is {} % full: {} of {} are free, and the agent takes new tasks once {} are",
                percent(stats.bytes, stats.free_bytes),
                text(stats.free_bytes),
                text(stats.bytes),
                text(threshold.bytes + threshold.bytes / 2),
            ),
        ),
        Some(DiskShortage::Files) => (
            "True",
            "FilesShort",
            format!(
                "the file system of {place} has {} of {} inodes free, and the agent takes new \
                 tasks once {} are",
                stats.free_files,
                stats.files,
                threshold.files + threshold.files / 2,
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

fn percent(whole: u64, free: u64) -> u64 {
    whole.saturating_sub(free).saturating_mul(100) / whole.max(1)
}

/// Formats a byte count, rounded down to a binary unit that leaves at least two digits.
pub(crate) fn text(bytes: u64) -> String {
    let unit = [1 << 40, 1 << 30, 1 << 20, 1 << 10];
    let unit = unit.into_iter().find(|unit| bytes >= 10 * unit);
    let rounded = unit.map_or(bytes, |unit| bytes - bytes % unit);
    let whole = i64::try_from(rounded).ok().and_then(Milli::whole);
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
            files: 1_000_000,
            free_files: 900_000,
        }
    }

    #[test]
    fn a_tenth_or_a_stated_amount_stays_free() {
        let threshold = DiskThreshold::of(GIB);
        let files = |free_files| FilesystemStats {
            free_files,
            ..disk(100 * GIB, 50 * GIB)
        };
        let unbounded = FilesystemStats {
            files: 0,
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
            (files(9_999), false, Some(DiskShortage::Files)),
            (files(10_000), false, None),
            (files(14_999), true, Some(DiskShortage::Files)),
            (unbounded, true, None),
            (FilesystemStats::default(), false, None),
        ] {
            let found = shortage(stats, threshold, was_short);
            assert_eq!(found, expected, "{stats:?} {was_short}");
        }
    }

    #[test]
    fn the_message_says_how_full_which_file_system_is() {
        let full = disk(12 << 20, 300_000);
        let threshold = DiskThreshold::of(GIB);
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
