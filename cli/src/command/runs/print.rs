//! Prints the rows of `stoa runs` in batches, so that a million need little memory.

use manifests::duration::Span;
use serde_json::json;

use super::listing::RunListing;
use super::rows::RunRow;
use crate::command::top::format_size;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid, OutputFormat};

/// Only rows without a host and a CPU time have spaces in their reason, so `awk` can count the columns.
pub(super) const HEADINGS: [&str; 10] = [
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

const BATCH_ROWS: usize = 1_000;

/// The indexes that share a row can have a name of many kilobytes, to which no other row is padded.
const ALIGNED_NAME_BYTES_MAX: usize = 253;

pub(super) fn table(listing: &RunListing, headings: &[&str]) -> CliResult {
    if listing.rows().next().is_none() {
        output::note("No runs found.");
        return Ok(());
    }
    let is_aligned = |row: &RunRow| row.name.len() <= ALIGNED_NAME_BYTES_MAX;
    let mut grid = Grid::new(headings);
    for row in listing.rows().filter(is_aligned) {
        grid.widen(&cells(row));
    }

    for batch in batches(listing) {
        let mut lines = grid.drain();
        for row in batch {
            if is_aligned(&row) {
                grid.add_row(cells(row).into());
            } else {
                lines.append(&mut grid.drain());
                lines.push(cells(row).join("   "));
            }
        }
        lines.append(&mut grid.drain());
        output::line(&lines.join("\n"))?;
    }
    Ok(())
}

fn cells(row: RunRow) -> [String; 10] {
    let duration = |seconds| Span::from_secs(seconds).to_string();
    let cells = [
        Some(row.name),
        row.run.map(|run| run.to_string()),
        row.waited_seconds.map(duration),
        row.run_seconds.map(duration),
        row.peak_memory_bytes
            .map(|bytes| format_size(bytes.unsigned_abs())),
        Some(row.state.to_string()),
        row.exit_code.map(|code| code.to_string()),
        row.reason,
        row.host,
        row.cpu_milliseconds.map(|ms| match ms {
            ..1_000 => Span::from_ms(ms).to_string(),
            _ => duration(ms / 1_000),
        }),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// Prints `{"items": [...]}` in a machine-readable format.
pub(super) fn items(listing: &RunListing, form: &OutputFormat) -> CliResult {
    let is_one_batch = listing.rows().nth(BATCH_ROWS).is_none();
    match form {
        OutputFormat::Json(_) if !is_one_batch => json_items(listing),
        OutputFormat::Yaml(_) if !is_one_batch => yaml_items(listing),
        // A JSONPath needs all items at once.
        OutputFormat::Json(_)
        | OutputFormat::Yaml(_)
        | OutputFormat::JsonPath(_)
        | OutputFormat::Name
        | OutputFormat::Wide => form.print(&json!({"items": Vec::from_iter(listing.rows())}), ""),
    }
}

fn json_items(listing: &RunListing) -> CliResult {
    let mut separator = "{\n  \"items\": [";
    for batch in batches(listing) {
        let list = serde_json::to_string_pretty(&batch);
        let list = list.map_err(|error| CliError::new("cannot encode a run").with_cause(error))?;
        let items = list.trim_matches(['[', ']']).trim_end();
        output::raw(format!("{separator}{}", items.replace('\n', "\n  ")).as_bytes())?;
        separator = ",";
    }
    output::raw_line("\n  ]\n}")
}

fn yaml_items(listing: &RunListing) -> CliResult {
    output::raw_line("items:")?;
    batches(listing)
        .try_for_each(|batch| output::raw(manifests::decode::to_yaml(&json!(batch)).as_bytes()))
}

fn batches(listing: &RunListing) -> impl Iterator<Item = Vec<RunRow>> {
    let mut rows = listing.rows().fuse();
    let batches = std::iter::repeat_with(move || Vec::from_iter(rows.by_ref().take(BATCH_ROWS)));
    batches.take_while(|batch| !batch.is_empty())
}
