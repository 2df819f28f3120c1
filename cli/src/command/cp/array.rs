//! Copies a path of each index's last success, and says which indexes are missing.

use std::io;
use std::path::Path;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{IndexSet, is_array};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::index_dirs::{self, UnpackedIndexes};
use super::{ChunkReader, copy_path, sandbox};
use crate::cluster::{CliRequest, ClusterConnection, decode, with_query};
use crate::command::history::displaced::{self, DisplacedWork};
use crate::command::task_stream::QUEUE_CHUNKS;
use crate::command::{history, work};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::output;

/// An array, or several of its indexes.
#[derive(Debug)]
pub(super) struct ArraySource {
    work: WorkRef,
    head: String,
    indexes: IndexSet,
    /// Whether the user has listed the indexes.
    is_listed: bool,
    /// Those whose last run has succeeded.
    succeeded: IndexSet,
    is_displaced: bool,
}

/// Returns the array that a word names, or `None` for a task or a single index.
pub(super) async fn find(
    cluster: &ClusterConnection,
    word: &str,
) -> CliResult<Option<ArraySource>> {
    let (name, listed) = work::split_indexes(word)?;
    let Ok(job) = WorkRef::parse(name, WorkKind::Job) else {
        return Ok(None);
    };
    if job.kind != WorkKind::Job || listed.as_ref().is_some_and(|listed| listed.count() == 1) {
        return Ok(None);
    }
    let may_be_task = listed.is_none() && !name.contains('/');

    let request = CliRequest::get(work::object_path(cluster, &job));
    let found = match cluster.send(request).await {
        Ok(response) => {
            if let Some(listed) = &listed {
                work::require_indexes(&job, &response.value, listed)?;
            }
            let object = Box::new(decode::<Job>(&response.value)?);
            // It fails if a task has the name too.
            if may_be_task && is_array(&object) {
                Box::pin(work::find(cluster, name)).await?;
            }
            ArraySource::of_job(&job, &object, listed)
        }
        Err(error) if error.is_not_found() => {
            let found = Box::pin(displaced::find(cluster, word)).await?;
            if found.is_none() && !may_be_task {
                let missing = format!("namespace {} has no {job}", cluster.namespace);
                return Err(CliError::new(missing).with_code(CliExitCode::NotFound));
            }
            found.and_then(|found| ArraySource::of_rows(found, listed))
        }
        // A Role may allow only tasks.
        Err(error) if may_be_task && error.code() == Some(403) => None,
        Err(error) => return Err(cluster.to_cli_error(error)),
    };
    if found.is_none() && !may_be_task {
        let hint = format!("name one of its Pods, or one index as in {}_7", job.name);
        return Err(CliError::usage(format!("{job} is no array")).hint(hint));
    }
    Ok(found)
}

impl ArraySource {
    fn of_job(work: &WorkRef, job: &Job, listed: Option<IndexSet>) -> Option<Self> {
        if !is_array(job) {
            return None;
        }
        let completions = job.spec.as_ref()?.completions.unwrap_or(0);
        let is_listed = listed.is_some();
        let indexes = listed.unwrap_or_else(|| IndexSet::run_by(&job.metadata, completions));
        Some(Self {
            work: work.clone(),
            head: RunHistory::job_head_name(&work.name, &job.uid()?),
            succeeded: work::succeeded_indexes(job).intersection(&indexes),
            indexes,
            is_listed,
            is_displaced: false,
        })
    }

    fn of_rows(found: DisplacedWork, listed: Option<IndexSet>) -> Option<Self> {
        let runs = &found.runs;
        if !runs.is_array() {
            return None;
        }
        let last_runs = || runs.by_index().filter_map(<[_]>::last);
        let all = IndexSet::default().with(last_runs().filter_map(|run| run.index));
        let successes = last_runs().filter(|run| runs.row(run).result.state == TaskState::Finished);
        let succeeded = IndexSet::default().with(successes.filter_map(|run| run.index));
        Some(Self {
            head: runs.head_name().to_owned(),
            work: found.work,
            is_listed: listed.is_some(),
            indexes: listed.unwrap_or(all),
            succeeded,
            is_displaced: true,
        })
    }

    /// Copies all that can be read to `TO/INDEX`. Fails afterwards if an index is missing.
    pub(super) async fn download(
        mut self,
        cluster: &ClusterConnection,
        path: &str,
        to: &Path,
        allow_incomplete: bool,
    ) -> CliResult {
        let (unpacked, transfer) = Box::pin(self.transfer(cluster, path, to)).await?;
        let count = unpacked.copied.count();
        if count > 0 {
            let all = self.indexes.count();
            output::line(&format!(
                "copied {count} of {all} indexes to {}",
                to.display()
            ))?;
        }
        transfer?;

        let answered = unpacked.answered();
        let lost = self.succeeded.without(&answered);
        // Indexes may have succeeded since the Job was read.
        if !self.is_displaced
            && !answered.without(&self.succeeded).is_empty()
            && let Some(job) = cluster
                .find(&work::object_path(cluster, &self.work))
                .await?
        {
            self.succeeded = self
                .succeeded
                .union(&work::succeeded_indexes(&decode(&job)?));
        }
        let flag = cluster.namespace_flag(&cluster.namespace);
        let mut errors = self.failures(&unpacked, &lost, &flag);
        let differences = self.differences(&unpacked, &lost, path, &flag);
        if allow_incomplete && count > 0 {
            output::warn(&differences);
        } else {
            errors.extend(differences);
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(CliError::new(errors.join("\n  ")))
    }

    /// Returns what has arrived, and whether that is all.
    async fn transfer(
        &self,
        cluster: &ClusterConnection,
        path: &str,
        to: &Path,
    ) -> CliResult<(UnpackedIndexes, CliResult)> {
        let inner = sandbox::in_row_sandbox(path)?;
        let route = format!("{}/archive", history::object_path(cluster, &self.head));
        let mut route = with_query(&route, &[("path", inner), ("partial", "true")]);
        if self.is_listed {
            route = with_query(&route, &[("indexes", &self.indexes.to_string())]);
        }
        let body = match cluster.stream(&route).await {
            // An array has no history before its first pilot.
            Err(error) if error.is_not_found() => return Ok((UnpackedIndexes::default(), Ok(()))),
            // After a colleague's rerun, the runs of one array can be private to different users.
            Err(error) if error.code() == Some(403) => {
                let name = &self.work.name;
                let hint = format!(
                    "`stoa runs {name} -o wide` has the user of each run; name your own indexes as in {name}_1,5-9"
                );
                return Err(cluster.to_cli_error(error).hint(hint));
            }
            body => body.map_err(|error| cluster.to_cli_error(error))?,
        };

        let (chunks, archive) = mpsc::channel(QUEUE_CHUNKS);
        let name = copy_path::split(inner).1.to_owned();
        let target = to.to_owned();
        let unpacked =
            spawn_blocking(move || index_dirs::unpack(ChunkReader::new(archive), &name, &target));
        let received = sandbox::receive(body, chunks).await;
        let (unpacked, written) = unpacked.await.map_err(io::Error::other)?;
        let written = written.map_err(|error| {
            CliError::new(format!("cannot copy to {}", to.display())).with_cause(error)
        });
        let hint =
            "repeat the command; if an agent is unreachable then, it copies the other indexes";
        Ok((
            unpacked,
            received.map_err(|error| error.hint(hint)).and(written),
        ))
    }

    /// Describes what the array lacks, or the target has too much. The user may accept that.
    fn differences(
        &self,
        unpacked: &UnpackedIndexes,
        lost: &IndexSet,
        path: &str,
        flag: &str,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        let waiting = self.indexes.without(&unpacked.answered()).without(lost);
        if !waiting.is_empty() {
            lines.push(format!(
                "no run of {} has succeeded; see `stoa runs {}{flag}`",
                self.named(&waiting),
                self.work
            ));
        }
        // A run that has written no file has an empty sandbox, and nothing of that is missing.
        let is_sandbox = path.trim_matches(['.', '/']).is_empty();
        if !unpacked.empty.is_empty() && (!is_sandbox || unpacked.copied.is_empty()) {
            lines.push(format!(
                "the last success of {} has left nothing at {path}: only what a run creates or \
                 changes in its sandbox is kept",
                self.named(&unpacked.empty)
            ));
        }
        if let Some(example) = &unpacked.stale_example {
            lines.push(format!(
                "the directories of {} also have files that their last success lacks, such as {}; \
                 remove those, or copy to a new directory",
                self.named(&unpacked.stale),
                example.display()
            ));
        }
        lines
    }

    /// Describes the successes that were not copied.
    fn failures(&self, unpacked: &UnpackedIndexes, lost: &IndexSet, flag: &str) -> Vec<String> {
        let mut errors = Vec::new();
        for (indexes, cause) in &unpacked.failures {
            errors.push(format!("cannot copy {}: {cause}", self.named(indexes)));
        }
        if !unpacked.failures.is_empty() {
            let name = &self.work.name;
            errors.push(format!(
                "if those files are gone for good, `stoa rerun {name}_INDEXES{flag}` makes them again"
            ));
        }
        if !lost.is_empty() {
            let lost = self.named(lost);
            errors.push(format!(
                "cannot copy {lost}: the rows of their runs have been deleted"
            ));
        }

        let repeated = unpacked.copied.without(&self.succeeded);
        if !repeated.is_empty() {
            errors.push(format!(
                "the rerun of {} has not succeeded, so the files are those of an earlier success",
                self.named(&repeated)
            ));
        }
        errors
    }

    fn named(&self, indexes: &IndexSet) -> String {
        format!("{}_{}", self.work.name, indexes.abbreviated())
    }
}
