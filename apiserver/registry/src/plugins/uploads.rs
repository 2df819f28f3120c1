//! Admits work that names Uploads. Whoever decides what a task runs can make it print its files, so only
//! their sender and administrators may, as with variables.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::kinds::upload::{Upload, UploadContent, UploadStatus};
use stoa_manifests::workload::{ARRAY_MANAGER, IndexSet};
use stoa_objects::status::StatusError;

use super::{AdmissionAttributes, submitter, variables};
use crate::authorize::is_superuser;
use crate::field::{Field, field};
use crate::kinds::task::specs;
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pilot;
use crate::uploads;

const FILES: Field<String> = field!(TaskSpec, submission?.files?);
const FILES_OF: Field<String> = field!(TaskSpec, submission?.files_of?);

const NO_ARRAY: &str = "only an array can have `submission.items`";

/// Rejects a change of an Upload's content. The user and the hashes decide who can read which chunk.
pub(crate) fn protect(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    let is_kept = |part: &str| old[part] == request.object[part];
    let may_create = request.old.is_none() && is_superuser(request.context.user);
    if may_create || is_kept("spec") && is_kept("status") {
        return Ok(());
    }
    Err(request.forbidden("only the servers write it; use `stoa run --send` or `--each`"))
}

/// Sets `filesOf` in a Task, or in each member of a TaskGroup.
pub(crate) fn record_senders(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !variables::has_new_specs(request) {
        return Ok(());
    }
    let mut changes = Vec::new();
    for spec in specs::all(&request.write.resource, &request.object, request.old) {
        let files = FILES.text(spec.now);
        let wanted = match spec.before.filter(|before| FILES.text(before) == files) {
            Some(before) => FILES_OF.get(before),
            None => files.and_then(|name| sender(request.staged, request.namespace(), name)),
        };
        if FILES_OF.text(spec.now) != wanted.as_deref() {
            changes.push((spec.pointer, wanted));
        }
    }

    for (pointer, wanted) in changes {
        if let Some(spec) = request.object.json_mut().pointer_mut(&pointer) {
            FILES_OF.set_or_remove(spec, wanted);
        }
    }
    Ok(())
}

/// Returns the user of an Upload, if it exists.
pub(super) fn sender(staged: &StagedTxn, namespace: &str, name: &str) -> Option<String> {
    // No file has an Upload.
    #[cfg(test)]
    let _reads = crate::testing::UnorderedReads::enter();
    let upload: Upload = staged.peek(&uploads::key(namespace, name))?;
    Some(upload.spec.user)
}

/// Checks a Task, or each member of a TaskGroup.
pub(crate) fn check_tasks(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !variables::has_new_specs(request) {
        return Ok(());
    }
    let mut submissions = Vec::new();
    for spec in specs::all(&request.write.resource, &request.object, request.old) {
        // The sandbox of the last run still has the earlier files.
        let earlier = spec.before.and_then(|before| FILES_OF.text(before));
        let submission = field!(TaskSpec, submission?).get(spec.now);
        if (earlier.is_some() || submission.is_some()) && submitter::is_submission(&spec) {
            earlier.map_or(Ok(()), |user| check_user(request, user))?;
            submissions.extend(submission);
        }
    }

    let is_of_array = is_pilot(&request.object);
    for submission in submissions {
        check_submission(request, &submission, is_of_array)?;
    }
    Ok(())
}

/// Checks a new Pod, and a change of a Pod's containers.
pub(crate) fn check_pod(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !variables::has_new_containers(request) {
        return Ok(());
    }
    let text = request.object["metadata"]["annotations"][Submission::ANNOTATION].as_str();
    match text.and_then(|text| codec::from_str::<Submission>(text).ok()) {
        Some(submission) => check_submission(request, &submission, false).map(drop),
        None => Ok(()),
    }
}

/// Checks the template of a workload whose author the requester becomes.
pub(super) fn check_template(
    request: &mut AdmissionAttributes<'_>,
    spec: &TaskSpec,
) -> Result<(), StatusError> {
    // Its runs would belong to two users, and neither could fetch or rerun them all.
    if let Some(user) = earlier_sender(request) {
        check_user(request, &user)?;
    }
    let Some(submission) = &spec.submission else {
        return Ok(());
    };
    let job = match request.object["kind"].as_str() {
        Some("Job") => &*request.object,
        Some("CronJob") => &request.object["spec"]["jobTemplate"],
        Some(_) | None => &Value::Null,
    };
    let indexes = array_indexes(job);
    let count = check_submission(request, submission, indexes.is_some())?;

    let Some((count, indexes)) = count.zip(indexes) else {
        return Ok(());
    };
    let with_items = IndexSet::parse(Some(&format!("1-{count}")), i32::MAX);
    let without_items = indexes.without(&with_items);
    let Some(index) = without_items.iter().next() else {
        return Ok(());
    };
    Err(request.forbidden(&format!(
        "index {index} has no item: there are {count} items, and they count from 1"
    )))
}

/// Returns the user whose files the stored template has.
fn earlier_sender(request: &AdmissionAttributes<'_>) -> Option<String> {
    let annotations = &request.old?["spec"]["template"]["metadata"]["annotations"];
    let text = annotations[Submission::ANNOTATION].as_str()?;
    let files = codec::from_str::<Submission>(text).ok()?.files?;
    sender(request.staged, request.namespace(), &files)
}

/// Returns the indexes of a Job, if it is an array.
fn array_indexes(job: &Value) -> Option<IndexSet> {
    if job["spec"]["managedBy"] != ARRAY_MANAGER {
        return None;
    }
    let completions = job["spec"]["completions"].as_i64().unwrap_or_default();
    let completions = i32::try_from(completions).unwrap_or(i32::MAX);
    let metadata = codec::from_value(&job["metadata"]).unwrap_or_default();
    Some(IndexSet::run_by(&metadata, completions))
}

/// Returns the number of items, if the submission has any.
fn check_submission(
    request: &mut AdmissionAttributes<'_>,
    submission: &Submission,
    is_of_array: bool,
) -> Result<Option<u32>, StatusError> {
    if let Some(name) = &submission.files {
        let upload = take_in_use(request, name, UploadContent::Files)?;
        check_user(request, &upload.spec.user)?;
    }
    let Some(name) = &submission.items else {
        return Ok(None);
    };
    if !is_of_array {
        return Err(request.forbidden(NO_ARRAY));
    }
    let upload = take_in_use(request, name, UploadContent::Items)?;
    Ok(upload.status.and_then(|status| status.items))
}

/// Returns a complete Upload with this content, and keeps the collector from deleting it.
fn take_in_use(
    request: &mut AdmissionAttributes<'_>,
    name: &str,
    content: UploadContent,
) -> Result<Upload, StatusError> {
    // No file has an Upload.
    #[cfg(test)]
    let _reads = crate::testing::UnorderedReads::enter();
    let namespace = request.namespace();
    let clear = |status: &mut UploadStatus| status.unused_since = None;
    let found = uploads::update_status(request.staged, namespace, name, clear).ok();
    let is_complete = |upload: &Upload| upload.status.as_ref().is_some_and(|it| it.complete);
    let Some(upload) = found.filter(is_complete) else {
        return Err(request.forbidden(&format!(
            "upload {name:?} does not exist, or has not been sent whole; submit the work again \
             with `stoa run`, which sends it"
        )));
    };
    if upload.spec.content != content {
        return Err(request.forbidden(&format!("upload {name:?} does not hold {content:?}")));
    }
    Ok(upload)
}

fn check_user(request: &AdmissionAttributes<'_>, user: &str) -> Result<(), StatusError> {
    if variables::may_act_for(request, user) {
        return Ok(());
    }
    Err(request.forbidden(&format!(
        "it has files that {user} has sent, so only that user may change what it runs or run it \
         again; submit your own copy with `stoa run --send`"
    )))
}
