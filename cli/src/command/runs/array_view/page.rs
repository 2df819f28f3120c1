//! The subresource `indexes`: counts, a map, and the runs of one page of indexes. Unless its filter is
//! about failures, it reads only the chunks with the rows of that page.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde::Serialize;
use stoa_manifests::workload::IndexSet;

use super::{ArrayView, IndexFilter, IndexState};
use crate::command::history::{self, RunSet, StoredRun};
use crate::command::runs::rows::RunRow;
use crate::command::runs::stored_rows::StoredRows;
use crate::command::upload;
use crate::exit::CliResult;

/// The map fits a phone's screen.
const MAP_CELLS_MAX: usize = 400;

type StateCounts = BTreeMap<IndexState, i32>;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::command) struct IndexPage {
    /// Of the whole array.
    counts: StateCounts,
    remainder: Option<String>,
    has_items: bool,
    /// Of the filter's `indexes`, whatever their state.
    map: Vec<MapCell>,
    /// The number of indexes that match the filter.
    matching: i32,
    offset: usize,
    indexes: Vec<ListedIndex>,
    has_deleted_rows: bool,
}

#[derive(Debug, Serialize)]
struct MapCell {
    first: i32,
    last: i32,
    counts: StateCounts,
}

#[derive(Debug, Serialize)]
struct ListedIndex {
    index: i32,
    state: IndexState,
    runs: Vec<ListedRun>,
}

/// A row of `stoa runs -o json`, and what else the history has of that run.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedRun {
    #[serde(flatten)]
    row: RunRow,
    run_milliseconds: Option<u64>,
    message: Option<String>,
    /// Unless it has never started.
    source: Option<SourceLocation>,
}

/// The history whose subresources have the log and the files of a run, and their parameters.
#[derive(Debug, Serialize)]
struct SourceLocation {
    path: String,
    params: BTreeMap<&'static str, String>,
}

impl ArrayView<'_> {
    /// Returns the page at `offset`, or the last one if there are fewer indexes.
    pub(in crate::command) async fn page(
        &self,
        filter: &IndexFilter,
        offset: usize,
        limit: usize,
    ) -> CliResult<IndexPage> {
        let matching = self.select(filter).await?;
        let last = (matching.count().unsigned_abs() as usize).saturating_sub(1);
        let offset = if offset > last {
            last - last % limit
        } else {
            offset
        };
        let listed = IndexSet::default().with(matching.iter().skip(offset).take(limit));
        let runs = self.runs(Some(&listed)).await?;
        Ok(IndexPage {
            counts: self.counts(&self.among(None)),
            remainder: self.remainder.clone(),
            has_items: upload::items_of(&self.job).is_some(),
            map: self.map(&self.among(filter.indexes.as_ref())),
            matching: matching.count(),
            offset,
            has_deleted_rows: runs.has_deleted_rows,
            indexes: self.list(&listed, runs),
        })
    }

    fn counts(&self, indexes: &IndexSet) -> StateCounts {
        let states = self.states.iter();
        let counts = states.map(|(state, all)| (*state, indexes.intersection(all).count()));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    fn map(&self, indexes: &IndexSet) -> Vec<MapCell> {
        let indexes = Vec::from_iter(indexes.iter());
        let cells = indexes.chunks(indexes.len().div_ceil(MAP_CELLS_MAX).max(1));
        let cells = cells.map(|cell| MapCell {
            first: cell[0],
            last: cell[cell.len() - 1],
            counts: self.counts(&IndexSet::default().with(cell.iter().copied())),
        });
        cells.collect()
    }

    fn list(&self, indexes: &IndexSet, runs: RunSet) -> Vec<ListedIndex> {
        let submitted = self.job.creation_timestamp();
        let stored = StoredRows {
            job: self.job.name_any(),
            submitted_ms: submitted.map(|at| at.0.as_millisecond()),
            runs,
            ..StoredRows::default()
        };
        let mut by_index: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (row, run) in stored.rows().zip(stored.runs.runs()) {
            let listed = self.listed_run(row, &stored.runs, run);
            by_index.entry(run.index).or_default().push(listed);
        }

        let listed = indexes.iter().filter_map(|index| {
            let (state, _) = self.states.iter().find(|(_, all)| all.contains(index))?;
            Some(ListedIndex {
                index,
                state: *state,
                runs: by_index.remove(&Some(index)).unwrap_or_default(),
            })
        });
        listed.collect()
    }

    fn listed_run(&self, row: RunRow, runs: &RunSet, run: &StoredRun) -> ListedRun {
        let stored = runs.row(run);
        let source = runs.has_started(run).then(|| {
            let (path, params) = history::locate(self.cluster, runs.origin(run));
            let params = params.into_iter().collect();
            SourceLocation { path, params }
        });
        ListedRun {
            row,
            run_milliseconds: stored.duration_ms,
            message: stored.result.message.clone(),
            source,
        }
    }
}
