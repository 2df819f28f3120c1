//! `IndexResults`: which indexes have ended, and what the end of a run means for its index.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec, PodFailurePolicyRule};
use stoa_manifests::kinds::run_table::{RunResult, RunRow};
use stoa_manifests::lifecycle::{AGENT_REBOOTED, AGENT_STOPPED, REQUEUED, TaskState, is_success};
use stoa_manifests::workload::{ArrayProgress, IndexSet, JobCancellation, rerun_indexes};

use super::index_numbers::IndexNumbers;
use crate::job::backoff::backoff_end;
use crate::job::failure_policy::{FailureAction, first_action, names_exit_code};
use crate::job::status::nonzero;

/// The death of an index's supervisor is an interruption so often. After that the index is the likely cause.
const SUPERVISOR_LOSSES_MAX: i64 = 3;

/// No backoff is so long, unless the clock of an earlier leader was ahead.
const BACKOFF_MAX_S: i64 = 3_600;

/// Beyond this size, the exact numbers of runs of the indexes that have succeeded are not worth their
/// space. A rerun then skips some numbers.
const EXACT_RUNS_BYTES_MAX: usize = 64 << 10;

/// The weight of a new duration in the mean is one part in so many.
const MEAN_PARTS: u64 = 8;

#[derive(Debug)]
pub(super) struct IndexResults<'a> {
    spec: &'a JobSpec,
    now: Timestamp,
    /// The indexes that the Job runs.
    pub all: IndexSet,
    pub cancelled: IndexSet,
    /// The indexes that a rerun has named. A run of one has started before that, and does not count.
    pub outdated: IndexSet,
    /// The number of indexes that count against `maxFailedIndexes`.
    pub counted_failures: i32,
    pub succeeded: IndexSet,
    pub failed: IndexSet,
    /// The number of failed runs that count against `backoffLimit`.
    pub failed_runs: i32,
    /// The message of a failure that has matched a `FailJob` rule.
    pub policy_failure: Option<String>,
    pub mean_duration_us: Option<u64>,
    /// See [`ArrayProgress::single_indexes`].
    pub singles: IndexSet,
    newly_succeeded: Vec<i32>,
    newly_failed: Vec<i32>,
    runs: IndexNumbers,
    are_runs_large: bool,
    failures: IndexNumbers,
    supervisor_losses: IndexNumbers,
    backoff_ends: IndexNumbers,
}

/// Whether the failure policy holds an interruption against its index or its Job.
pub(super) fn counts_disruptions(spec: &JobSpec) -> bool {
    let action = first_action(spec, |rule| names_disruption(rule).then(String::new));
    action.is_some_and(|action| action != FailureAction::Ignore)
}

fn names_disruption(rule: &PodFailurePolicyRule) -> bool {
    let mut patterns = rule.on_pod_conditions.iter().flatten();
    patterns.any(|pattern| {
        pattern.type_ == "DisruptionTarget" && pattern.status.as_deref().unwrap_or("True") == "True"
    })
}

/// Whether a run has ended for a reason that is not its own.
pub(super) fn is_interruption(state: TaskState, reason: Option<&str>) -> bool {
    let is_own_end = matches!(
        state,
        TaskState::Finished | TaskState::Failed | TaskState::Error
    );
    !is_own_end || matches!(reason, Some(AGENT_STOPPED | AGENT_REBOOTED))
}

impl<'a> IndexResults<'a> {
    pub(super) fn new(
        job: &Job,
        spec: &'a JobSpec,
        progress: &ArrayProgress,
        now: Timestamp,
    ) -> Self {
        let completions = spec.completions.unwrap_or(0);
        let status = job.status.as_ref();
        let succeeded = status.and_then(|status| status.completed_indexes.as_deref());
        let failed = status.and_then(|status| status.failed_indexes.as_deref());
        let run_sets = progress.runs.iter().map(|group| group.indexes.len());
        Self {
            spec,
            now,
            all: IndexSet::run_by(&job.metadata, completions),
            cancelled: JobCancellation::indexes(&job.metadata, completions),
            outdated: rerun_indexes(&job.metadata),
            counted_failures: progress.failed_index_count.unwrap_or(0),
            are_runs_large: run_sets.sum::<usize>() > EXACT_RUNS_BYTES_MAX,
            succeeded: IndexSet::parse(succeeded, completions),
            failed: IndexSet::parse(failed, completions),
            failed_runs: status.and_then(|status| status.failed).unwrap_or(0),
            policy_failure: None,
            mean_duration_us: progress.mean_duration_us,
            singles: IndexSet::parse(Some(&progress.single_indexes), completions),
            newly_succeeded: Vec::new(),
            newly_failed: Vec::new(),
            runs: IndexNumbers::parse(&progress.runs),
            failures: IndexNumbers::parse(&progress.failures),
            supervisor_losses: IndexNumbers::parse(&progress.supervisor_losses),
            backoff_ends: IndexNumbers::parse(&progress.backoff_ends),
        }
    }

    /// Returns the number of the index's runs that have ended.
    pub(super) fn runs(&self, index: i32) -> u32 {
        u32::try_from(self.runs.get(index)).unwrap_or(u32::MAX)
    }

    /// Counts a run of an index. Returns false if that run is already recorded.
    pub(super) fn count(&mut self, index: i32, row: &RunRow<'_>) -> bool {
        if self.succeeded.contains(index)
            || self.failed.contains(index)
            || row.run < self.runs(index)
        {
            return false;
        }
        self.runs.set(index, i64::from(row.run) + 1);
        if self.outdated.contains(index) {
            return true;
        }

        let result = row.result;
        if let Some(duration_ms) = row.duration_ms
            && !is_interruption(result.state, result.reason.as_deref())
        {
            // Rows have whole milliseconds, and no process is faster.
            let duration_us = duration_ms.clamp(1, u32::MAX.into()) * 1_000;
            let mean_us = self.mean_duration_us.unwrap_or(duration_us);
            self.mean_duration_us = Some((mean_us * (MEAN_PARTS - 1) + duration_us) / MEAN_PARTS);
        }

        if is_success(result.state) {
            self.newly_succeeded.push(index);
        } else if self.cancelled.contains(index) {
            self.failed_runs = self.failed_runs.saturating_add(1);
            self.newly_failed.push(index);
        } else if result.reason.as_deref() == Some(REQUEUED) {
            // A script may requeue itself at once, again and again.
            self.backoff_ends.set(index, self.now.as_second() + 2);
        } else if result.state != TaskState::Killed || self.spec.suspend != Some(true) {
            self.count_failure(index, result);
        }
        true
    }

    /// Returns what the row of an outdated run says instead of `result`. It has had the old input, so
    /// no reader may take it for the last success of its index.
    pub(super) fn outdated_result(&self, index: i32, result: &RunResult) -> Option<RunResult> {
        let is_replaced = is_success(result.state) || result.state == TaskState::Killed;
        (is_replaced && self.outdated.contains(index)).then(|| RunResult {
            state: TaskState::Killed,
            exit_code: result.exit_code,
            reason: Some("Rerun".to_owned()),
            message: Some("it had started before its index was rerun".to_owned()),
        })
    }

    fn count_failure(&mut self, index: i32, result: &RunResult) {
        let is_disrupted = if result.reason.as_deref() == Some("SupervisorLost") {
            self.supervisor_losses.increment(index) <= SUPERVISOR_LOSSES_MAX
        } else {
            is_interruption(result.state, result.reason.as_deref())
        };
        let action = self.matching_action(index, result, is_disrupted);
        let is_ignored = action
            .as_ref()
            .map_or(is_disrupted, |action| *action == FailureAction::Ignore);
        if is_ignored {
            if !is_disrupted {
                self.back_off(index, self.runs.get(index));
            }
            return;
        }

        self.failed_runs = self.failed_runs.saturating_add(1);
        let failures = self.failures.increment(index);
        let limit = self.spec.backoff_limit_per_index.unwrap_or(0);
        if failures > limit.into() || action == Some(FailureAction::FailIndex) {
            self.counted_failures = self.counted_failures.saturating_add(1);
            self.newly_failed.push(index);
        } else {
            self.back_off(index, failures);
        }
        if let Some(FailureAction::FailJob(message)) = action {
            self.policy_failure.get_or_insert(message);
        }
    }

    fn back_off(&mut self, index: i32, failures: i64) {
        let end = backoff_end(self.now, failures);
        self.backoff_ends.set(index, end.as_second());
    }

    fn matching_action(
        &self,
        index: i32,
        result: &RunResult,
        is_disrupted: bool,
    ) -> Option<FailureAction> {
        let pod = self.spec.template.spec.as_ref();
        let container = &pod?.containers.first()?.name;
        first_action(self.spec, |rule| {
            if let Some(code) = result.exit_code
                && names_exit_code(rule, container, code)
            {
                return Some(format!("Index {index} failed with exit code {code}"));
            }
            (is_disrupted && names_disruption(rule))
                .then(|| format!("Index {index} has condition DisruptionTarget"))
        })
    }

    /// Adds the counted runs to the sets. A cancelled index fails once no pilot holds it. Until then,
    /// its agent may still report that it had succeeded before the signal.
    pub(super) fn settle(&mut self, held: &IndexSet) {
        self.succeeded = self.succeeded.with(self.newly_succeeded.drain(..));
        let stopped = self.cancelled.without(&self.succeeded).without(held);
        self.failed = self
            .failed
            .with(self.newly_failed.drain(..))
            .union(&stopped);

        let ended = self.succeeded.union(&self.failed);
        // A rerun goes on counting the runs of an index, so that each has its own log and files.
        self.runs.settle(&IndexSet::default());
        if self.are_runs_large {
            self.runs.level(&self.succeeded);
        }
        self.failures.settle(&ended);
        self.supervisor_losses.settle(&ended);
        self.backoff_ends.settle(&ended);
        let now_s = self.now.as_second();
        self.backoff_ends
            .keep_within(&(now_s + 1..=now_s + BACKOFF_MAX_S));
        self.singles = self.singles.without(&ended);
    }

    /// Returns the indexes that a pilot could start now.
    pub(super) fn free(&self, held: &IndexSet) -> IndexSet {
        let delayed = self.backoff_ends.indexes();
        let taken = IndexSet::union_of([held, &delayed, &self.outdated]);
        self.remaining().without(&taken)
    }

    /// Returns the indexes that have not ended.
    pub(super) fn remaining(&self) -> IndexSet {
        self.all.without(&self.succeeded.union(&self.failed))
    }

    /// Returns the indexes that have failed and have attempts left.
    pub(super) fn retried(&self) -> IndexSet {
        self.failures.indexes()
    }

    /// Returns when the next backoff ends.
    pub(super) fn next_retry(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.backoff_ends.lowest()?).ok()
    }

    /// Stores what the Job's status lacks.
    pub(super) fn store(&self, progress: &mut ArrayProgress) {
        progress.mean_duration_us = self.mean_duration_us;
        progress.failed_index_count = nonzero(self.counted_failures);
        progress.runs = self.runs.to_groups();
        progress.failures = self.failures.to_groups();
        progress.supervisor_losses = self.supervisor_losses.to_groups();
        progress.backoff_ends = self.backoff_ends.to_groups();
    }
}
