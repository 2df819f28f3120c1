//! Plans the rerun of an array or some of its indexes, and of what that outdates in the arrays that follow
//! it by `--after-each`.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::workload::{IndexSet, RERUN_INDEXES_ANNOTATION};

use super::changes::RerunChanges;
use super::steps::RerunStep;
use super::{job_patch, later_steps, submission_changes};
use crate::cluster::ClusterConnection;
use crate::command::work;
use crate::exit::{CliError, CliResult};

/// Returns the writes that run the `named` indexes again, or else the failed ones.
pub(super) async fn plan(
    cluster: &ClusterConnection,
    job: &Job,
    named: Option<&IndexSet>,
    changes: &RerunChanges,
) -> CliResult<Vec<RerunStep>> {
    if let Some(named) = named {
        require_ended(job, named)?;
    }
    let indexes = named.cloned().unwrap_or_else(|| work::failed_indexes(job));
    let mut first = prepare(cluster, job, named, changes).await?;
    let redone = indexes.intersection(&work::succeeded_indexes(job));
    if !indexes.is_empty() {
        first.summary = format!("runs again: indexes {indexes}");
    }

    let mut later = Vec::new();
    // No later step has started an index that has not succeeded here.
    if !redone.is_empty() || changes.files.is_some() {
        let waiting = indexes.union(&unended(job)).without(&redone);
        for step in later_steps::by_index(cluster, job).await? {
            let prepared = prepare_later(cluster, job, &step, &redone, &waiting, changes);
            later.extend(prepared.await?);
        }
    }
    first.redo(redone);
    // The first array is written first. A later one must not see its own reset beside the old success.
    Ok([first].into_iter().chain(later).collect())
}

fn has_ended(job: &Job) -> bool {
    let statuses = job.status.iter();
    let mut conditions = statuses.flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        matches!(condition.type_.as_str(), "Complete" | "Failed") && condition.status == "True"
    })
}

fn unended(job: &Job) -> IndexSet {
    let completions = job.spec.as_ref().and_then(|spec| spec.completions);
    let ended = work::succeeded_indexes(job).union(&work::failed_indexes(job));
    IndexSet::run_by(&job.metadata, completions.unwrap_or(0)).without(&ended)
}

/// The server would stop and restart an index that runs, which a mistyped number must not do.
fn require_ended(job: &Job, named: &IndexSet) -> CliResult {
    let open = named.intersection(&unended(job));
    if open.is_empty() || has_ended(job) {
        return Ok(());
    }
    let name = job.name_any();
    let error = CliError::new(format!("job/{name}_{open} has not ended: it waits or runs"));
    Err(error.hint(format!(
        "`stoa why job/{name}` says what it waits for; to start it again, cancel it first"
    )))
}

async fn prepare(
    cluster: &ClusterConnection,
    job: &Job,
    named: Option<&IndexSet>,
    changes: &RerunChanges,
) -> CliResult<RerunStep> {
    let work = WorkRef {
        kind: WorkKind::Job,
        name: job.name_any(),
    };
    let of_submission = submission_changes(cluster, &json!(job), changes).await?;
    let patch = job_patch(job.clone(), changes, &of_submission);
    let mut patch = patch.map_err(|problem| CliError::new(problem).at(&work.to_string()))?;
    patch["metadata"]["uid"] = json!(job.metadata.uid);
    patch["metadata"]["annotations"][RERUN_INDEXES_ANNOTATION] =
        json!(named.map(IndexSet::to_string));

    let mut resumed = IndexSet::default();
    if has_ended(job) {
        resumed = unended(job).without(named.unwrap_or(&resumed));
    }
    Ok(RerunStep {
        work,
        patch,
        summary: "runs again".to_owned(),
        resumed: resumed.count(),
        redone: None,
    })
}

/// Returns the write of a later array, if it needs one. It has not started the `waiting` indexes.
async fn prepare_later(
    cluster: &ClusterConnection,
    first: &Job,
    step: &Job,
    redone: &IndexSet,
    waiting: &IndexSet,
    changes: &RerunChanges,
) -> CliResult<Option<RerunStep>> {
    let files = |job| Submission::of_job(job).and_then(|submission| submission.files);
    let changes = changes.for_later_step(files(step) == files(first));
    let redone = later_steps::wanted_indexes(step, redone);
    let mut named = redone.clone();
    if named.is_empty() && changes.files.is_some() {
        // Only a rerun may change the files, and that of an unstarted index does nothing else.
        named = named.with(later_steps::wanted_indexes(step, waiting).iter().take(1));
    }
    if named.is_empty() {
        return Ok(None);
    }

    let mut rerun = prepare(cluster, step, Some(&named), &changes).await?;
    rerun.summary = match (redone.is_empty(), changes.files.is_some()) {
        (true, _) => "gets the new files too".to_owned(),
        (false, true) => format!("runs again, with the new files: indexes {redone}"),
        (false, false) => format!("runs again: indexes {redone}"),
    };
    rerun.redo(redone);
    Ok(Some(rerun))
}
