//! Ties a new array to the arrays in its `stoa.dev/after-each`, by their uids.
//!
//! An index means something only within one list of items. So the parents must exist, and a later Job of
//! the same name does not take the place of one.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use stoa_manifests::dependency::{WorkKind, WorkRef, annotation_entries};
use stoa_manifests::workload::{
    AFTER_EACH_ANNOTATION, AFTER_EACH_UIDS_ANNOTATION, IndexSet, is_array,
};
use stoa_objects::keys;
use stoa_objects::status::{StatusCause, StatusError};

use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;

/// The controller reads each parent's indexes several times a second, and keeps a copy of them.
const PARENTS_MAX: usize = 16;

/// Checks the parents of a new Job, and records their uids.
pub(crate) fn bind_parents(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if request.object["metadata"]["annotations"][AFTER_EACH_ANNOTATION].is_null() {
        return Ok(());
    }
    let job = request.object.typed::<Job>()?;
    match parent_uids(request.staged, request.namespace(), job) {
        Ok(uids) => {
            let annotations = &mut request.object.json_mut()["metadata"]["annotations"];
            annotations[AFTER_EACH_UIDS_ANNOTATION] = uids.join(",").into();
            Ok(())
        }
        Err(problem) => {
            let path = format!("metadata.annotations[{AFTER_EACH_ANNOTATION}]");
            let causes = vec![StatusCause::invalid_because(&path, problem)];
            request
                .write
                .resource
                .reject_invalid(&request.object, causes)
        }
    }
}

fn parent_uids(staged: &StagedTxn, namespace: &str, job: &Job) -> Result<Vec<String>, String> {
    if !is_array(job) {
        return Err("only an array has indexes that can wait for those of another".to_owned());
    }
    let text = job.annotations().get(AFTER_EACH_ANNOTATION);
    let entries = Vec::from_iter(annotation_entries(text.map_or("", String::as_str)));
    if !(1..=PARENTS_MAX).contains(&entries.len()) {
        return Err(format!("must name 1 to {PARENTS_MAX} arrays"));
    }

    let mut seen = BTreeSet::new();
    let mut uids = Vec::new();
    for entry in entries {
        let parent = WorkRef::parse(entry, WorkKind::Job)
            .map_err(|problem| format!("{entry:?}: {problem}"))?;
        uids.push(parent_uid(staged, namespace, job, &parent)?);
        if !seen.insert(parent.clone()) {
            return Err(format!("{parent} is named twice"));
        }
    }
    Ok(uids)
}

fn parent_uid(
    staged: &StagedTxn,
    namespace: &str,
    job: &Job,
    parent: &WorkRef,
) -> Result<String, String> {
    let no_array = || format!("{parent} is no array; use --after to wait for all of it");
    if parent.kind != WorkKind::Job {
        return Err(no_array());
    }
    // A running parent changes all the time, so this must not guard its version.
    let key = keys::object("batch", "jobs", Some(namespace), &parent.name);
    let stored = staged.peek::<Job>(&key);
    let Some(stored) = stored.filter(|stored| stored.metadata.deletion_timestamp.is_none()) else {
        return Err(format!("{parent} does not exist; submit it first"));
    };
    if !is_array(&stored) {
        return Err(no_array());
    }

    if let Some(index) = indexes(job).without(&indexes(&stored)).iter().next() {
        return Err(format!(
            "{parent} has no index {index}, so that would never start; use the same indexes, or some of them"
        ));
    }
    Ok(stored.uid().unwrap_or_default())
}

fn indexes(job: &Job) -> IndexSet {
    let completions = job.spec.as_ref().and_then(|spec| spec.completions);
    IndexSet::run_by(&job.metadata, completions.unwrap_or(0))
}
