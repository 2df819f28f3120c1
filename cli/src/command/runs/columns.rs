//! The cells of a run: short ones for a table, and exact ones for CSV.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use stoa_manifests::duration::Span;

use super::rows::RunRow;
use crate::command::top::format_size;

/// Only rows without a host and a CPU time have spaces in their reason, so `awk` can count the columns.
const HEADINGS: [&str; 10] = [
    "NAME",
    "RUN",
    "WAITED",
    "TIME",
    "PEAK MEMORY",
    "STATE",
    "EXIT",
    "REASON",
    "HOST",
    "CPU TIME",
];

const WIDE_HEADINGS: [&str; 5] = ["USER", "STARTED", "CPUS", "MEMORY", "GPUS"];

pub(super) const CSV_HEADINGS: [&str; 19] = [
    "name",
    "index",
    "item",
    "run",
    "user",
    "host",
    "state",
    "exit_code",
    "reason",
    "started_at",
    "finished_at",
    "waited_seconds",
    "run_seconds",
    "cpu_milliseconds",
    "peak_memory_bytes",
    "requested_cpus",
    "requested_memory_bytes",
    "requested_gpus",
    "requested_disk_bytes",
];

/// The optional columns of a table. The item is the last, because it may be long and have spaces.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableColumns {
    pub(super) is_wide: bool,
    pub(super) has_items: bool,
}

impl TableColumns {
    pub(super) fn headings(self) -> Vec<&'static str> {
        let mut headings = Vec::from(HEADINGS);
        if self.is_wide {
            headings.extend(WIDE_HEADINGS);
        }
        if self.has_items {
            headings.push("ITEM");
        }
        headings
    }

    pub(super) fn cells(self, row: RunRow) -> Vec<String> {
        let duration = |seconds| Span::from_secs(seconds).to_string();
        let mut cells = vec![
            Some(row.name),
            text(row.run),
            row.waited_seconds.map(duration),
            row.run_seconds.map(duration),
            row.peak_memory_bytes
                .map(|bytes| format_size(bytes.unsigned_abs())),
            Some(row.state.to_string()),
            text(row.exit_code),
            row.reason,
            row.host,
            row.cpu_milliseconds.map(|ms| match ms {
                ..1_000 => Span::from_ms(ms).to_string(),
                _ => duration(ms / 1_000),
            }),
        ];
        if self.is_wide {
            cells.extend([
                row.user,
                row.started_at.map(|time| format!("{:.0}", time.0)),
                text(row.request.map(|request| request.cpus)),
                row.request.map(|request| format_size(request.memory_bytes)),
                text(row.request.map(|request| request.gpus)),
            ]);
        }
        if self.has_items {
            cells.push(row.item);
        }
        Vec::from_iter(
            cells
                .into_iter()
                .map(|cell| cell.unwrap_or_else(|| "-".to_owned())),
        )
    }
}

/// Returns the cells under [`CSV_HEADINGS`].
pub(super) fn csv_cells(row: RunRow) -> [String; CSV_HEADINGS.len()] {
    let time = |time: MicroTime| format!("{:.3}", time.0);
    let cells = [
        Some(row.name),
        text(row.index),
        row.item,
        text(row.run),
        row.user,
        row.host,
        Some(row.state.to_string()),
        text(row.exit_code),
        row.reason,
        row.started_at.map(time),
        row.finished_at.map(time),
        text(row.waited_seconds),
        text(row.run_seconds),
        text(row.cpu_milliseconds),
        text(row.peak_memory_bytes),
        text(row.request.map(|request| request.cpus)),
        text(row.request.map(|request| request.memory_bytes)),
        text(row.request.map(|request| request.gpus)),
        text(row.request.map(|request| request.disk_bytes)),
    ];
    cells.map(Option::unwrap_or_default)
}

fn text(number: Option<impl ToString>) -> Option<String> {
    number.map(|number| number.to_string())
}
