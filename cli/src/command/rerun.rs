//! `stoa rerun`: runs again what has failed, or what is named. It changes the object in place, so the
//! dependants that wait for it go on when it succeeds.

mod array;
mod changes;
mod later_steps;
mod steps;
mod submission;

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::submission::{SealedVariables, Submission};
use stoa_manifests::kinds::{Task, TaskGroup};
use stoa_manifests::workload::{RERUN_ANNOTATION, is_array};

use self::changes::{RerunChanges, RerunFlags};
use self::steps::RerunStep;
use self::submission::SubmissionChanges;
use super::run::{SentFiles, check_template, is_interactive, set_submission};
use super::work;
#[cfg(feature = "server")]
use super::write_plan::WritePlan;
use crate::cluster::{ClusterConnection, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::final_state::{FinalResult, StatusFinality, finality};
use crate::header::ObjectIdentity;
use crate::selection::{WriteOrder, read_all, write_all};
use crate::{ambient, output};

/// Flags of `rerun`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Tasks, groups, arrays or other Jobs: NAME or KIND/NAME. NAME_7 and NAME_1,5-9 are indexes, also of the steps with --after-each
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    changes: RerunFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `rerun`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let files = args
        .changes
        .send
        .as_deref()
        .map(SentFiles::list)
        .transpose()?;
    let mut changes = RerunChanges::new(args.changes, ambient::now())?;
    let cluster = args.connect.or(outer).cluster().await?;
    if let Some(files) = files {
        changes.files = Some(Box::pin(files.send(&cluster)).await?);
    }
    let mut failure = PartialFailure::default();
    let searches = args
        .names
        .iter()
        .map(|name| independent_work(&cluster, name));
    let independent = read_all(searches).await?;
    let writes = args.names.iter().zip(&independent).map(|(name, work)| {
        let order = work
            .clone()
            .map_or(WriteOrder::ALONE, WriteOrder::independent);
        (
            order,
            rerun(&cluster, work.as_ref().unwrap_or(name), &changes),
        )
    });
    write_all(writes, &mut failure).await;
    failure.result()?;
    if changes.files.is_some() {
        output::note("any step that follows by --after keeps the files that it was submitted with");
    }
    Ok(())
}

/// Returns `KIND/NAME` of a task or a group that waits for nothing. Any other work may depend on the names
/// before it, and would find their old results if it did not follow them. Errors are left to the rerun.
async fn independent_work(cluster: &ClusterConnection, text: &str) -> CliResult<Option<String>> {
    let Ok((work, object)) = work::find(cluster, text).await else {
        return Ok(None);
    };
    let is_independent = work.kind != WorkKind::Job && object["spec"]["after"].is_null();
    Ok(is_independent.then(|| work.to_string()))
}

async fn rerun(cluster: &ClusterConnection, text: &str, changes: &RerunChanges) -> CliResult {
    let steps = Box::pin(plan(cluster, text, changes)).await?;
    Box::pin(steps::write(cluster, &steps)).await?;
    steps::report(cluster, &steps).await
}

/// Returns the write that `stoa rerun NAME` would send.
#[cfg(feature = "server")]
pub(super) async fn write_plan(cluster: &ClusterConnection, text: &str) -> CliResult<WritePlan> {
    let changes = RerunChanges::new(RerunFlags::default(), ambient::now())?;
    let steps = Box::pin(plan(cluster, text, &changes)).await?;
    Ok(steps::write_plan(cluster, &steps).await)
}

async fn plan(
    cluster: &ClusterConnection,
    text: &str,
    changes: &RerunChanges,
) -> CliResult<Vec<RerunStep>> {
    let (name, named) = work::split_indexes(text)?;
    let (work, object) = work::find(cluster, name).await?;
    if work.kind == WorkKind::Task {
        work::refuse_pilot(&decode(&object)?, "rerun")?;
    }
    let indexes = failed_indexes(&object);
    let mut has_succeeded = false;
    if let Some(named) = &named {
        work::require_indexes(&work, &object, named)?;
    } else if indexes.is_none() {
        // The failed indexes of a Job need not wait for the others.
        has_succeeded = require_end(&work, &object)?;
    }
    if work.kind == WorkKind::Job {
        let job: Job = decode(&object)?;
        if is_array(&job) {
            return Box::pin(array::plan(cluster, &job, named.as_ref(), changes)).await;
        }
    }
    if named.is_some() {
        let error = CliError::usage(format!(
            "{work} is no array, so no index can be rerun alone"
        ));
        return Err(error.hint(format!("`stoa rerun {work}` runs all that has failed")));
    }

    let of_submission = submission_changes(cluster, &object, changes).await?;
    let patch = match work.kind {
        WorkKind::Task => task_patch(decode(&object)?, changes, &of_submission),
        WorkKind::TaskGroup => group_patch(decode(&object)?, changes, &of_submission),
        WorkKind::Job => job_patch(decode(&object)?, changes, &of_submission),
    };
    let mut patch = patch.map_err(|problem| CliError::new(problem).at(&work.to_string()))?;
    patch["metadata"]["uid"] = json!(ObjectIdentity::of(&object).uid);
    if work.kind == WorkKind::Job && changes.has_any() {
        check_template(cluster, &patch["spec"]["template"]).await?;
    }

    let which = indexes.map(|list| format!(": indexes {list}"));
    Ok(vec![RerunStep {
        summary: format!("runs again{}", which.unwrap_or_default()),
        resumed: 0,
        redone: has_succeeded.then(|| (work.clone(), None)),
        work,
        patch,
    }])
}

async fn submission_changes<'a>(
    cluster: &ClusterConnection,
    object: &Value,
    changes: &'a RerunChanges,
) -> CliResult<SubmissionChanges<'a>> {
    let mut of_submission = changes.of_submission();
    if let Some(export) = &changes.export {
        of_submission.variables = Some(submission::seal_variables(cluster, export, object).await?);
    }
    Ok(of_submission)
}

fn failed_indexes(object: &Value) -> Option<&str> {
    object["status"]["failedIndexes"]
        .as_str()
        .filter(|list| !list.is_empty())
}

/// Fails unless the work has ended, and can run again as a whole. Returns whether it has succeeded.
fn require_end(work: &WorkRef, object: &Value) -> CliResult<bool> {
    let error = |state: &str| CliError::new(format!("{work} {state}"));
    match finality(object["kind"].as_str().unwrap_or_default(), object) {
        StatusFinality::Final(FinalResult::Failed(_), _) => Ok(false),
        StatusFinality::Final(FinalResult::Succeeded, _) if work.kind != WorkKind::Job => Ok(true),
        // The name of a Job stands for its failures, so repeating the command redoes no success.
        StatusFinality::Final(FinalResult::Succeeded, _) => {
            let job: Job = decode(object)?;
            let hint = match work::succeeded_indexes(&job).iter().next() {
                Some(first) if is_array(&job) => {
                    format!("name the indexes to redo, e.g. {}_{first}", work.name)
                }
                Some(_) | None => "to run it again, delete it and submit it again".to_owned(),
            };
            Err(error("has succeeded").hint(hint))
        }
        StatusFinality::Final(FinalResult::Blocked(unmet), _) => {
            Err(error(&unmet.to_string())
                .hint("rerun the step that has failed; this one then follows"))
        }
        StatusFinality::Open | StatusFinality::Stale => {
            Err(error("has not failed: it waits or runs"))
        }
    }
}

fn task_patch(
    mut task: Task,
    changes: &RerunChanges,
    of_submission: &SubmissionChanges<'_>,
) -> Result<Value, String> {
    if task.spec.pod.is_some() {
        return Err("it is a Pod, which runs only once; rerun its Job".to_owned());
    }
    if is_interactive(&task) {
        return Err("it was interactive; start it again with `stoa run`".to_owned());
    }
    if task.spec.mesos.is_some() {
        return Err("only its Mesos framework can launch it again".to_owned());
    }
    let before = json!(task.spec);
    changes.apply_to_task(&mut task.spec)?;
    // Nobody is attached to this run, so it must not wait, and it fails if it needs its input.
    if let Some(attach) = &mut task.spec.attach {
        attach.timeout = Some(Span::ZERO);
    }
    of_submission.apply(&mut task.spec.submission)?;
    let mut patch = json!({"spec": task.spec});
    remove_missing(&mut patch["spec"], &before);
    patch["spec"]["killed"] = Value::Null;
    Ok(patch)
}

/// Makes a merge patch remove the fields that only `before` has.
fn remove_missing(patch: &mut Value, before: &Value) {
    if let Some((patch, before)) = patch.as_object_mut().zip(before.as_object()) {
        for (name, value) in before {
            remove_missing(patch.entry(name).or_insert(Value::Null), value);
        }
    }
}

/// The members of a group need each other, so all run again.
fn group_patch(
    mut group: TaskGroup,
    changes: &RerunChanges,
    of_submission: &SubmissionChanges<'_>,
) -> Result<Value, String> {
    for member in &mut group.spec.tasks {
        member.spec.killed = false;
        changes.apply_to_task(&mut member.spec)?;
        of_submission.apply(&mut member.spec.submission)?;
    }
    Ok(json!({"spec": {"tasks": group.spec.tasks}}))
}

fn job_patch(
    mut job: Job,
    changes: &RerunChanges,
    of_submission: &SubmissionChanges<'_>,
) -> Result<Value, String> {
    let mut stored = Submission::of_job(&job).map(Box::new);
    of_submission.apply(&mut stored)?;
    if let Some(changed) = &stored {
        set_submission(&mut job, (**changed).clone());
    }
    let mut spec = job.spec.unwrap_or_default();
    let script = stored.as_ref().and_then(|stored| stored.script.as_ref());
    changes.apply_to_job(&mut spec, script.map(|script| script.text.as_str()))?;
    let spec =
        json!({"template": spec.template, "activeDeadlineSeconds": spec.active_deadline_seconds});
    let variables = job
        .metadata
        .annotations
        .unwrap_or_default()
        .remove(SealedVariables::ANNOTATION);
    let annotations =
        json!({RERUN_ANNOTATION: changes.requested_at, SealedVariables::ANNOTATION: variables});
    Ok(json!({"metadata": {"annotations": annotations}, "spec": spec}))
}
