//! A query, the steps into which its range is divided, and its response.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::block::{self, floor};
use crate::catalog::{INTERVAL_S, UsageCatalog, UsageTier};
use crate::sample::{UsageQuantities, UsageSample};
use crate::subject::{self, UsageKind, UsageScope};

/// The most points of one series: 31 days at ten minutes.
const SERIES_POINTS_MAX: i64 = 4_500;

/// The most points and series in one page. They keep a response below 2 MB.
const PAGE_POINTS_MAX: usize = 20_000;
const PAGE_SERIES_MAX: usize = 1_000;

/// A request for one page of series. Times are Unix seconds.
#[derive(Clone, Debug)]
pub struct UsageQuery {
    /// The series that the caller may see and wants.
    pub scope: UsageScope,
    /// The present, which decides the resolution.
    pub now_s: i64,
    /// The start of the range.
    pub since_s: i64,
    /// Its end, which is not included.
    pub until_s: i64,
    /// The most points in a series.
    pub points: i64,
    /// The most series to return.
    pub limit: usize,
    /// The `continue` of the previous page, or empty.
    pub resume: String,
}

/// One page of series.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UsageHistory {
    /// The replica whose history this is.
    pub server: String,
    /// The start of the range in Unix seconds, rounded down to the resolution.
    pub since: i64,
    /// Its end, rounded likewise, or the end of the last interval.
    pub until: i64,
    /// Seconds between points.
    pub step: i64,
    /// The part of the range, from 0 to 1, during which this replica was recording.
    pub coverage: f64,
    /// What else is missing, and why.
    pub warnings: Vec<String>,
    /// By namespace and name.
    pub series: Vec<UsageSeries>,
    /// Requests the next page, if there is one.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub resume: Option<String>,
}

/// The usage of one task, user, agent or pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UsageSeries {
    /// The namespace of a task or user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// A task's uid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The integrals over the whole range.
    #[serde(flatten)]
    pub sum: UsageSample,
    /// The average in each step; `None` where it is unknown.
    pub points: UsageQuantities<Vec<Option<f64>>>,
}

/// The tier that a query reads, and its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuerySteps {
    pub(crate) tier: usize,
    pub(crate) since_s: i64,
    pub(crate) until_s: i64,
    step_s: i64,
    /// The requested end is in the past, and between two samples.
    is_end_moved: bool,
}

impl QuerySteps {
    /// Chooses the finest tier that reaches back far enough. Both ends are rounded down, so that
    /// adjacent ranges share no sample.
    pub(crate) fn new(query: &UsageQuery, tiers: &[UsageTier], last_s: Option<i64>) -> Self {
        let age_s = query.now_s - query.since_s;
        let reaches = |tier: &UsageTier| age_s <= tier.window_s * tier.windows as i64;
        let tier = tiers.iter().position(reaches).unwrap_or(tiers.len() - 1);
        let resolution_s = tiers[tier].step_s;
        // An interval that has just ended may still be on its way, and is no gap.
        let ended_s = floor(query.now_s, INTERVAL_S);
        let is_pending = last_s == Some(ended_s - 2 * INTERVAL_S);
        let ended_s = ended_s - if is_pending { INTERVAL_S } else { 0 };
        let since_s = floor(query.since_s, resolution_s);
        let until_s = if query.until_s < ended_s {
            floor(query.until_s, resolution_s)
        } else {
            ended_s
        };
        let is_end_moved = query.until_s < ended_s && until_s != query.until_s;
        let until_s = until_s.max(since_s);
        let step_s = (until_s - since_s - 1).max(0) / query.points.clamp(1, SERIES_POINTS_MAX) + 1;
        Self {
            tier,
            since_s,
            until_s,
            step_s: floor(step_s + resolution_s - 1, resolution_s),
            is_end_moved,
        }
    }

    fn count(&self) -> usize {
        ((self.until_s - self.since_s + self.step_s - 1) / self.step_s) as usize
    }

    pub(crate) fn page_series(&self, limit: usize) -> usize {
        (PAGE_POINTS_MAX / self.count().max(1))
            .min(PAGE_SERIES_MAX)
            .min(limit)
            .max(1)
    }

    /// Sums the rows of one series into the steps.
    pub(crate) fn sums(&self, blocks: &[Vec<u8>]) -> Vec<UsageSample> {
        let mut sums = vec![UsageSample::default(); self.count()];
        self.add(&mut sums, blocks);
        sums
    }

    pub(crate) fn add(&self, sums: &mut [UsageSample], blocks: &[Vec<u8>]) {
        for (at_s, sample) in blocks.iter().flat_map(|block| block::rows(block)) {
            if (self.since_s..self.until_s).contains(&at_s) {
                sums[((at_s - self.since_s) / self.step_s) as usize] += sample;
            }
        }
    }

    /// Returns a response without series. `recorded` are the replica's own sums.
    pub(crate) fn response(
        &self,
        recorded: &[UsageSample],
        catalog: &UsageCatalog,
    ) -> UsageHistory {
        let recorded_s = total(recorded).active_seconds;
        let mut warnings = Vec::new();
        let date = |at_s| Timestamp::from_second(at_s).unwrap_or_default();
        if let Some((at_s, reason)) = catalog
            .discarded
            .as_ref()
            .filter(|one| one.0 > self.since_s)
        {
            let at = date(*at_s);
            warnings.push(format!(
                "the history was damaged, and started empty at {at}: {reason}"
            ));
        }
        if let Some(at) = catalog
            .incomplete_until_s
            .filter(|at_s| *at_s > self.since_s)
            .map(date)
        {
            warnings.push(format!(
                "the history before {at} is incomplete, because it has reached the server's \
                 --usage-history-bytes; pools are dropped last"
            ));
        }
        if self.is_end_moved {
            let end = date(self.until_s);
            warnings.push(format!(
                "the range ends at {end}, with the last whole sample; start the next range there"
            ));
        }
        UsageHistory {
            since: self.since_s,
            until: self.until_s,
            step: self.step_s,
            coverage: (recorded_s / (self.until_s - self.since_s).max(1) as f64).min(1.0),
            warnings,
            ..UsageHistory::default()
        }
    }
}

/// Returns a subject's series, unless it has nothing in the range.
///
/// The points of a task or agent are averages over the time that it was there and measured. Those of
/// a pool or user are averages over the recorded time, so a pool without tasks has 0.
pub(crate) fn series(
    (kind, key): (UsageKind, &str),
    sums: &[UsageSample],
    recorded: &[UsageSample],
) -> Option<UsageSeries> {
    let sum = total(sums);
    let column = |value: fn(&UsageQuantities<f64>) -> f64, is_used: bool| {
        let point = |(own, recorded): (&UsageSample, &UsageSample)| {
            let own_s = if is_used {
                own.measured_seconds
            } else {
                own.active_seconds
            };
            let is_known = own_s > 0.0 || own.active_seconds == 0.0;
            let length_s = if kind.is_billed() && is_known {
                recorded.active_seconds
            } else {
                own_s
            };
            (length_s > 0.0).then(|| rounded(value(&own.totals) / length_s))
        };
        sums.iter().zip(recorded).map(point).collect()
    };
    let (namespace, name, uid) = subject::parse_key(key);
    (sum != UsageSample::default()).then(|| UsageSeries {
        namespace: namespace.map(str::to_owned),
        name: name.to_owned(),
        uid: uid.map(str::to_owned),
        sum: UsageSample::from_columns(sum.columns().map(rounded)),
        points: UsageQuantities {
            cpu_used: column(|all| all.cpu_used, true),
            memory_used: column(|all| all.memory_used, true),
            cpu_allocated: column(|all| all.cpu_allocated, false),
            memory_allocated: column(|all| all.memory_allocated, false),
            gpu_allocated: column(|all| all.gpu_allocated, false),
            disk_allocated: column(|all| all.disk_allocated, false),
        },
    })
}

fn total(sums: &[UsageSample]) -> UsageSample {
    let mut total = UsageSample::default();
    sums.iter().for_each(|sum| total += *sum);
    total
}

/// Drops the digits that only the arithmetic has added.
fn rounded(value: f64) -> f64 {
    (value * 1e4).round() / 1e4
}
