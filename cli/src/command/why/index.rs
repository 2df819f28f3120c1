//! `stoa why NAME_7`: prints the item of each named index, and how each of its runs has ended.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use stoa_manifests::dependency::indexes::EndedIndexes;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunRow;
use stoa_manifests::workload::{IndexSet, JOB_UID_LABEL, is_array};

use crate::cluster::{ClusterConnection, decode};
use crate::command::history::{self, DETAILED_INDEXES_MAX, RowFilter, RunSet, displaced};
use crate::command::{upload, work};
use crate::exit::{CliError, CliResult};
use crate::output;
use crate::quote::quoted;

/// Whether the text has the form `NAME_...` or `job/NAME_...`.
pub(super) fn is_index(text: &str) -> bool {
    let name = text.strip_prefix("job/").unwrap_or(text);
    !name.contains('/') && name.contains('_')
}

/// Prints the runs. Returns the name of the Job if only its explanation says what an index waits for.
pub(super) async fn print_runs(
    cluster: &ClusterConnection,
    text: &str,
) -> CliResult<Option<String>> {
    let (_, indexes) = work::split_indexes(text)?;
    let indexes = indexes.unwrap_or_default();
    if indexes.count() > DETAILED_INDEXES_MAX {
        let error = CliError::usage(format!(
            "{text} names more than {DETAILED_INDEXES_MAX} indexes"
        ));
        return Err(error.hint(format!("`stoa runs {text}` lists their runs")));
    }
    let named = match work::resolve(cluster, text).await {
        Ok(named) => named,
        Err(error) => {
            let found = Box::pin(displaced::find(cluster, text))
                .await?
                .ok_or(error)?;
            let runs = &found.runs;
            let with_rows =
                IndexSet::default().with(runs.runs().iter().filter_map(|run| run.index));
            print(cluster, &found.work.name, &with_rows, runs, |_| None).await?;
            return Ok(None);
        }
    };

    let job: Job = decode(&named.object)?;
    let name = job.name_any();
    let uid = job.uid().unwrap_or_default();
    let tasks = work::list_tasks(cluster, &format!("{JOB_UID_LABEL}={uid}")).await?;
    let head = history::head_if_allowed(cluster, &RunHistory::job_head_name(&name, &uid)).await?;
    let filter = RowFilter::of(Some(&indexes));
    let mut runs = history::read_runs(cluster, &head, &tasks, filter).await?;
    runs.items = upload::items_of(&job);

    let ended = EndedIndexes::of(job.status.as_ref());
    // Rows say nothing of an index that is to run again, or of the Pods of an ordinary Job.
    let state = |index| {
        let last = runs.runs().iter().rfind(|run| run.index == Some(index));
        if ended.succeeded.contains(index) {
            Some("Finished")
        } else if ended.failed.contains(index) {
            last.is_none().then_some("Failed")
        } else if last.is_some_and(|run| !run.is_recorded) {
            None
        } else {
            Some(if is_array(&job) {
                "Pending"
            } else {
                "Not ended"
            })
        }
    };
    print(cluster, &name, &indexes, &runs, state).await?;

    let is_explained = |index| {
        let mut own = runs.runs().iter().filter(|run| run.index == Some(index));
        let has_ended = ended.succeeded.contains(index) || ended.failed.contains(index);
        own.any(|run| has_ended || !run.is_recorded)
    };
    Ok((!is_array(&job) || !indexes.iter().all(is_explained)).then_some(name))
}

/// `state` returns that of an index, unless it is that of its last run.
async fn print(
    cluster: &ClusterConnection,
    array: &str,
    indexes: &IndexSet,
    runs: &RunSet,
    state: impl Fn(i32) -> Option<&'static str>,
) -> CliResult {
    let mut items = upload::ItemList::default();
    if let Some(name) = &runs.items {
        match Box::pin(upload::read_items(cluster, name)).await {
            Ok(list) => items = list,
            Err(error) => output::warn(&[format!("cannot read the items: {}", error.text())]),
        }
    }

    let mut lines = Vec::new();
    for index in indexes.iter() {
        let own = runs.runs().iter().filter(|run| run.index == Some(index));
        let rows = Vec::from_iter(own.map(|run| runs.row(run)));
        let of_last_run = || Some(rows.last()?.result.state.to_string());
        let state = state(index).map(str::to_owned).or_else(of_last_run);
        lines.push(format!("{}: {array}_{index}", state.unwrap_or_default()));
        lines.extend(
            items
                .get(index)
                .map(|item| format!("  item: {}", quoted(item))),
        );
        lines.extend(rows.iter().map(line));
    }
    output::lines(&lines)
}

fn line(row: &RunRow<'_>) -> String {
    let result = row.result;
    let agent = row.source.and_then(|source| source.agent.as_ref());
    let host = agent
        .map(|agent| format!(" on {agent}"))
        .unwrap_or_default();
    let causes = [&result.reason, &result.message].into_iter().flatten();
    let mut parts = vec![result.state.to_string()];
    parts.extend(causes.cloned());
    let number = row.run.saturating_add(1);
    format!("  run {number}{host}: {}", parts.join(", "))
}
