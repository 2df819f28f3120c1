//! Decides whether a Job has met its success criteria or has failed, and why.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use stoa_manifests::workload::{IndexSet, JobCancellation};

use super::failure_policy::FailureAction;
use super::progress::JobProgress;
use super::true_condition;
use crate::pods;

/// How a Job ends, once its Pods have stopped.
#[derive(Debug)]
pub(crate) struct JobOutcome {
    pub is_success: bool,
    pub reason: &'static str,
    pub message: String,
}

/// What decides the outcome of a Job, whether it has Pods or pilots.
#[derive(Debug)]
pub(crate) struct JobTotals<'a> {
    pub spec: &'a JobSpec,
    pub succeeded: i32,
    pub failed: i32,
    /// How many must succeed.
    pub required: Option<i32>,
    pub succeeded_indexes: &'a IndexSet,
    pub failed_index_count: i32,
    /// Those of them that count against `maxFailedIndexes`.
    pub counted_index_failures: i32,
    /// The message of a failure that has matched a `FailJob` rule.
    pub policy_failure: Option<&'a str>,
    pub restarts: i64,
    /// Whether a Pod has failed after one of its peers had succeeded.
    pub has_lost_peer: bool,
    pub has_active: bool,
    /// Whether an index has yet to stop, and may still turn out to have succeeded.
    pub awaits_index_results: bool,
}

/// The reason for an array whose pilots cannot start.
pub(crate) const START_FAILED: &str = "StartFailed";

/// The reason for an array whose sets of indexes no longer fit into an object.
pub(crate) const STATUS_TOO_LARGE: &str = "StatusTooLarge";

/// The reasons of the conditions, which are also those of Events.
const REASONS: [&str; 11] = [
    START_FAILED,
    STATUS_TOO_LARGE,
    "PeerLost",
    JobCancellation::REASON,
    "CompletionsReached",
    "SuccessPolicy",
    "PodFailurePolicy",
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "MaxFailedIndexesExceeded",
    "FailedIndexes",
];

impl JobOutcome {
    pub(crate) fn new(is_success: bool, reason: &'static str, message: &str) -> Self {
        Self {
            is_success,
            reason,
            message: message.to_owned(),
        }
    }

    /// Returns the types of the interim and of the final condition.
    pub(super) fn condition_types(&self) -> (&'static str, &'static str) {
        if self.is_success {
            ("SuccessCriteriaMet", "Complete")
        } else {
            ("FailureTarget", "Failed")
        }
    }
}

impl<'a> JobTotals<'a> {
    pub(super) fn of_pods(progress: &'a JobProgress<'_>) -> Self {
        let mut actions = progress.failures.iter().map(|(_, action)| action);
        let policy_failure = actions.find_map(|action| match action {
            FailureAction::FailJob(message) => Some(message.as_str()),
            FailureAction::Count | FailureAction::Ignore | FailureAction::FailIndex => None,
        });
        let has_live_pods = !(progress.active.is_empty() && progress.terminating.is_empty());
        Self {
            spec: progress.spec,
            succeeded: progress.succeeded,
            failed: progress.failed,
            required: progress.required,
            succeeded_indexes: &progress.succeeded_indexes,
            failed_index_count: progress.failed_indexes.count(),
            counted_index_failures: progress.failed_indexes.count(),
            policy_failure,
            restarts: restarts(progress),
            has_lost_peer: progress.has_peers
                && progress.succeeded > 0
                && !progress.failures.is_empty(),
            has_active: !progress.active.is_empty(),
            awaits_index_results: progress.has_index_results() && has_live_pods,
        }
    }
}

/// Returns the outcome, if it is decided. An outcome in the status never changes.
pub(crate) fn outcome(
    job: &Job,
    totals: &JobTotals<'_>,
    deadline: Option<Timestamp>,
    now: Timestamp,
) -> Option<JobOutcome> {
    let recorded =
        recorded(job, "SuccessCriteriaMet", true).or_else(|| recorded(job, "FailureTarget", false));
    if recorded.is_some() {
        return recorded;
    }
    let is_cancelled = JobCancellation::of(&job.metadata) == JobCancellation::All;
    if is_cancelled && reached_completions(totals).is_none() {
        return cancellation(totals);
    }

    let is_late = deadline.is_some_and(|deadline| deadline <= now);
    failure(totals, is_late)
        .or_else(|| match_success_policy(totals))
        .or_else(|| reached_completions(totals))
}

fn recorded(job: &Job, type_: &str, is_success: bool) -> Option<JobOutcome> {
    let condition = true_condition(job, type_)?;
    let mut known = REASONS.into_iter();
    let reason = known.find(|reason| condition.reason.as_deref() == Some(*reason));
    let message = condition.message.as_deref().unwrap_or_default();
    Some(JobOutcome::new(
        is_success,
        reason.unwrap_or("SetByClient"),
        message,
    ))
}

fn cancellation(totals: &JobTotals<'_>) -> Option<JobOutcome> {
    // An outcome ends the counting. The Job waits for the result of each index that it stops, so that a
    // rerun repeats none that had succeeded.
    if totals.awaits_index_results {
        return None;
    }
    Some(JobOutcome::new(
        false,
        JobCancellation::REASON,
        "Job was cancelled",
    ))
}

fn failure(totals: &JobTotals<'_>, is_late: bool) -> Option<JobOutcome> {
    let spec = totals.spec;
    let failed_indexes = totals.failed_index_count;
    let limit = spec.backoff_limit.unwrap_or(i32::MAX);
    let (reason, message) = if let Some(message) = totals.policy_failure {
        ("PodFailurePolicy", message)
    } else if totals.failed > limit || totals.restarts >= i64::from(limit.max(1)) {
        let message = "Job has reached the specified backoff limit";
        ("BackoffLimitExceeded", message)
    } else if totals.has_lost_peer {
        (
            "PeerLost",
            "a Pod has failed after one of its peers had succeeded, so they cannot start again together",
        )
    } else if is_late {
        let message = "Job was active longer than specified deadline";
        ("DeadlineExceeded", message)
    } else if totals.counted_index_failures > spec.max_failed_indexes.unwrap_or(i32::MAX) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        ("MaxFailedIndexesExceeded", message)
    } else if failed_indexes > 0 && totals.succeeded >= totals.required? - failed_indexes {
        ("FailedIndexes", "Job has failed indexes")
    } else {
        return None;
    };
    Some(JobOutcome::new(false, reason, message))
}

/// Returns the restarts in Pods that have not finished. They count only under `OnFailure`. A
/// gang has as many as the Pod with the most.
fn restarts(progress: &JobProgress<'_>) -> i64 {
    let template = progress.spec.template.spec.as_ref();
    if template.and_then(|spec| spec.restart_policy.as_deref()) != Some("OnFailure") {
        return 0;
    }
    let live = progress.all.iter().filter(|pod| !pods::is_finished(pod));
    let statuses = live.filter_map(|pod| pod.status.as_ref());
    let counts = statuses.map(|status| {
        let lists = [&status.container_statuses, &status.init_container_statuses];
        let containers = lists.into_iter().flatten().flatten();
        containers
            .map(|one| i64::from(one.restart_count))
            .sum::<i64>()
    });
    if progress.fails_as_gang() {
        counts.max().unwrap_or(0)
    } else {
        counts.sum()
    }
}

fn match_success_policy(totals: &JobTotals<'_>) -> Option<JobOutcome> {
    let succeeded = totals.succeeded_indexes;
    let completions = totals.spec.completions?;
    let mut rules = totals.spec.success_policy.as_ref()?.rules.iter();
    let index = rules.position(|rule| {
        let (count, needed) = match rule.succeeded_indexes.as_deref() {
            Some(text) => {
                let named = IndexSet::parse(Some(text), completions);
                (named.count_shared(succeeded), named.count())
            }
            None => (succeeded.count(), i32::MAX),
        };
        count > 0 && count >= needed.min(rule.succeeded_count.unwrap_or(i32::MAX))
    })?;
    let message = format!("Matched rules at index {index}");
    Some(JobOutcome::new(true, "SuccessPolicy", &message))
}

fn reached_completions(totals: &JobTotals<'_>) -> Option<JobOutcome> {
    let is_reached = match totals.required {
        Some(completions) => totals.succeeded >= completions,
        None => totals.succeeded > 0 && !totals.has_active,
    };
    let message = "Reached expected number of succeeded pods";
    is_reached.then(|| JobOutcome::new(true, "CompletionsReached", message))
}
