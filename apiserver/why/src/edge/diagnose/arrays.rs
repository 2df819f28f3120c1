//! Follows an array to its pilots, to a few of its rows, and to the log of one that has failed. It reads
//! at most one chunk of rows, however large the array is.

use futures::future::join_all;
use stoa_manifests::codec;
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunRow;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{self, GPUS};
use stoa_manifests::wire::IndexLogHeader;
use stoa_manifests::workload::IndexSet;

use super::{CAUSES_MAX, Diagnosis};
use crate::edge::read::{self, error_text};
use crate::explain::{array, log};
use crate::finding::{Finding, Phrase, finding};
use crate::url::with_query;
use crate::workload::WorkloadView;

const API: &str = "apis/stoa.dev/v1";

impl Diagnosis<'_> {
    /// Returns one finding for each cause that keeps pilots from running indexes.
    pub(super) async fn pilot_causes(self, job: &WorkloadView) -> Vec<Finding> {
        let pilots: Vec<Task> = match self.list(API, "tasks", &job.selector()).await {
            Ok(pilots) => pilots,
            Err(error) => {
                let error = error_text(&error);
                return vec![finding!(
                    Unreadable,
                    "cannot list its pilots: {error}",
                    error
                )];
            }
        };
        let groups = array::stalled_pilots(&pilots).into_iter().take(CAUSES_MAX);
        let explain = async |(count, example): (usize, &Task)| {
            let mut findings = Box::pin(self.task(example)).await;
            if count > 1 {
                let others = Phrase::count(count - 1, "more pilot");
                findings.push(finding!(Omitted, "the same holds for {others}", others));
            }
            Finding::tree(findings)
        };
        let explained = join_all(groups.map(explain)).await;
        explained.into_iter().flatten().collect()
    }

    /// Describes the runs that have failed or were interrupted.
    pub(super) async fn unsuccessful_rows(self, job: &WorkloadView) -> Vec<Finding> {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        let failed = IndexSet::parse(Some(&job.status.failed_indexes), i32::MAX);
        let mut findings = Vec::from_iter(array::failed_indexes(&job.status.failed_indexes));
        let histories = self.recent_histories(job, &failed).await;
        let examples = array::example_rows(&histories, &failed);

        let explain = async |(history, row): &(&RunHistory, RunRow<'_>)| {
            let mut lines = vec![array::row_line(name, row)];
            if row.result.state == TaskState::Failed {
                let excerpt = self.row_excerpt(history, row).await.unwrap_or_default();
                lines.extend(log::quote(&excerpt));
            }
            Finding::tree(lines)
        };
        let explained = join_all(examples.iter().take(CAUSES_MAX).map(explain)).await;
        findings.extend(explained.into_iter().flatten());

        if requests_gpus(job) {
            let rows = histories
                .iter()
                .flat_map(|history| history.spec.runs.iter());
            let failures = rows.filter(|row| row.result.state == TaskState::Failed);
            let agents = failures
                .filter_map(|row| row.source?.agent.clone())
                .collect();
            findings.extend(Box::pin(self.failing_gpus(agents)).await);
        }
        findings
    }

    /// Returns one chunk, and then the head. What cannot be read is left out.
    async fn recent_histories(self, job: &WorkloadView, failed: &IndexSet) -> Vec<RunHistory> {
        let name = RunHistory::job_head_name(
            job.metadata.name.as_deref().unwrap_or_default(),
            job.metadata.uid.as_deref().unwrap_or_default(),
        );
        let find = async |name: &str| {
            let path = read::stoa_object(Some(self.namespace), "runhistories", name);
            read::find::<RunHistory>(self.client, &path).await.ok()?
        };
        let Some(head) = find(&name).await else {
            return Vec::new();
        };
        let chunk = match array::chunk_with_example(&head, failed) {
            Some(number) => find(&head.chunk_name(number)).await,
            None => None,
        };
        chunk.into_iter().chain([head]).collect()
    }

    /// Returns the error in the log of a run.
    async fn row_excerpt(self, history: &RunHistory, row: &RunRow<'_>) -> Option<Vec<String>> {
        let source = row.source?;
        let name = history.metadata.name.as_deref()?;
        let path = read::stoa_object(Some(self.namespace), "runhistories", name);
        let pairs = [
            ("uid", source.uid.as_str()),
            ("attempt", &source.attempt.to_string()),
            ("indexes", &row.index?.to_string()),
            ("run", &row.run.to_string()),
            ("tailLines", log::TAIL_LINES),
        ];
        let path = with_query(&format!("{path}/log"), &pairs);
        let framed = self.agent_text(&path).await?;
        Some(log::excerpt(&output_of(&framed)))
    }
}

fn requests_gpus(job: &WorkloadView) -> bool {
    let containers = job
        .spec
        .template
        .spec
        .iter()
        .flat_map(|pod| &pod.containers);
    containers
        .filter_map(|container| container.resources.as_ref()?.limits.as_ref())
        .any(|limits| limits.keys().any(|name| resources::canonical(name) == GPUS))
}

/// Returns the output in a framed log, up to the first frame that is cut or is no text.
fn output_of(mut framed: &str) -> String {
    let mut output = String::new();
    while let Some((line, rest)) = framed.split_once('\n') {
        let length = match codec::from_str(line) {
            Ok(IndexLogHeader::Output { bytes, .. }) => bytes as usize,
            Ok(IndexLogHeader::Gap { .. }) => 0,
            Ok(IndexLogHeader::End) | Err(_) => break,
        };
        let Some((payload, rest)) = rest.split_at_checked(length) else {
            break;
        };
        output.push_str(payload);
        framed = rest;
    }
    output
}
