//! `stoa why NAME_7`: prints how each run of an index has ended.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use manifests::kinds::run_history::RunHistory;
use manifests::kinds::run_table::RunRow;
use manifests::workload::JOB_UID_LABEL;

use crate::cluster::{ClusterConnection, decode};
use crate::command::history::{self, RowFilter, RunSet, displaced};
use crate::command::work;
use crate::exit::{CliError, CliResult};
use crate::output;

/// Whether the text has the form `NAME_7` or `job/NAME_7`.
pub(super) fn is_index(text: &str) -> bool {
    let name = text.strip_prefix("job/").unwrap_or(text);
    !name.contains('/') && matches!(work::split_indexes(name), Ok((_, Some(_))))
}

/// Prints the runs. If there are none, returns the name of the Job, which has the explanation.
pub(super) async fn print_runs(
    cluster: &ClusterConnection,
    text: &str,
) -> CliResult<Option<String>> {
    let (name, indexes) = work::split_indexes(text.strip_prefix("job/").unwrap_or(text))?;
    let indexes = indexes.unwrap_or_default();
    if indexes.count() != 1 {
        let error = CliError::usage(format!("{text} names several indexes"));
        return Err(error.hint(format!("name one, as in {name}_7")));
    }
    let (work, object) = match work::find(cluster, &format!("job/{name}")).await {
        Ok(found) => found,
        Err(error) => {
            let found = Box::pin(displaced::find(cluster, text)).await?;
            let found = found.filter(|found| !found.runs.runs().is_empty());
            output::lines(&render(name, &found.ok_or(error)?.runs))?;
            return Ok(None);
        }
    };
    work::require_indexes(&work, &object, &indexes)?;

    let uid = decode::<Job>(&object)?.uid().unwrap_or_default();
    let tasks = work::list_tasks(cluster, &format!("{JOB_UID_LABEL}={uid}")).await?;
    let head = history::head_if_allowed(cluster, &RunHistory::job_head_name(name, &uid)).await?;
    let runs = history::read_runs(cluster, &head, &tasks, RowFilter::of(Some(&indexes))).await?;
    output::lines(&render(name, &runs))?;
    // The later runs of an ordinary Job are Pods, and have no rows.
    Ok((!runs.is_array()).then(|| name.to_owned()))
}

fn render(array: &str, runs: &RunSet) -> Vec<String> {
    let rows = Vec::from_iter(runs.runs().iter().map(|run| runs.row(run)));
    let summary = rows.last().map(|last| {
        let index = last.index.unwrap_or_default();
        format!("{}: {array}_{index}", last.result.state)
    });
    summary.into_iter().chain(rows.iter().map(line)).collect()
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
