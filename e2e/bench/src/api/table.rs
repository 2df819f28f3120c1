//! The result table: row names, recorded kube-apiserver results, and performance targets.
//!
//! The baseline was recorded on an idle two-core host with the same client pattern: kube-apiserver
//! 1.36 (RBAC and tokens over TLS, priority and fairness off) on etcd 3.6 with one or three
//! members. No package registry has it. If it is available, it is also measured in the same run
//! (`kube.rs`), since performance varies between hosts and over time.

use std::fmt;

use stoa_harness::measurement::{Measurement, PerfTarget};

use super::ApiResults;

/// Row names for the throughput and latencies of one workload.
pub(super) struct WorkloadRows {
    pub(super) rate: &'static str,
    pub(super) p50: &'static str,
    pub(super) p99: &'static str,
}

macro_rules! three {
    ($name:literal) => {
        WorkloadRows {
            rate: $name,
            p50: concat!($name, ": p50"),
            p99: concat!($name, ": p99"),
        }
    };
}

pub(super) const RAW_WRITE: &str = "limit: pwrite + fdatasync of 1 KiB, p50";
pub(super) const RAW_WRITE_P99: &str = "limit: pwrite + fdatasync of 1 KiB, p99";
pub(super) const RAW_TLS: &str = "limit: bare TLS over loopback";
pub(super) const CREATE_1: WorkloadRows = three!("create, 1 client");
pub(super) const CREATE_64: WorkloadRows = three!("create, 64 clients");
pub(super) const CREATE_256: WorkloadRows = three!("create, 256 clients");
pub(super) const GET: WorkloadRows = three!("get, linearizable, 64 clients");
pub(super) const GET_ANY: WorkloadRows = three!("get, resourceVersion=0, 64 clients");
pub(super) const UPDATE: WorkloadRows = three!("update, 64 clients");
pub(super) const LIST: &str = "list of all objects";
pub(super) const LIST_BYTES: &str = "list of all objects: size";
pub(super) const LIST_GZIP: &str = "list of all objects, gzip accepted";
pub(super) const LIST_GZIP_BYTES: &str = "list of all objects, gzip accepted: size";
pub(super) const FAN_OUT_FEW: &str = "fan-out, 100 watchers x 1000 events";
pub(super) const FAN_OUT_MANY: &str = "fan-out, 1000 watchers x 300 events";
pub(super) const MEMORY_IDLE: &str = "anonymous memory of a replica, idle";
pub(super) const MEMORY_FILLED: &str = "anonymous memory of a replica, all objects created";
pub(super) const MEMORY_AFTER_LOAD: &str =
    "anonymous memory of a replica, after gets, lists, updates";
pub(super) const MEMORY_AFTER_FAN_OUT: &str = "anonymous memory of a replica, after the fan-out";
pub(super) const AGENTS_P50: &str = "agents, one connection each: delivery, p50";
pub(super) const AGENTS_P99: &str = "agents, one connection each: delivery, p99";
pub(super) const AGENTS_MEMORY: &str = "agents, one connection each: memory per idle watch";
pub(super) const AGENTS_RATE: &str = "agents, one connection each: updates";
pub(super) const SHARED_P50: &str = "agents, shared connections: delivery, p50";
pub(super) const SHARED_P99: &str = "agents, shared connections: delivery, p99";
pub(super) const SHARED_MEMORY: &str = "agents, shared connections: memory per idle watch";
pub(super) const SHARED_RATE: &str = "agents, shared connections: updates";

/// The performance target of a row.
#[derive(Clone, Copy, Debug, PartialEq)]
enum RowTarget {
    /// Applies to Stoa's result divided by the baseline's, both with three replicas.
    Ratio(PerfTarget),
    /// Applies to the result itself, with one replica and with three.
    Value(PerfTarget),
}

/// Static definition of a table row.
struct RowSpec {
    name: &'static str,
    unit: &'static str,
    /// Recorded kube-apiserver results with one and three etcd members, where measured.
    baseline: [Option<f64>; 2],
    target: RowTarget,
}

const fn row_spec(
    name: &'static str,
    unit: &'static str,
    baseline: [Option<f64>; 2],
    target: RowTarget,
) -> RowSpec {
    RowSpec {
        name,
        unit,
        baseline,
        target,
    }
}

const NO_BASELINE: [Option<f64>; 2] = [None, None];
const NO_TARGET: RowTarget = RowTarget::Value(PerfTarget::None);

const fn recorded(one: f64, three: f64) -> [Option<f64>; 2] {
    [Some(one), Some(three)]
}

const fn ratio_at_least(target: f64) -> RowTarget {
    RowTarget::Ratio(PerfTarget::AtLeast(target))
}

const fn ratio_at_most(target: f64) -> RowTarget {
    RowTarget::Ratio(PerfTarget::AtMost(target))
}

const fn at_most(target: f64) -> RowTarget {
    RowTarget::Value(PerfTarget::AtMost(target))
}

const ROWS: &[RowSpec] = &[
    row_spec(RAW_WRITE, "ms", NO_BASELINE, NO_TARGET),
    row_spec(RAW_WRITE_P99, "ms", NO_BASELINE, NO_TARGET),
    row_spec(RAW_TLS, "MB/s", NO_BASELINE, NO_TARGET),
    row_spec(
        CREATE_1.rate,
        "/s",
        recorded(427.0, 306.0),
        ratio_at_least(4.0),
    ),
    row_spec(CREATE_1.p50, "ms", recorded(2.2, 3.0), NO_TARGET),
    row_spec(CREATE_1.p99, "ms", recorded(5.6, 8.4), NO_TARGET),
    row_spec(
        CREATE_64.rate,
        "/s",
        recorded(1_766.0, 1_001.0),
        ratio_at_least(8.0),
    ),
    row_spec(CREATE_64.p50, "ms", recorded(33.0, 59.0), NO_TARGET),
    row_spec(CREATE_64.p99, "ms", recorded(87.0, 140.0), NO_TARGET),
    row_spec(
        CREATE_256.rate,
        "/s",
        [None, Some(1_048.0)],
        ratio_at_least(10.0),
    ),
    row_spec(CREATE_256.p50, "ms", [None, Some(220.0)], NO_TARGET),
    row_spec(
        CREATE_256.p99,
        "ms",
        [None, Some(601.0)],
        ratio_at_most(0.2),
    ),
    row_spec(
        GET.rate,
        "/s",
        recorded(4_043.0, 2_639.0),
        ratio_at_least(8.0),
    ),
    row_spec(GET.p50, "ms", NO_BASELINE, NO_TARGET),
    row_spec(GET.p99, "ms", recorded(42.0, 59.0), NO_TARGET),
    row_spec(GET_ANY.rate, "/s", [Some(5_627.0), None], NO_TARGET),
    row_spec(GET_ANY.p50, "ms", NO_BASELINE, NO_TARGET),
    row_spec(GET_ANY.p99, "ms", [Some(33.0), None], NO_TARGET),
    row_spec(
        UPDATE.rate,
        "/s",
        recorded(1_958.0, 1_388.0),
        ratio_at_least(6.0),
    ),
    row_spec(UPDATE.p50, "ms", NO_BASELINE, NO_TARGET),
    row_spec(UPDATE.p99, "ms", recorded(86.0, 98.0), NO_TARGET),
    row_spec(LIST, "ms", recorded(402.0, 357.0), ratio_at_most(1.0 / 8.0)),
    row_spec(LIST_BYTES, "MB", [Some(32.6), None], NO_TARGET),
    row_spec(LIST_GZIP, "ms", NO_BASELINE, NO_TARGET),
    row_spec(LIST_GZIP_BYTES, "MB", NO_BASELINE, NO_TARGET),
    row_spec(
        FAN_OUT_FEW,
        "/s",
        recorded(52_600.0, 43_400.0),
        ratio_at_least(4.0),
    ),
    row_spec(
        FAN_OUT_MANY,
        "/s",
        recorded(135_600.0, 100_100.0),
        ratio_at_least(4.0),
    ),
    // The baseline's memory is that of kube-apiserver plus all etcd members.
    row_spec(
        MEMORY_IDLE,
        "MB",
        recorded(311.0, 405.0),
        ratio_at_most(1.0 / 10.0),
    ),
    row_spec(
        MEMORY_FILLED,
        "MB",
        recorded(682.0, 867.0),
        ratio_at_most(1.0 / 6.0),
    ),
    row_spec(
        MEMORY_AFTER_LOAD,
        "MB",
        recorded(682.0, 867.0),
        ratio_at_most(1.0 / 6.0),
    ),
    row_spec(
        MEMORY_AFTER_FAN_OUT,
        "MB",
        recorded(682.0, 867.0),
        NO_TARGET,
    ),
    row_spec(AGENTS_RATE, "/s", NO_BASELINE, NO_TARGET),
    row_spec(AGENTS_P50, "ms", NO_BASELINE, NO_TARGET),
    row_spec(AGENTS_P99, "ms", NO_BASELINE, at_most(20.0)),
    row_spec(AGENTS_MEMORY, "KB", NO_BASELINE, at_most(20.0)),
    row_spec(SHARED_RATE, "/s", NO_BASELINE, NO_TARGET),
    row_spec(SHARED_P50, "ms", NO_BASELINE, NO_TARGET),
    row_spec(SHARED_P99, "ms", NO_BASELINE, at_most(20.0)),
    row_spec(SHARED_MEMORY, "KB", NO_BASELINE, at_most(20.0)),
];

/// A row of the result table.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiBenchRow {
    /// Name of the measurement.
    pub name: &'static str,
    /// Unit of the values.
    pub unit: &'static str,
    /// Stoa's results with one and three replicas.
    pub stoa: [Option<f64>; 2],
    /// Recorded baseline results with one and three etcd members.
    pub baseline: [Option<f64>; 2],
    /// Baseline results from the same run.
    pub live_baseline: [Option<f64>; 2],
    target: RowTarget,
}

/// Returns the rows for which Stoa has a result. Both arguments are indexed like
/// [`super::REPLICA_COUNTS`].
#[must_use]
pub fn rows(stoa: &[ApiResults; 2], live_baseline: &[ApiResults; 2]) -> Vec<ApiBenchRow> {
    let cells = |measurements: &[ApiResults; 2], spec: &RowSpec| {
        [0, 1].map(|size: usize| measurements[size].get(spec.name).copied())
    };
    let row = |spec: &RowSpec| ApiBenchRow {
        name: spec.name,
        unit: spec.unit,
        stoa: cells(stoa, spec),
        baseline: spec.baseline,
        live_baseline: cells(live_baseline, spec),
        target: spec.target,
    };
    let measured = |row: &ApiBenchRow| row.stoa.iter().any(Option::is_some);
    ROWS.iter().map(row).filter(measured).collect()
}

impl ApiBenchRow {
    /// Returns Stoa's result divided by the recorded baseline, for three replicas if that was
    /// measured.
    #[must_use]
    pub(crate) fn ratio(&self) -> Option<f64> {
        self.ratio_to(&self.baseline)
    }

    /// Returns Stoa's result divided by the baseline from the same run.
    #[must_use]
    pub(crate) fn live_ratio(&self) -> Option<f64> {
        self.ratio_to(&self.live_baseline)
    }

    fn ratio_to(&self, baseline: &[Option<f64>; 2]) -> Option<f64> {
        let size = usize::from(self.stoa[1].is_some());
        Some(self.stoa[size]? / baseline[size]?)
    }

    /// Returns true if the target is met or there is none.
    #[must_use]
    pub fn meets_target(&self) -> bool {
        self.meets_target_at(self.ratio()) != Some(false)
    }

    /// Returns whether the target is met at this ratio, or `None` without a target or a result.
    fn meets_target_at(&self, ratio: Option<f64>) -> Option<bool> {
        let (target, values) = match self.target {
            RowTarget::Ratio(target) => (target, [None, self.stoa[1].and(ratio)]),
            RowTarget::Value(target) => (target, self.stoa),
        };
        let good = |value: &f64| Measurement::new("", *value, "", target).meets_target();
        let has_target = target != PerfTarget::None && values.iter().any(Option::is_some);
        has_target.then(|| values.iter().flatten().all(good))
    }

    /// Returns the table header.
    #[must_use]
    pub fn heading() -> String {
        format!(
            "{:<51} {:>9} {:>9} {:<5} {:>9} {:>9} {:>7}  {:<15} {:>9} {:>9} {:>7}",
            "",
            "stoa x1",
            "stoa x3",
            "",
            "kube+1",
            "kube+3",
            "ratio",
            "bar",
            "beside+1",
            "beside+3",
            "ratio"
        )
    }

    fn target_text(&self) -> String {
        let (RowTarget::Ratio(target) | RowTarget::Value(target)) = self.target;
        match target {
            PerfTarget::AtLeast(target) => format!("≥ {target}"),
            PerfTarget::AtMost(target) => format!("≤ {target:.3}"),
            PerfTarget::None => String::new(),
        }
    }
}

impl fmt::Display for ApiBenchRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = |value: f64| if value < 100.0 { 2 } else { 0 };
        let cell =
            |value: Option<f64>| value.map_or(String::new(), |v| format!("{v:.*}", digits(v)));
        let verdict = |ratio: Option<f64>| match self.meets_target_at(ratio) {
            Some(true) => "met",
            Some(false) => "MISSED",
            None => "",
        };
        let [one, three] = self.stoa.map(cell);
        let [peer_one, peer_three] = self.baseline.map(cell);
        let [beside_one, beside_three] = self.live_baseline.map(cell);
        let (ratio, beside) = (self.ratio(), self.live_ratio());
        let line = format!(
            "{:<51} {one:>9} {three:>9} {:<5} {peer_one:>9} {peer_three:>9} {:>7}  {:<8} {:<6} \
             {beside_one:>9} {beside_three:>9} {:>7} {}",
            self.name,
            self.unit,
            cell(ratio),
            self.target_text(),
            verdict(ratio),
            cell(beside),
            beside.map_or("", |ratio| verdict(Some(ratio))),
        );
        f.write_str(line.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &'static str, ours: [Option<f64>; 2], beside: [Option<f64>; 2]) -> ApiBenchRow {
        let measurements = |values: [Option<f64>; 2]| {
            values.map(|value| value.map(|value| (name, value)).into_iter().collect())
        };
        rows(&measurements(ours), &measurements(beside)).remove(0)
    }

    const NONE: [Option<f64>; 2] = [None, None];

    #[test]
    fn ratio_targets_apply_to_three_replicas() {
        let row = one(CREATE_1.rate, [Some(1.0), Some(1_224.0)], NONE);
        assert_eq!(row.ratio(), Some(4.0));
        assert!(
            row.meets_target() && row.to_string().ends_with("met"),
            "{row}"
        );
        let row = one(CREATE_1.rate, [Some(9_000.0), Some(1_200.0)], NONE);
        assert!(row.to_string().ends_with("MISSED"), "{row}");
        let row = one(CREATE_1.rate, [Some(1.0), None], NONE);
        assert!(
            row.meets_target() && row.to_string().ends_with('4'),
            "{row}"
        );
    }

    #[test]
    fn live_baseline_gets_its_own_verdict() {
        let row = one(
            CREATE_1.rate,
            [None, Some(1_200.0)],
            [Some(400.0), Some(300.0)],
        );
        assert_eq!(row.live_ratio(), Some(4.0));
        assert!(!row.meets_target(), "the first bar is the one that was set");
        assert!(row.to_string().ends_with("300    4.00 met"), "{row}");
        let row = one(CREATE_1.rate, [None, Some(1_200.0)], [None, Some(301.0)]);
        assert!(row.to_string().ends_with("MISSED"), "{row}");
        let row = one(CREATE_1.rate, [Some(9.0), Some(1_200.0)], [Some(3.0), None]);
        assert_eq!(row.live_ratio(), None, "of different sizes");
    }

    #[test]
    fn value_targets_apply_to_every_replica_count() {
        assert!(one(AGENTS_P99, [Some(20.0), None], NONE).meets_target());
        assert!(!one(AGENTS_P99, [Some(21.0), Some(1.0)], NONE).meets_target());
    }

    #[test]
    fn names_are_unique() {
        let names: std::collections::BTreeSet<_> = ROWS.iter().map(|line| line.name).collect();
        assert_eq!(names.len(), ROWS.len());
    }
}
