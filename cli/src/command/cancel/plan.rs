//! What `stoa cancel` writes for each kind, and how it recognises the end.

use std::fmt;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_manifests::dependency::{WorkKind, WorkRef, job_awaits_parents};
use stoa_manifests::kinds::{PodGang, TaskGroup};
use stoa_manifests::workload::{IndexSet, JobCancellation};

use crate::apply::{JSON_PATCH, MERGE_PATCH};
use crate::cluster::decode;
use crate::exit::{CliError, CliResult};
use crate::final_state::{FinalResult, StatusFinality, finality};
use crate::header::ObjectIdentity;

/// A Task, TaskGroup or Job, or some indexes of a Job.
#[derive(Debug)]
pub(super) struct CancelTarget {
    pub(super) work: WorkRef,
    pub(super) indexes: Option<IndexSet>,
}

impl CancelTarget {
    /// Returns the patch that stops the target, after its media type.
    pub(super) fn patch(&self, object: &Value) -> CliResult<(&'static str, Value)> {
        let mut patch = match (self.work.kind, &self.indexes) {
            (WorkKind::Task, _) => json!({"spec": {"killed": true}}),
            (WorkKind::TaskGroup, _) => group_patch(decode(object)?),
            (WorkKind::Job, None) => {
                json!({"metadata": {"annotations": {JobCancellation::ANNOTATION: JobCancellation::ALL}}})
            }
            (WorkKind::Job, Some(indexes)) => {
                let job: Job = decode(object)?;
                self.require_independent_indexes(&job)?;
                return Ok((JSON_PATCH, index_patch(&job, indexes)));
            }
        };
        patch["metadata"]["uid"] = json!(ObjectIdentity::of(object).uid);
        Ok((MERGE_PATCH, patch))
    }

    /// The server refuses this too, but names an annotation and a field that the user never wrote.
    fn require_independent_indexes(&self, job: &Job) -> CliResult {
        let spec = job.spec.as_ref();
        if spec.is_some_and(|spec| spec.backoff_limit_per_index.is_some())
            || JobCancellation::of(&job.metadata) == JobCancellation::All
        {
            return Ok(());
        }
        let gang = job.annotations().get(PodGang::JOB_ANNOTATION);
        let cause = if gang.is_some_and(|value| value == "true") {
            "the members of a gang, such as a job with --nodes, run and stop together"
        } else {
            "its Job has no spec.backoffLimitPerIndex"
        };
        let error = CliError::new(format!("cannot cancel {self} alone: {cause}"));
        Err(error.hint(format!("`stoa cancel {}` stops the whole Job", self.work)))
    }

    /// Whether the target has succeeded, or `None` if it runs or may yet run.
    pub(super) fn has_succeeded(&self, object: &Value) -> CliResult<Option<bool>> {
        if let Some(indexes) = &self.indexes
            && let Some(result) = have_succeeded(&decode(object)?, indexes)
        {
            return Ok(Some(result));
        }
        Ok(
            match finality(object["kind"].as_str().unwrap_or_default(), object) {
                StatusFinality::Final(FinalResult::Succeeded, _) => Some(true),
                StatusFinality::Final(FinalResult::Failed(_), _) => Some(false),
                // Blocked work starts once its parent is rerun.
                StatusFinality::Final(FinalResult::Blocked(_), _)
                | StatusFinality::Open
                | StatusFinality::Stale => None,
            },
        )
    }
}

fn group_patch(mut group: TaskGroup) -> Value {
    for member in &mut group.spec.tasks {
        member.spec.killed = true;
    }
    json!({
        "metadata": {"resourceVersion": group.metadata.resource_version},
        "spec": {"tasks": group.spec.tasks},
    })
}

/// The patch must not undo a concurrent cancellation of other indexes. It tests only the annotation,
/// because the version of a busy array changes several times a second.
fn index_patch(job: &Job, indexes: &IndexSet) -> Value {
    let value = match JobCancellation::of(&job.metadata) {
        JobCancellation::All => JobCancellation::ALL.to_owned(),
        JobCancellation::Indexes(earlier) => earlier.union(indexes).to_string(),
    };

    let mut path = "/metadata/annotations".to_owned();
    let mut new = json!({JobCancellation::ANNOTATION: value});
    if job.metadata.annotations.is_some() {
        path = format!("{path}/{}", JobCancellation::ANNOTATION.replace('/', "~1"));
        new = json!(value);
    }
    // As in Kubernetes, a test for null passes if the path is missing.
    let old = job.annotations().get(JobCancellation::ANNOTATION);
    json!([
        {"op": "test", "path": path, "value": old},
        {"op": "add", "path": path, "value": new},
        {"op": "replace", "path": "/metadata/uid", "value": job.metadata.uid},
    ])
}

fn have_succeeded(job: &Job, indexes: &IndexSet) -> Option<bool> {
    let status = job.status.as_ref()?;
    let unfinished = indexes.without(&IndexSet::parse(
        status.completed_indexes.as_deref(),
        i32::MAX,
    ));
    // The status lists no indexes before the Job starts, and the cancelled ones will not start then.
    let failed = if job_awaits_parents(job) {
        JobCancellation::indexes(&job.metadata, i32::MAX)
    } else {
        IndexSet::parse(status.failed_indexes.as_deref(), i32::MAX)
    };
    unfinished
        .without(&failed)
        .is_empty()
        .then_some(unfinished.is_empty())
}

impl fmt::Display for CancelTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.indexes {
            Some(indexes) => write!(f, "{}_{indexes}", self.work),
            None => self.work.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelling_an_index_depends_only_on_the_earlier_cancellations() {
        let key = "/metadata/annotations/stoa.dev~1cancel";
        for (annotations, expected) in [
            (
                json!(null),
                json!(["/metadata/annotations", null, {"stoa.dev/cancel": "7"}]),
            ),
            (json!({"a": "b"}), json!([key, null, "7"])),
            (json!({"stoa.dev/cancel": "3"}), json!([key, "3", "3,7"])),
        ] {
            let job = serde_json::from_value(json!({"metadata": {"annotations": annotations}}));
            let patch = index_patch(&job.unwrap(), &IndexSet::parse(Some("7"), i32::MAX));
            let found = json!([patch[0]["path"], patch[0]["value"], patch[1]["value"]]);
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn an_index_that_cannot_stop_alone_is_refused_with_the_remedy() {
        let target = CancelTarget {
            work: WorkRef {
                kind: WorkKind::Job,
                name: "train".to_owned(),
            },
            indexes: Some(IndexSet::parse(Some("1"), i32::MAX)),
        };
        for (is_gang, cause) in [("true", "--nodes"), ("false", "backoffLimitPerIndex")] {
            let job = json!({
                "apiVersion": "batch/v1", "kind": "Job",
                "metadata": {"name": "train", "annotations": {PodGang::JOB_ANNOTATION: is_gang}},
                "spec": {"template": {}},
            });
            let text = target.patch(&job).unwrap_err().text();
            assert!(text.contains(cause), "{text}");
            assert!(text.contains("`stoa cancel job/train`"), "{text}");
        }
    }
}
