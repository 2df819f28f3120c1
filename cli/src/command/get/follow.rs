//! `stoa get -w`: lists objects, then watches for changes.

use serde_json::Value;
use stoa_client::ListWatchUpdate;

use super::Args;
use super::format::with_type_meta;
use crate::cluster::{ACCEPT_TABLE, ClusterConnection, JSON};
use crate::exit::CliResult;
use crate::follow::ChangeFeed;
use crate::output::table::{TableLayout, TableRow, TableStyle};
use crate::output::{self, Grid};
use crate::selection::ResourceArg;

/// Prints the current objects and every change, until interrupted.
pub(super) async fn run(
    cluster: &ClusterConnection,
    args: &Args,
    target: &ResourceArg,
) -> CliResult {
    let mut printer = Printer::new(args, target);
    let path = args.collection_path(target);
    let mut feed = ChangeFeed::new(cluster, path, printer.accept);
    loop {
        match feed.next().await? {
            ListWatchUpdate::Item(shown) | ListWatchUpdate::Deleted(shown) => {
                printer.print(&shown)?
            }
            ListWatchUpdate::Reset | ListWatchUpdate::Synced(_) => {}
        }
    }
}

struct Printer<'a> {
    args: &'a Args,
    target: &'a ResourceArg,
    accept: &'static str,
    grid: Grid,
    columns: Value,
    header_printed: bool,
}

impl<'a> Printer<'a> {
    fn new(args: &'a Args, target: &'a ResourceArg) -> Self {
        let accept = if args.is_table() { ACCEPT_TABLE } else { JSON };
        Self {
            args,
            target,
            accept,
            grid: args
                .output
                .as_ref()
                .map(|form| form.grid(args.no_headers))
                .unwrap_or_default(),
            columns: Value::Null,
            header_printed: false,
        }
    }

    fn style(&self) -> TableStyle<'a> {
        self.args.style(&self.target.kind, "")
    }

    /// Prints an object or the rows of a table.
    fn print(&mut self, item: &Value) -> CliResult {
        if self.accept == ACCEPT_TABLE {
            self.add_table(item);
        } else {
            self.print_object(item)?;
        }
        output::lines(&self.grid.drain())
    }

    fn add_table(&mut self, table: &Value) {
        let style = self.style();
        // Only the first table of a watch carries the columns.
        if table["columnDefinitions"]
            .as_array()
            .is_some_and(|columns| !columns.is_empty())
        {
            self.columns = table["columnDefinitions"].clone();
        }
        let layout = TableLayout::new(&self.columns, &[], style);
        let rows = table["rows"].as_array().into_iter().flatten();
        for row in rows.filter_map(|row| TableRow::new(row, style)) {
            if !std::mem::replace(&mut self.header_printed, true) && !self.args.no_headers {
                self.grid.add_row(layout.headings());
            }
            self.grid.add_row(layout.cells(row));
        }
    }

    fn print_object(&mut self, object: &Value) -> CliResult {
        let object = with_type_meta(object.clone(), &self.target.kind);
        let Some(form) = &self.args.output else {
            return Ok(());
        };
        form.print(&object, &self.target.kind.label(), &mut self.grid)
    }
}
