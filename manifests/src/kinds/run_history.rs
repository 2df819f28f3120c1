//! `RunHistory`: the rows of ended runs that have no Task of their own (docs/decisions/100-pilots.md).
//!
//! A history is one *head* and its *chunks*. New rows go to the head. When it is full, its rows move to
//! the next chunk, which never changes. So a reader gets the head, and then the chunks that it lists.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{CustomResource, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::array_progress::ArrayProgress;
use super::run_table::{RunRow, RunTable};
use crate::ownership::{JOB_NAME_LABEL, JOB_UID_LABEL, controller_reference};

/// Ended runs: those of an array's indexes, and those of Tasks and Pods that have given way to new work.
/// Their agents keep their logs and files for as long as it exists. The control plane writes it.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "RunHistory",
    plural = "runhistories",
    singular = "runhistory",
    shortname = "rh",
    namespaced,
    derive = "PartialEq",
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct RunHistorySpec {
    /// The rows. Those of a head are newer than those of its chunks.
    #[serde(default)]
    pub runs: RunTable,
    /// For a head: one entry for each of its chunks `NAME.0`, `NAME.1` and so on. It is the span of the
    /// chunk's indexes, such as `1000-1999`, or empty if its rows have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chunks: Vec<String>,
    /// For the head of an array: what its controller must remember besides the Job's status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<ArrayProgress>,
    /// For the head of an array with items: the name of their Upload, which stays for as long as the head does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<String>,
}

/// The head is written several times a second while an array runs, so it must stay small.
const CHUNK_ROWS_MAX: usize = 1_000;

/// Rows that each have a source or a result of their own are ten times as large.
const CHUNK_SHARED_MAX: usize = 200;

impl RunHistory {
    /// The label that heads have, with the value `true`, and chunks lack.
    pub const HEAD_LABEL: &str = "stoa.dev/history-head";

    /// The name of the head for the Tasks and Pods of a namespace that belong to no Job.
    pub const TASKS_HEAD: &str = "tasks";

    /// Returns the name of the head for the runs of a Job.
    #[must_use]
    pub fn job_head_name(job_name: &str, job_uid: &str) -> String {
        format!("{job_name}.{job_uid}")
    }

    /// Returns an empty head for the runs of a Job. The caller sets its owner.
    #[must_use]
    pub fn job_head(namespace: &str, job_name: &str, job_uid: &str) -> Self {
        let mut head = Self::head(namespace, &Self::job_head_name(job_name, job_uid));
        let labels = head.labels_mut();
        labels.insert(JOB_NAME_LABEL.to_owned(), job_name.to_owned());
        labels.insert(JOB_UID_LABEL.to_owned(), job_uid.to_owned());
        head
    }

    /// Returns an empty head.
    #[must_use]
    pub fn head(namespace: &str, name: &str) -> Self {
        let mut head = Self::new(name, RunHistorySpec::default());
        head.metadata.namespace = Some(namespace.to_owned());
        let label = (Self::HEAD_LABEL.to_owned(), "true".to_owned());
        head.metadata.labels = Some(BTreeMap::from([label]));
        head
    }

    /// Returns the name of this head's chunk with this number.
    #[must_use]
    pub fn chunk_name(&self, number: usize) -> String {
        format!("{}.{number}", self.name_any())
    }

    /// Adds a row to a head, which must have its uid. If that fills the head, returns the chunk that the
    /// same transaction must create.
    #[must_use]
    pub fn append(&mut self, row: &RunRow<'_>) -> Option<Self> {
        let runs = &mut self.spec.runs;
        runs.push(row);
        // A row has at least ten bytes, so most calls need not count the rows.
        let has_rows_max = runs.rows.len() >= CHUNK_ROWS_MAX * 10 && runs.len() >= CHUNK_ROWS_MAX;
        if !has_rows_max && runs.sources.len() + runs.results.len() < CHUNK_SHARED_MAX {
            return None;
        }

        let runs = std::mem::take(runs);
        let indexes = || runs.iter().filter_map(|row| row.index);
        let span = indexes().min().zip(indexes().max());
        let metadata = ObjectMeta {
            name: Some(self.chunk_name(self.spec.chunks.len())),
            namespace: self.namespace(),
            owner_references: Some(vec![controller_reference(self)]),
            ..ObjectMeta::default()
        };
        let span = span.map(|(first, last)| format!("{first}-{last}"));
        self.spec.chunks.push(span.unwrap_or_default());
        let spec = RunHistorySpec {
            runs,
            ..RunHistorySpec::default()
        };
        Some(Self { metadata, spec })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::run_table::RunResult;

    #[test]
    fn a_full_head_moves_its_rows_to_a_chunk() {
        let mut head = RunHistory::job_head("lab", "sweep", "u");
        let result = RunResult::default();
        let chunks = (5..2_010).filter_map(|index| {
            head.append(&RunRow {
                index: Some(index),
                run: 0,
                source: None,
                result: &result,
                finished_ms: 0,
                duration_ms: None,
                cpu_ms: None,
                peak_memory_kib: None,
            })
        });
        let names = Vec::from_iter(chunks.map(|chunk| chunk.name_any()));
        assert_eq!(names, ["sweep.u.0", "sweep.u.1"]);
        assert_eq!(head.spec.chunks, ["5-1004", "1005-2004"]);
        assert_eq!(head.spec.runs.len(), 5);
    }
}
