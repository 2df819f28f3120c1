//! The writes of a rerun. Those of several arrays are one transaction.

use std::time::Duration;

use serde_json::Value;
use stoa_client::transaction::{PATH, UnresolvedTransaction};
use stoa_client::{ApiRequestError, Backoff, TransactionOutcome, submit};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::dependency::WorkRef;
use stoa_manifests::workload::IndexSet;

use super::later_steps::{self, RedoneWork};
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::command::work;
#[cfg(feature = "server")]
use crate::command::write_plan::WritePlan;
use crate::exit::{CliError, CliResult};
use crate::output;

const FIELD_MANAGER: (&str, &str) = ("fieldManager", "stoa-run");

/// A transaction whose response was lost is sent again for so long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The write of one Task, TaskGroup or Job.
#[derive(Debug)]
pub(super) struct RerunStep {
    pub(super) work: WorkRef,
    pub(super) patch: Value,
    /// What the command prints after the name.
    pub(super) summary: String,
    /// The number of indexes that an early end has left, and that start now too.
    pub(super) resumed: i32,
    pub(super) redone: Option<RedoneWork>,
}

impl RerunStep {
    /// Records that the successes of these indexes are redone.
    pub(super) fn redo(&mut self, indexes: IndexSet) {
        self.redone = (!indexes.is_empty()).then(|| (self.work.clone(), Some(indexes)));
    }

    fn line(&self) -> String {
        format!("{} {}", self.work, self.summary)
    }

    fn resumed_note(&self) -> Option<String> {
        let Self { work, resumed, .. } = self;
        (*resumed > 0).then(|| {
            format!("{work} had stopped early, and also goes on with its remaining indexes: {resumed} in all")
        })
    }

    fn patch_path(&self, cluster: &ClusterConnection) -> String {
        with_query(&work::object_path(cluster, &self.work), &[FIELD_MANAGER])
    }
}

pub(super) async fn write(cluster: &ClusterConnection, steps: &[RerunStep]) -> CliResult {
    if let [only] = steps {
        let request = CliRequest::patch(only.patch_path(cluster), MERGE_PATCH, &only.patch);
        return cluster.write(request).await.map(drop);
    }
    let transaction = transaction(cluster, steps);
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

pub(super) async fn report(cluster: &ClusterConnection, steps: &[RerunStep]) -> CliResult {
    for step in steps {
        output::line(&step.line())?;
        if let Some(note) = step.resumed_note() {
            output::note(&note);
        }
    }
    if let Some(note) = outdated_note(cluster, steps).await {
        output::note(&note);
    }
    Ok(())
}

/// Returns what [`write`] would send, and what [`report`] would print.
#[cfg(feature = "server")]
pub(super) async fn write_plan(cluster: &ClusterConnection, steps: &[RerunStep]) -> WritePlan {
    let mut effects = Vec::new();
    for step in steps {
        effects.push(step.line());
        effects.extend(step.resumed_note());
    }
    effects.extend(outdated_note(cluster, steps).await);

    if let [only] = steps {
        return WritePlan {
            effects,
            method: "PATCH",
            path: only.patch_path(cluster),
            content_type: MERGE_PATCH,
            body: only.patch.to_string(),
        };
    }
    WritePlan {
        effects,
        method: "POST",
        path: with_query(PATH, &[FIELD_MANAGER]),
        content_type: crate::cluster::JSON,
        body: serde_json::json!(transaction(cluster, steps)).to_string(),
    }
}

async fn outdated_note(cluster: &ClusterConnection, steps: &[RerunStep]) -> Option<String> {
    let redone = Vec::from_iter(steps.iter().filter_map(|step| step.redone.clone()));
    Box::pin(later_steps::outdated_note(cluster, &redone)).await
}

/// Only arrays have several steps.
fn transaction(cluster: &ClusterConnection, steps: &[RerunStep]) -> Transaction {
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
    Transaction::new(Vec::new(), operations.collect())
}
