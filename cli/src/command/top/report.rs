//! The bill: the totals of each series, as records of CSV or as a table of users.

use jiff::Timestamp;
use stoa_usage_history::{UsageHistory, UsageSeries};

use super::TopKind;
use crate::output::Grid;

const HOUR_S: f64 = 3_600.0;
const GIB_HOUR: f64 = HOUR_S * 1_073_741_824.0;

const HEADINGS: &str = "since,until,cpu_allocated_core_hours,cpu_used_core_hours,\
    memory_allocated_gib_hours,memory_used_gib_hours,gpu_allocated_hours,disk_allocated_gib_hours,\
    coverage,measured,server";

/// The names of a user, and the values of [`hours`].
const USER_HEADINGS: [&str; 8] = [
    "NAMESPACE",
    "USER",
    "CPU HOURS",
    "USED",
    "MEMORY GIB HOURS",
    "USED",
    "GPU HOURS",
    "DISK GIB HOURS",
];

/// Returns the headings, and a record for each series.
pub(super) fn records(of: TopKind, history: &UsageHistory) -> Vec<Vec<String>> {
    let names = match of {
        TopKind::Tasks => "namespace,task,uid",
        TopKind::Users => "namespace,user",
        TopKind::Agents => "agent",
        TopKind::Pools
        | TopKind::Gpus
        | TopKind::Frameworks
        | TopKind::Clients
        | TopKind::Namespaces => "pool",
    };
    let headings = names.split(',').chain(HEADINGS.split(','));
    let mut records = vec![Vec::from_iter(headings.map(str::to_owned))];
    records.extend(history.series.iter().map(|series| record(history, series)));
    records
}

fn record(history: &UsageHistory, series: &UsageSeries) -> Vec<String> {
    let sum = &series.sum;
    let names = [
        series.namespace.as_ref(),
        Some(&series.name),
        series.uid.as_ref(),
    ];
    let time = |at_s| Timestamp::from_second(at_s).unwrap_or_default().to_string();
    let measured = (sum.measured_seconds / sum.active_seconds).min(1.0);
    let numbers = hours(series)
        .into_iter()
        .chain([history.coverage, measured]);

    let mut cells = Vec::from_iter(names.into_iter().flatten().cloned());
    cells.extend([history.since, history.until].map(time));
    cells.extend(numbers.map(|number| format!("{number:.6}")));
    cells.push(history.server.clone());
    cells
}

/// Returns the bill of users for a terminal.
pub(super) fn user_table(history: &UsageHistory) -> String {
    let mut grid = Grid::new(&USER_HEADINGS);
    for series in &history.series {
        let user = if series.name.is_empty() {
            "<unknown>"
        } else {
            &series.name
        };
        let mut cells = vec![
            series.namespace.clone().unwrap_or_default(),
            user.to_owned(),
        ];
        cells.extend(hours(series).map(|number| format!("{number:.3}")));
        grid.add_row(cells);
    }
    grid.render()
}

fn hours(series: &UsageSeries) -> [f64; 6] {
    let totals = &series.sum.totals;
    [
        totals.cpu_allocated / HOUR_S,
        totals.cpu_used / HOUR_S,
        totals.memory_allocated / GIB_HOUR,
        totals.memory_used / GIB_HOUR,
        totals.gpu_allocated / HOUR_S,
        totals.disk_allocated / GIB_HOUR,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_are_in_hours() {
        let mut series = UsageSeries {
            name: "eng".to_owned(),
            ..UsageSeries::default()
        };
        (series.sum.active_seconds, series.sum.measured_seconds) = (10.0, 5.0);
        series.sum.totals.cpu_allocated = 5_400.0;
        series.sum.totals.memory_used = 2.0 * GIB_HOUR;
        let history = UsageHistory {
            server: "s1".to_owned(),
            until: 86_400,
            coverage: 0.25,
            series: vec![series],
            ..UsageHistory::default()
        };
        let row = "eng,1970-01-01T00:00:00Z,1970-01-02T00:00:00Z,1.500000,0.000000,0.000000,\
                   2.000000,0.000000,0.000000,0.250000,0.500000,s1";
        let lines = records(TopKind::Pools, &history).into_iter();
        let lines = Vec::from_iter(lines.map(|record| record.join(",")));
        assert_eq!(lines, [format!("pool,{HEADINGS}"), row.to_owned()]);
    }
}
