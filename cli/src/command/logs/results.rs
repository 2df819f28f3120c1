//! `stoa logs --results`: prints the output of each index's last success, and nothing else.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use manifests::dependency::WorkKind;
use manifests::kinds::run_history::RunHistory;
use manifests::lifecycle::TaskState;
use manifests::workload::{IndexSet, is_array};

use super::Args;
use super::index_printer::IndexPrinter;
use crate::cluster::{ClusterConnection, decode};
use crate::command::history::{self, RowFilter, RunSet, StoredRun, displaced};
use crate::command::work;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::output;

/// The recorded runs of an array, and the indexes that should each have a success.
struct ArrayRows {
    name: String,
    runs: RunSet,
    wanted: IndexSet,
}

/// Prints the results that exist. Fails afterwards if an index has none, or one is incomplete.
pub(super) async fn print(cluster: &ClusterConnection, args: &Args, text: &str) -> CliResult {
    let ArrayRows { name, runs, wanted } = Box::pin(read(cluster, text)).await?;
    let is_success = |run: &&StoredRun| runs.row(run).result.state == TaskState::Finished;
    let mut successes = Vec::new();
    let mut superseded = Vec::new();
    for of_index in runs.by_index() {
        let Some(success) = of_index.iter().rfind(is_success) else {
            continue;
        };
        successes.push(*success);
        if of_index.last().is_some_and(|last| last.run != success.run) {
            superseded.extend(success.index);
        }
    }

    let mut failure = PartialFailure::default();
    let printer = IndexPrinter::new(cluster, args, &name, false, false);
    failure.check(Box::pin(printer.print(&runs, &successes)).await);
    if !superseded.is_empty() {
        let indexes = IndexSet::default()
            .with(superseded.into_iter())
            .abbreviated();
        output::warn(&[format!("{name}_{indexes}: a later run has not succeeded")]);
    }

    let succeeded = IndexSet::default().with(successes.iter().filter_map(|run| run.index));
    let missing = wanted.without(&succeeded);
    if missing.is_empty() {
        return failure.result();
    }
    let namespace = cluster.namespace_flag(&cluster.namespace);
    let text = format!(
        "{} of {} indexes have no success: {name}_{}",
        missing.count(),
        wanted.count(),
        missing.abbreviated()
    );
    Err(CliError::new(text).hint(format!("see `stoa runs job/{name}{namespace}`")))
}

async fn read(cluster: &ClusterConnection, text: &str) -> CliResult<ArrayRows> {
    if let Some(found) = Box::pin(displaced::find(cluster, text)).await?
        && found.runs.is_array()
    {
        // Without the Job, only its rows say which indexes it had.
        let with_rows = found.runs.runs().iter().filter_map(|run| run.index);
        let (_, named) = work::split_indexes(text)?;
        return Ok(ArrayRows {
            name: found.work.name,
            wanted: named.unwrap_or_else(|| IndexSet::default().with(with_rows)),
            runs: found.runs,
        });
    }

    let named = work::resolve(cluster, text).await?;
    let not_array = || {
        let error = CliError::usage(format!(
            "--results needs an array, which {} is not",
            named.work
        ));
        error.hint(format!("use `stoa logs {text} --stream stdout`"))
    };
    if named.work.kind != WorkKind::Job {
        return Err(not_array());
    }
    let job: Job = decode(&named.object)?;
    if !is_array(&job) {
        return Err(not_array());
    }

    let name = job.name_any();
    let head = RunHistory::job_head_name(&name, &job.uid().unwrap_or_default());
    let head = history::head(cluster, &head).await?;
    // A success that only a pilot reports may yet be lost, so its rows are left out.
    let filter = RowFilter::of(named.indexes.as_ref());
    let runs = history::read_runs(cluster, &head, &[], filter).await?;
    let completions = job.spec.and_then(|spec| spec.completions).unwrap_or(0);
    let all = || IndexSet::run_by(&job.metadata, completions);
    let wanted = named.indexes.unwrap_or_else(all);
    Ok(ArrayRows { name, runs, wanted })
}
