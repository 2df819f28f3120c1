//! `stoa get -w`: lists objects, then watches for changes.

use client::ListWatchUpdate;
use serde_json::Value;

use super::Args;
use crate::cluster::{ACCEPT_TABLE, ClusterConnection, JSON};
use crate::exit::CliResult;
use crate::follow::ChangeFeed;
use crate::output::table::{self, TableStyle};
use crate::output::{self, Grid, OutputFormat};
use crate::target::ResourceArg;

/// Prints the current objects and every change, until interrupted.
pub(super) async fn run(
    cluster: &ClusterConnection,
    args: &Args,
    target: &ResourceArg,
) -> CliResult {
    let mut printer = Printer::new(args, target);
    let path = args.collection_path(cluster, target);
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
        let as_table = matches!(args.output, None | Some(OutputFormat::Wide));
        let accept = if as_table { ACCEPT_TABLE } else { JSON };
        Self {
            args,
            target,
            accept,
            grid: Grid::default(),
            columns: Value::Null,
            header_printed: false,
        }
    }

    fn style(&self) -> TableStyle<'static> {
        self.args.style(&self.target.kind, "")
    }

    /// Prints an object or the rows of a table.
    fn print(&mut self, item: &Value) -> CliResult {
        if self.accept == ACCEPT_TABLE {
            self.print_table(item)
        } else {
            self.print_object(item)
        }
    }

    fn print_table(&mut self, table: &Value) -> CliResult {
        let style = self.style();
        // Only the first table of a watch carries the columns.
        if table["columnDefinitions"]
            .as_array()
            .is_some_and(|columns| !columns.is_empty())
        {
            self.columns = serde_json::json!({"columnDefinitions": table["columnDefinitions"]});
        }
        let rows = table::rows(table, &self.columns, style);
        if !self.header_printed && !self.args.no_headers && !rows.is_empty() {
            self.grid.add_row(table::headings(&self.columns, style));
            self.header_printed = true;
        }
        rows.into_iter().for_each(|row| self.grid.add_row(row));
        self.grid
            .drain()
            .iter()
            .try_for_each(|line| output::line(line))
    }

    fn print_object(&self, object: &Value) -> CliResult {
        let object = super::with_type_meta(object.clone(), &self.target.kind);
        match &self.args.output {
            Some(form @ OutputFormat::Yaml(_)) => {
                output::line("---")?;
                form.print(&object, "")
            }
            Some(form) => form.print(&object, &self.target.kind.label()),
            None => Ok(()),
        }
    }
}
