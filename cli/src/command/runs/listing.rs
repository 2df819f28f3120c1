//! `RunListing`: all that `stoa runs` prints. The rows of a history are computed while they are printed.

use std::collections::BTreeMap;

use super::filter::RunFilter;
use super::rows::RunRow;
use super::stored_rows::StoredRows;
use crate::cluster::ClusterConnection;
use crate::command::upload::{self, ItemList};
use crate::exit::{CliExitCode, CliResult};
use crate::output;

/// Rows in the order in which their work was submitted.
#[derive(Debug, Default)]
pub(super) struct RunListing {
    /// Each with the time of its submission, in Unix microseconds.
    parts: Vec<(i64, ListingPart)>,
    pub(super) filter: RunFilter,
    /// By the name of their Upload, which the steps of a pipeline share.
    items: BTreeMap<String, ItemList>,
}

#[derive(Debug)]
enum ListingPart {
    Rows(Vec<RunRow>),
    Stored(Box<StoredRows>),
}

impl RunListing {
    pub(super) fn add_rows(&mut self, since_us: i64, rows: Vec<RunRow>) {
        self.parts.push((since_us, ListingPart::Rows(rows)));
    }

    pub(super) fn add_stored(&mut self, since_us: i64, rows: StoredRows) {
        let part = ListingPart::Stored(Box::new(rows));
        self.parts.push((since_us, part));
    }

    /// Orders the parts by time. Those with the same time keep their order.
    pub(super) fn sorted(mut self) -> Self {
        self.parts.sort_by_key(|(since_us, _)| *since_us);
        self
    }

    pub(super) fn append(&mut self, other: Self) {
        self.parts.extend(other.parts);
    }

    /// Reads the items of the arrays that have a row to print.
    pub(super) async fn read_items(&mut self, cluster: &ClusterConnection) -> CliResult {
        for (_, part) in &self.parts {
            if let ListingPart::Stored(stored) = part
                && let Some(name) = &stored.runs.items
                && !self.items.contains_key(name)
                && has_match(stored, &self.filter)
            {
                let items = match upload::read_items(cluster, name).await {
                    Err(error) if error.code() == CliExitCode::NotFound => {
                        let job = &stored.job;
                        output::warn(&[format!("the items of job/{job} have been deleted")]);
                        ItemList::default()
                    }
                    items => items?,
                };
                self.items.insert(name.clone(), items);
            }
        }
        Ok(())
    }

    pub(super) fn has_items(&self) -> bool {
        !self.items.is_empty()
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = RunRow> {
        let rows = self.parts.iter().flat_map(|(_, part)| self.rows_of(part));
        rows.filter(|row| self.filter.matches(row))
    }

    fn rows_of<'a>(&'a self, part: &'a ListingPart) -> Box<dyn Iterator<Item = RunRow> + 'a> {
        match part {
            ListingPart::Rows(rows) => Box::new(rows.iter().cloned()),
            ListingPart::Stored(stored) => {
                let items = stored
                    .runs
                    .items
                    .as_ref()
                    .and_then(|name| self.items.get(name));
                Box::new(stored.rows().map(move |mut row| {
                    let item = items.zip(row.index).and_then(|(all, index)| all.get(index));
                    row.item = item.map(str::to_owned);
                    row
                }))
            }
        }
    }
}

fn has_match(stored: &StoredRows, filter: &RunFilter) -> bool {
    stored.rows().any(|row| filter.matches(&row))
}
