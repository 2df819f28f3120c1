//! Reruns an array or some of its indexes, and in the same transaction what that outdates in the arrays
//! that follow it by `--after-each`.

use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_client::transaction::{PATH, UnresolvedTransaction};
use stoa_client::{ApiRequestError, Backoff, TransactionOutcome, submit};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::workload::{IndexSet, RERUN_INDEXES_ANNOTATION};

use super::changes::RerunChanges;
use super::{FIELD_MANAGER, job_patch, later_steps, send_patch, submission_changes};
use crate::cluster::{ClusterConnection, with_query};
use crate::command::work;
use crate::exit::{CliError, CliResult};
use crate::output;

/// A transaction whose response was lost is sent again for so long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The write of one array.
struct ArrayRerun {
    work: WorkRef,
    patch: Value,
    /// What the command prints after the array's name.
    summary: String,
    /// The number of indexes that an early end has left, and that start now too.
    resumed: i32,
    redone: IndexSet,
}

/// Runs the `named` indexes again, or else the failed ones.
pub(super) async fn rerun(
    cluster: &ClusterConnection,
    job: &Job,
    named: Option<&IndexSet>,
    changes: &RerunChanges,
) -> CliResult {
    if let Some(named) = named {
        require_ended(job, named)?;
    }
    let indexes = named.cloned().unwrap_or_else(|| work::failed_indexes(job));
    let mut first = prepare(cluster, job, named, changes).await?;
    first.redone = indexes.intersection(&work::succeeded_indexes(job));
    if !indexes.is_empty() {
        first.summary = format!("runs again: indexes {indexes}");
    }

    let mut later = Vec::new();
    // No later step has started an index that has not succeeded here.
    if !first.redone.is_empty() || changes.files.is_some() {
        let waiting = indexes.union(&unended(job)).without(&first.redone);
        for step in later_steps::by_index(cluster, job).await? {
            let prepared = prepare_later(cluster, job, &step, &first.redone, &waiting, changes);
            later.extend(prepared.await?);
        }
    }
    // The first array is written first. A later one must not see its own reset beside the old success.
    let steps = Vec::from_iter([first].into_iter().chain(later));
    write(cluster, &steps).await?;
    report(cluster, steps).await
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
) -> CliResult<ArrayRerun> {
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
    Ok(ArrayRerun {
        work,
        patch,
        summary: "runs again".to_owned(),
        resumed: resumed.count(),
        redone: IndexSet::default(),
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
) -> CliResult<Option<ArrayRerun>> {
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
    rerun.redone = redone;
    Ok(Some(rerun))
}

async fn write(cluster: &ClusterConnection, steps: &[ArrayRerun]) -> CliResult {
    if let [only] = steps {
        return send_patch(cluster, &only.work, &only.patch).await;
    }
    let operations = steps.iter().map(|step| TransactionOperation {
        target: TransactionTarget {
            api_version: "batch/v1".to_owned(),
            resource: "jobs".to_owned(),
            namespace: Some(cluster.namespace.clone()),
            name: step.work.name.clone(),
        },
        subresource: None,
        verb: TransactionVerb::Patch,
        body: step.patch.clone(),
    });
    let transaction = Transaction::new(Vec::new(), operations.collect());
    let path = with_query(PATH, &[FIELD_MANAGER]);
    let backoff = Backoff::exponential(100, 1_000);
    let retry = |unresolved: &UnresolvedTransaction| {
        unresolved.may_be_written && unresolved.elapsed < RETRY_TIMEOUT
    };

    let (result, cause) = match submit(cluster.client(), &path, transaction, backoff, retry).await {
        TransactionOutcome::Applied(result) => {
            output::warn(&result.warnings);
            return Ok(());
        }
        TransactionOutcome::Rejected(denial) => {
            ("no step runs again", ApiRequestError::from(denial))
        }
        TransactionOutcome::Unknown(unresolved) => (
            "it is not known whether the steps run again",
            unresolved.last_error,
        ),
    };
    let cause = cluster.to_cli_error(cause);
    Err(CliError::new(format!("{result}: {}", cause.text())).with_code(cause.code()))
}

async fn report(cluster: &ClusterConnection, steps: Vec<ArrayRerun>) -> CliResult {
    let mut redone = Vec::new();
    for step in steps {
        output::line(&format!("{} {}", step.work, step.summary))?;
        if step.resumed > 0 {
            output::note(&format!(
                "{} had stopped early, and also goes on with its remaining indexes: {} in all",
                step.work, step.resumed
            ));
        }
        if !step.redone.is_empty() {
            redone.push((step.work, Some(step.redone)));
        }
    }
    if !redone.is_empty() {
        later_steps::note_outdated(cluster, &redone).await;
    }
    Ok(())
}
