//! How full a volume is: the kubelet's metrics of a claim, and when it is filling up.

use stoa_csi::message::{self, NodeGetVolumeStatsResponse};
use stoa_runtime::disk_space::{DiskShortage, DiskThreshold, FilesystemStats, shortage};

use crate::metrics_page::{MetricLabel, MetricsPage};

/// A volume is filling up below this share of free space or inodes, which leaves time to enlarge it.
const FREE_PERCENT_MIN: u64 = 10;

/// Bytes or inodes. `used` and `available` need not add up to `total`, which is 0 if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeAmounts {
    pub(crate) total: u64,
    pub(crate) used: u64,
    pub(crate) available: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeStats {
    pub(crate) bytes: VolumeAmounts,
    pub(crate) inodes: VolumeAmounts,
}

impl VolumeAmounts {
    /// A plugin reports only the size of a block volume, which then must not look full.
    fn is_measured(self) -> bool {
        self.total > 0 && (self.used > 0 || self.available > 0)
    }

    fn free_min(self) -> u64 {
        if self.is_measured() {
            self.total / (100 / FREE_PERCENT_MIN)
        } else {
            0
        }
    }
}

impl VolumeStats {
    pub(crate) fn from_plugin(response: &NodeGetVolumeStatsResponse) -> Self {
        let amounts = |unit: i32| {
            let found = response.usage.iter().find(|it| it.unit == unit);
            found.map_or_else(VolumeAmounts::default, |it| VolumeAmounts {
                total: it.total.try_into().unwrap_or(0),
                used: it.used.try_into().unwrap_or(0),
                available: it.available.try_into().unwrap_or(0),
            })
        };
        Self {
            bytes: amounts(message::UNIT_BYTES),
            inodes: amounts(message::UNIT_INODES),
        }
    }

    /// Returns the message of the condition `FillingUp`. It has no amounts, because each change of
    /// it is a write.
    pub(crate) fn filling_up(&self, was_filling_up: bool) -> Option<&'static str> {
        let stats = FilesystemStats {
            bytes: self.bytes.total,
            free_bytes: self.bytes.available,
            inodes: self.inodes.total,
            free_inodes: self.inodes.available,
        };
        let threshold = DiskThreshold {
            bytes: self.bytes.free_min(),
            inodes: self.inodes.free_min(),
        };
        Some(match shortage(stats, threshold, was_filling_up)? {
            DiskShortage::Space => {
                "little or none of its space is free; delete files, or enlarge it"
            }
            DiskShortage::Inodes => {
                "few or none of its inodes are free; delete files, or enlarge it"
            }
        })
    }

    pub(crate) fn add_to(&self, page: &mut MetricsPage, labels: &[MetricLabel<'_>]) {
        for (amounts, [total, used, available]) in [
            (
                self.bytes,
                ["capacity_bytes", "used_bytes", "available_bytes"],
            ),
            (self.inodes, ["inodes", "inodes_used", "inodes_free"]),
        ] {
            let mut add = |name: &str, value: u64| {
                let name = format!("kubelet_volume_stats_{name}");
                page.add(&name, crate::pod_stats::HELP, labels, value);
            };
            if amounts.total > 0 {
                add(total, amounts.total);
            }
            if amounts.is_measured() {
                add(used, amounts.used);
                add(available, amounts.available);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_fills_up_by_bytes_or_inodes_and_does_not_flap() {
        for (unit, used, available, was, expected) in [
            (message::UNIT_BYTES, 890, 110, false, "fine"),
            (message::UNIT_BYTES, 910, 90, false, "space"),
            (message::UNIT_BYTES, 890, 110, true, "space"),
            (message::UNIT_BYTES, 840, 160, true, "fine"),
            (message::UNIT_BYTES, 0, 0, false, "fine"),
            (message::UNIT_INODES, 1_000, 0, false, "inodes"),
        ] {
            let usage = vec![message::CsiVolumeUsage {
                available,
                total: 1_000,
                used,
                unit,
            }];
            let stats = VolumeStats::from_plugin(&NodeGetVolumeStatsResponse { usage });
            let found = stats.filling_up(was).unwrap_or("fine");
            assert!(found.contains(expected), "{stats:?}: {found}");
        }
    }
}
