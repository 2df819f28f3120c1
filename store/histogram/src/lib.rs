//! Histograms of `u64` samples for openraft's metrics. Four buckets per power of two keep a
//! percentile's error within an eighth, in at most two kilobytes.
//!
//! This crate replaces a dependency (`[patch]` in the root manifest) and implements only what
//! openraft's crates call. The original builds lookup tables for every scale on first use, which
//! keep 26 MB resident in a server with a budget of 40 MB.
//!
//! Start with `bucket`. `Histogram` counts samples and `chart.rs` prints them.
//!
//! Tested against exact percentiles of samples over the whole range of `u64`.

mod chart;
mod stats;

use std::marker::PhantomData;

pub use chart::AsciiChart;
pub use stats::PercentileStats;

/// The two bits after the leading one select one of four buckets per power of two.
const PRECISION_BITS: u32 = 2;
const PER_POWER: usize = 1 << PRECISION_BITS;

/// Sample counts by magnitude. `T` exists only for API compatibility.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    /// Grows up to the highest bucket used, so that an empty histogram allocates nothing.
    counts: Vec<u64>,
    total: u64,
    kind: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self {
            counts: Vec::new(),
            total: 0,
            kind: PhantomData,
        }
    }

    /// Counts one sample.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts the sample `count` times.
    pub fn record_n(&mut self, value: u64, count: u64) {
        if count == 0 {
            return;
        }
        let index = bucket(value);
        if index >= self.counts.len() {
            self.counts.resize(index + 1, 0);
        }
        self.counts[index] = self.counts[index].saturating_add(count);
        self.total = self.total.saturating_add(count);
    }

    /// Returns the number of samples.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the midpoint of the bucket that contains the quantile `p` (0 to 1), or 0 without
    /// samples.
    pub fn percentile(&self, p: f64) -> u64 {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "a rank that is off by one in 2^53 samples is still a percentile"
        )]
        let rank = (p.clamp(0.0, 1.0) * self.total as f64).ceil() as u64;
        let mut seen = 0_u64;
        let reached = self.counts.iter().position(|count| {
            seen = seen.saturating_add(*count);
            seen >= rank.max(1)
        });
        reached.map_or(0, middle)
    }

    /// Returns the commonly used percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total,
            p0_1: self.percentile(0.001),
            p1: self.percentile(0.01),
            p5: self.percentile(0.05),
            p10: self.percentile(0.1),
            p50: self.percentile(0.5),
            p90: self.percentile(0.9),
            p99: self.percentile(0.99),
            p99_9: self.percentile(0.999),
        }
    }

    /// Returns the sample count for each power of two. 0 is counted with 1.
    pub(crate) fn powers(&self) -> Vec<u64> {
        let mut powers = Vec::new();
        for (index, count) in self.counts.iter().enumerate() {
            let power = lowest(index).max(1).ilog2() as usize;
            powers.resize(power + 1, 0_u64);
            powers[power] = powers[power].saturating_add(*count);
        }
        powers
    }
}

/// Returns a value's bucket, from its leading one and the next bits. Each value below `PER_POWER`
/// has its own bucket.
fn bucket(value: u64) -> usize {
    if value < PER_POWER as u64 {
        return usize::try_from(value).unwrap_or(0);
    }
    let power = value.ilog2();
    let below = (value >> (power - PRECISION_BITS)) & (PER_POWER as u64 - 1);
    (power - PRECISION_BITS + 1) as usize * PER_POWER + usize::try_from(below).unwrap_or(0)
}

/// Returns the lowest value of a bucket.
fn lowest(index: usize) -> u64 {
    let group = index / PER_POWER;
    let below = (index % PER_POWER) as u64;
    if group == 0 {
        below
    } else {
        (PER_POWER as u64 + below) << (group - 1)
    }
}

/// Returns the midpoint of a bucket.
fn middle(index: usize) -> u64 {
    let width = 1_u64 << (index / PER_POWER).saturating_sub(1);
    lowest(index) + (width - 1) / 2
}

#[cfg(test)]
mod tests;
