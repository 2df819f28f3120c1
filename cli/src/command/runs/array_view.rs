//! What `stoa runs` lists of an array, in parts whose size does not grow with its indexes.

mod items;
mod page;
mod statistics;

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_manifests::dependency::WorkRef;
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::{RunResult, RunRow};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{IndexSet, JOB_NAME_LABEL, is_array};

use super::{job_rows, read};
use crate::ambient;
use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::command::history::{self, RowFilter, RunSet};
use crate::command::work;
use crate::exit::{CliError, CliResult};

/// The state of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::command) enum IndexState {
    Finished,
    Failed,
    Killed,
    Running,
    Pending,
    /// The array has stopped before the index has ended.
    Stopped,
}

/// Selects the indexes that match all of its fields.
#[derive(Debug, Default)]
pub(in crate::command) struct IndexFilter {
    pub(in crate::command) indexes: Option<IndexSet>,
    pub(in crate::command) state: Option<IndexState>,
    /// Only failed indexes, whose last run has this [`failure_reason`].
    pub(in crate::command) reason: Option<String>,
    /// Only failed indexes, whose last run was on this agent.
    pub(in crate::command) host: Option<String>,
}

impl IndexFilter {
    pub(in crate::command) const fn is_about_failures(&self) -> bool {
        self.reason.is_some() || self.host.is_some()
    }

    fn matches_failure(&self, row: &RunRow<'_>) -> bool {
        let reason = self.reason.as_ref();
        reason.is_none_or(|reason| *reason == failure_reason(row.result))
            && self.host.as_deref().is_none_or(|host| host == host_of(row))
    }
}

/// An array, with the state of each index.
#[derive(Debug)]
pub(in crate::command) struct ArrayView<'a> {
    cluster: &'a ClusterConnection,
    job: Job,
    pilots: Vec<Task>,
    head: RunHistory,
    /// Each index is in one of the sets.
    states: BTreeMap<IndexState, IndexSet>,
    /// The reason that `stoa runs` gives for the pending or stopped indexes.
    remainder: Option<String>,
}

impl<'a> ArrayView<'a> {
    /// Reads the Job, its pilots and the head of its history, but no chunk.
    pub(in crate::command) async fn read(
        cluster: &'a ClusterConnection,
        work: &WorkRef,
    ) -> CliResult<Self> {
        // A result moves from its pilot to the Job and the head, so they are read in that order.
        let pilots = work::list_tasks(cluster, &format!("{JOB_NAME_LABEL}={}", work.name)).await?;
        let request = CliRequest::get(work::object_path(cluster, work));
        let job: Job = decode(&cluster.fetch(request).await?)?;
        if !is_array(&job) {
            return Err(CliError::usage(format!("{work} is no array")));
        }
        let head = history::head(cluster, &read::head_name(&job)).await?;

        let no_rows = RunHistory::head(&cluster.namespace, &head.name_any());
        let unrecorded =
            history::read_remaining_runs(cluster, &no_rows, &pilots, RowFilter::default()).await?;
        let (mut states, left) = begun_indexes(&job, &unrecorded);
        let remainder = job_rows::remainder(&job, left.count(), &pilots, ambient::now());
        if remainder
            .as_ref()
            .is_some_and(|row| row.state == TaskState::Pending)
        {
            states.insert(IndexState::Pending, left);
        } else {
            states.insert(IndexState::Stopped, left);
        }
        Ok(Self {
            cluster,
            job,
            pilots,
            head,
            states,
            remainder: remainder.and_then(|row| row.reason),
        })
    }

    /// Returns the indexes that match the filter.
    pub(in crate::command) async fn select(&self, filter: &IndexFilter) -> CliResult<IndexSet> {
        let mut selected = self.among(filter.indexes.as_ref());
        if let Some(state) = filter.state {
            selected = selected.intersection(&self.in_state(state));
        }
        if !filter.is_about_failures() {
            return Ok(selected);
        }

        let failed = selected.intersection(&self.in_state(IndexState::Failed));
        let runs = self.runs(Some(&failed)).await?;
        let matching = last_rows(&runs).filter(|row| filter.matches_failure(row));
        Ok(IndexSet::default().with(matching.filter_map(|row| row.index)))
    }

    /// Returns those of the indexes, by default all, that the array has.
    fn among(&self, indexes: Option<&IndexSet>) -> IndexSet {
        let all = IndexSet::union_of(self.states.values());
        match indexes {
            Some(indexes) => indexes.intersection(&all),
            None => all,
        }
    }

    fn in_state(&self, state: IndexState) -> IndexSet {
        self.states.get(&state).cloned().unwrap_or_default()
    }

    async fn runs(&self, indexes: Option<&IndexSet>) -> CliResult<RunSet> {
        let filter = RowFilter::of(indexes);
        Box::pin(history::read_remaining_runs(
            self.cluster,
            &self.head,
            &self.pilots,
            filter,
        ))
        .await
    }
}

/// Returns the indexes that run or have ended by their state, and then the others.
fn begun_indexes(job: &Job, unrecorded: &RunSet) -> (BTreeMap<IndexState, IndexSet>, IndexSet) {
    let open = job_rows::open_indexes(job, None);
    let open_with = |is_wanted: fn(TaskState) -> bool| {
        let rows = last_rows(unrecorded).filter(|row| is_wanted(row.result.state));
        IndexSet::default()
            .with(rows.filter_map(|row| row.index))
            .intersection(&open)
    };
    // Only the controller knows whether an unrecorded failure is retried, so that index is still pending.
    let succeeded = open_with(|state| state == TaskState::Finished);
    let running = open_with(|state| !state.is_terminal());
    let left = open.without(&succeeded).without(&running);

    let [(_, finished), (_, failed), (_, killed)] = job_rows::ended_indexes(job);
    let states = BTreeMap::from([
        (IndexState::Finished, finished.union(&succeeded)),
        (IndexState::Failed, failed),
        (IndexState::Killed, killed),
        (IndexState::Running, running),
    ]);
    (states, left)
}

/// Returns the last run of each index.
fn last_rows(runs: &RunSet) -> impl Iterator<Item = RunRow<'_>> {
    runs.by_index()
        .filter_map(<[_]>::last)
        .map(|run| runs.row(run))
}

/// Returns the text by which failures are grouped.
fn failure_reason(result: &RunResult) -> String {
    let reason = result.reason.clone();
    let reason = reason.unwrap_or_else(|| result.state.to_string());
    match result.exit_code {
        Some(code) => format!("{reason}, exit code {code}"),
        None => reason,
    }
}

fn host_of<'a>(row: &RunRow<'a>) -> &'a str {
    let agent = row.source.and_then(|source| source.agent.as_deref());
    agent.unwrap_or("<none>")
}
