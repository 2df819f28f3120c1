//! Prints the rows of `stoa runs` in batches, so that a million need little memory.

use serde_json::json;

use super::columns::{CSV_HEADINGS, TableColumns, csv_cells};
use super::listing::RunListing;
use super::rows::RunRow;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid, OutputFormat};

const BATCH_ROWS: usize = 1_000;

/// The indexes that share a row can have a name of many kilobytes, to which no other row is padded.
const ALIGNED_NAME_BYTES_MAX: usize = 253;

/// The flags that change a table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TableFlags {
    pub(super) is_wide: bool,
    pub(super) no_headers: bool,
}

pub(super) fn table(listing: &RunListing, flags: TableFlags) -> CliResult {
    if listing.rows().next().is_none() {
        output::note("No runs found.");
        return Ok(());
    }
    let is_aligned = |row: &RunRow| row.name.len() <= ALIGNED_NAME_BYTES_MAX;
    let columns = TableColumns {
        is_wide: flags.is_wide,
        has_items: listing.has_items(),
    };
    let cells = |row| columns.cells(row);
    let mut grid = if flags.no_headers {
        Grid::default()
    } else {
        Grid::new(&columns.headings())
    };
    for row in listing.rows().filter(is_aligned) {
        grid.widen(&cells(row));
    }

    for batch in batches(listing) {
        let mut lines = grid.drain();
        for row in batch {
            if is_aligned(&row) {
                grid.add_row(cells(row));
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

pub(super) fn csv(listing: &RunListing, flags: TableFlags) -> CliResult {
    if !flags.no_headers {
        output::csv::print([CSV_HEADINGS])?;
    }
    batches(listing).try_for_each(|batch| output::csv::print(batch.into_iter().map(csv_cells)))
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
    batches(listing).try_for_each(|batch| {
        output::raw(stoa_manifests::decode::to_yaml(&json!(batch)).as_bytes())
    })
}

fn batches(listing: &RunListing) -> impl Iterator<Item = Vec<RunRow>> {
    let mut rows = listing.rows().fuse();
    let batches = std::iter::repeat_with(move || Vec::from_iter(rows.by_ref().take(BATCH_ROWS)));
    batches.take_while(|batch| !batch.is_empty())
}
