//! `stoa rerun`: runs again what has failed. It changes the object in place, so the dependants that
//! wait for it go on when it succeeds.

mod changes;
mod submission;

use k8s_openapi::api::batch::v1::Job;
use manifests::dependency::{WorkKind, WorkRef};
use manifests::duration::Span;
use manifests::kinds::submission::SealedVariables;
use manifests::kinds::{Task, TaskGroup};
use manifests::workload::{RERUN_ANNOTATION, is_array};
use serde_json::{Value, json};

use self::changes::{RerunChanges, RerunFlags};
use self::submission::SubmissionChanges;
use super::run::{check_template, is_interactive, set_submission};
use super::work;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, decode, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::final_state::{FinalResult, StatusFinality, finality};
use crate::header::ObjectIdentity;
use crate::{ambient, output};

/// Flags of `rerun`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Tasks, groups, arrays or other Jobs: NAME or KIND/NAME
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    changes: RerunFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `rerun`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let changes = RerunChanges::new(args.changes, ambient::now())?;
    let cluster = args.connect.or(outer).cluster().await?;
    let mut failure = PartialFailure::default();
    for name in &args.names {
        failure.check(rerun(&cluster, name, &changes).await);
    }
    failure.result()
}

async fn rerun(cluster: &ClusterConnection, name: &str, changes: &RerunChanges) -> CliResult {
    if let (array, Some(_)) = work::split_indexes(name)? {
        let hint = format!("`stoa rerun {array}` runs all its failed and cancelled indexes");
        return Err(CliError::usage(format!("{name}: single indexes cannot be rerun")).hint(hint));
    }
    let (work, object) = work::find(cluster, name).await?;
    if work.kind == WorkKind::Task {
        work::refuse_pilot(&decode(&object)?, "rerun")?;
    }
    let indexes = failed_indexes(&object);
    // The failed indexes of a Job need not wait for the others.
    if indexes.is_none() {
        require_failure(&work, &object)?;
    }
    let mut of_submission = changes.of_submission();
    if let Some(export) = &changes.export {
        of_submission.variables = Some(submission::seal_variables(cluster, export, &object).await?);
    }
    let patch = match work.kind {
        WorkKind::Task => task_patch(decode(&object)?, changes, &of_submission),
        WorkKind::TaskGroup => group_patch(decode(&object)?, changes, &of_submission),
        WorkKind::Job => job_patch(decode(&object)?, changes, &of_submission),
    };
    let mut patch = patch.map_err(|problem| CliError::new(problem).at(&work.to_string()))?;
    patch["metadata"]["uid"] = json!(ObjectIdentity::of(&object).uid);
    // The server checks the template of an array itself.
    if work.kind == WorkKind::Job && changes.has_any() && !is_array(&decode(&object)?) {
        check_template(cluster, &patch["spec"]["template"]).await?;
    }
    let path = with_query(
        &work::object_path(cluster, &work),
        &[("fieldManager", "stoa-run")],
    );
    cluster
        .write(CliRequest::patch(path, MERGE_PATCH, &patch))
        .await?;
    let which = indexes.map(|list| format!(": indexes {list}"));
    output::line(&format!("{work} runs again{}", which.unwrap_or_default()))
}

fn failed_indexes(object: &Value) -> Option<&str> {
    object["status"]["failedIndexes"]
        .as_str()
        .filter(|list| !list.is_empty())
}

fn require_failure(work: &WorkRef, object: &Value) -> CliResult {
    let error = |state: &str| CliError::new(format!("{work} {state}"));
    match finality(object["kind"].as_str().unwrap_or_default(), object) {
        StatusFinality::Final(FinalResult::Failed(_), _) => Ok(()),
        StatusFinality::Final(FinalResult::Succeeded, _) => {
            Err(error("has succeeded").hint("to run it again, delete it and submit it again"))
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
    let mut stored = submission::of_job(&job);
    let has_script = stored
        .as_ref()
        .is_some_and(|stored| stored.script.is_some());
    of_submission.apply(&mut stored)?;
    if let Some(changed) = stored {
        set_submission(&mut job, *changed);
    }
    let mut spec = job.spec.unwrap_or_default();
    changes.apply_to_job(&mut spec, has_script)?;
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
