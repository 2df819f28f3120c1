//! `HistoryWriter`: adds the rows of Tasks that give way to the RunHistories of their namespace.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunRow;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_manifests::workload::{JOB_NAME_LABEL, JOB_UID_LABEL, controller_reference, is_array};
use stoa_objects::{keys, object};

use crate::admission::quota::task_rows;
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::new_metadata;
use crate::write::WriteContext;

/// Decodes and encodes each head once, however many rows it gets.
pub(super) struct HistoryWriter<'a> {
    namespace: &'a str,
    /// The heads that have changed, by name.
    heads: BTreeMap<String, RunHistory>,
}

impl<'a> HistoryWriter<'a> {
    pub(super) fn new(namespace: &'a str) -> Self {
        Self {
            namespace,
            heads: BTreeMap::new(),
        }
    }

    /// Adds the rows of an ended Task to the head of its Job, or else to that of the namespace.
    pub(super) fn add(
        &mut self,
        staged: &mut StagedTxn,
        context: &mut WriteContext<'_>,
        task: &Task,
    ) {
        let job_head = self.new_job_head(staged, task);
        let has_job = job_head.is_some();
        let new =
            job_head.unwrap_or_else(|| RunHistory::head(self.namespace, RunHistory::TASKS_HEAD));
        let head = match self.heads.entry(new.name_any()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(read_or_create_head(staged, context, new)),
        };

        for row in task_rows::table(task).iter() {
            // An index means nothing without its Job.
            let index = if has_job { row.index } else { None };
            if let Some(chunk) = head.append(&RunRow { index, ..row }) {
                create_chunk(staged, context, chunk);
            }
        }
    }

    /// Lets the head of a Job that gives way outlive it.
    pub(super) fn orphan(&mut self, staged: &mut StagedTxn, job_name: &str, job_uid: &str) {
        let name = RunHistory::job_head_name(job_name, job_uid);
        let changed = self.heads.remove(&name);
        if let Some(mut head) = changed.or_else(|| read(staged, &key(self.namespace, &name))) {
            head.metadata.owner_references = None;
            self.heads.insert(name, head);
        }
    }

    /// Stages the heads that have changed.
    pub(super) fn finish(self, staged: &mut StagedTxn) {
        for head in self.heads.values() {
            staged.put(&key_of(head), json!(head));
        }
    }

    /// Returns an empty head for the Job of a Pod's Task, unless that Job is gone or going.
    fn new_job_head(&self, staged: &StagedTxn, task: &Task) -> Option<RunHistory> {
        task.spec.pod.as_ref()?;
        let name = task.labels().get(JOB_NAME_LABEL)?;
        let uid = task.labels().get(JOB_UID_LABEL)?;
        // A guard would conflict with every status of a running Job. If the Job is deleted meanwhile,
        // the rows go with it, as the Pod would have.
        let job: Job = staged.peek(&keys::object("batch", "jobs", Some(self.namespace), name))?;
        if job.metadata.uid.as_ref() != Some(uid) || job.metadata.deletion_timestamp.is_some() {
            return None;
        }
        // An array has no Pods, so this one only bears its labels.
        if is_array(&job) {
            return None;
        }

        let mut head = RunHistory::job_head(self.namespace, name, uid);
        head.metadata.owner_references = Some(vec![controller_reference(&job)]);
        Some(head)
    }
}

/// Returns the stored head with the name of `new`, or else `new` with an identity.
fn read_or_create_head(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    new: RunHistory,
) -> RunHistory {
    let key = key_of(&new);
    if let Some(stored) = read(staged, &key) {
        if stored.metadata.deletion_timestamp.is_none() {
            return stored;
        }
        // New rows must not go with a head that is being deleted. The garbage collector still deletes
        // its chunks, which name it by its uid.
        remove_before_reuse(staged, &key);
    }
    with_identity(context, new)
}

fn create_chunk(staged: &mut StagedTxn, context: &mut WriteContext<'_>, chunk: RunHistory) {
    let key = key_of(&chunk);
    // A deleted head of the same name may have left this chunk.
    if let Some(mut earlier) = read(staged, &key) {
        remove_before_reuse(staged, &key);
        // Its deletion has orphaned it, so somebody wants its rows. They stay under another name.
        if earlier.owner_references().is_empty() {
            let uid = earlier.uid().unwrap_or_default();
            earlier.metadata.name = Some(format!("{}.{uid}", earlier.name_any()));
            let moved = with_identity(context, earlier);
            staged.put(&key_of(&moved), json!(moved));
        }
    }
    staged.put(&key, json!(with_identity(context, chunk)));
}

/// Watchers then see a deletion and a creation, instead of an object whose uid changes.
fn remove_before_reuse(staged: &mut StagedTxn, key: &Bytes) {
    staged.remove(key);
    staged.keep_revision(key);
}

fn with_identity(context: &mut WriteContext<'_>, history: RunHistory) -> RunHistory {
    let identity = new_metadata(context, history.namespace().as_deref(), &history.name_any());
    let metadata = ObjectMeta {
        labels: history.metadata.labels,
        owner_references: history.metadata.owner_references,
        ..identity
    };
    RunHistory {
        metadata,
        spec: history.spec,
    }
}

fn read(staged: &mut StagedTxn, key: &Bytes) -> Option<RunHistory> {
    object::decode_as(&staged.read_encoded(key)?.value)
}

fn key(namespace: &str, name: &str) -> Bytes {
    keys::object(GROUP, "runhistories", Some(namespace), name)
}

fn key_of(history: &RunHistory) -> Bytes {
    let namespace = history.metadata.namespace.as_deref().unwrap_or_default();
    key(namespace, &history.name_any())
}
