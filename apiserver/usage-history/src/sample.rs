//! What is recorded. A sample holds integrals over time, so a coarser step is a plain sum.

use std::array;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::subject::UsageSubject;

/// One value for each quantity. CPU is in cores, memory and disk in bytes, GPUs in devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsageQuantities<T> {
    /// CPU that was measured.
    pub cpu_used: T,
    /// Memory that was measured, without reclaimable page cache.
    pub memory_used: T,
    /// CPU that was charged.
    pub cpu_allocated: T,
    /// Memory that was charged.
    pub memory_allocated: T,
    /// GPUs that were charged.
    pub gpu_allocated: T,
    /// Disk space that was charged.
    pub disk_allocated: T,
}

/// The usage of one subject during some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsageSample {
    /// How long a task held resources, or an agent existed. For a pool or user, the sum over its tasks.
    pub active_seconds: f64,
    /// For how much of that time the use was measured.
    pub measured_seconds: f64,
    /// Core-seconds, byte-seconds and GPU-seconds.
    pub totals: UsageQuantities<f64>,
}

/// The samples of one interval of [`crate::INTERVAL_S`].
#[derive(Clone, Debug)]
pub struct UsageInterval {
    /// Its start in Unix seconds.
    pub start_s: i64,
    /// A subject may occur twice, for example a task that restarted.
    pub samples: Vec<(UsageSubject, UsageSample)>,
}

impl UsageSample {
    pub(crate) const COLUMNS: usize = 8;

    /// Returns the values in the stored order: those that change most often come first.
    pub(crate) fn columns(&self) -> [f64; Self::COLUMNS] {
        let totals = &self.totals;
        [
            totals.cpu_used,
            totals.memory_used,
            self.measured_seconds,
            self.active_seconds,
            totals.cpu_allocated,
            totals.memory_allocated,
            totals.gpu_allocated,
            totals.disk_allocated,
        ]
    }

    pub(crate) fn from_columns(columns: [f64; Self::COLUMNS]) -> Self {
        Self {
            measured_seconds: columns[2],
            active_seconds: columns[3],
            totals: UsageQuantities {
                cpu_used: columns[0],
                memory_used: columns[1],
                cpu_allocated: columns[4],
                memory_allocated: columns[5],
                gpu_allocated: columns[6],
                disk_allocated: columns[7],
            },
        }
    }

    pub(crate) fn scaled(&self, factor: f64) -> Self {
        Self::from_columns(self.columns().map(|value| value * factor))
    }
}

impl AddAssign for UsageSample {
    fn add_assign(&mut self, other: Self) {
        let own = self.columns();
        let other = other.columns();
        *self = Self::from_columns(array::from_fn(|at| own[at] + other[at]));
    }
}
