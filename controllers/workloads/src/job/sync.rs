//! One reconciliation of an unfinished Job: counts its Pods, creates or deletes Pods, and writes its
//! status.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::workload::RERUN_ANNOTATION;

use super::backoff::{index_backoff_end, job_backoff_end};
use super::completion::{JobOutcome, JobTotals, outcome};
use super::failure_policy::FailureAction;
use super::gang::rejection_message;
use super::new_pods::new_pod;
use super::progress::{JobProgress, is_placed};
use super::status::{JobStatusDraft, as_count, nonzero, warn_of_rejection};
use super::tracking::{is_tracked, set_tracked};
use super::{stop_order, time_limits};
use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext};
use crate::object::ApiObject;
use crate::plan::WritePlan;
use crate::pods;
use crate::replicas::pending_limit;

struct JobSync<'a> {
    job: &'a Job,
    progress: &'a JobProgress<'a>,
    context: &'a SyncContext<'a>,
    plan: WritePlan,
    draft: JobStatusDraft<'a>,
    /// The active Pods that the plan deletes.
    deleted: Vec<&'a CachedPod>,
    created: usize,
    /// The reason and message, if Pods that the Job needs cannot be created.
    rejection: Option<(&'static str, String)>,
}

pub(super) fn reconcile(
    job: &Job,
    spec: &JobSpec,
    pods: &[&CachedPod],
    context: &SyncContext<'_>,
) -> WritePlan {
    let draft = JobStatusDraft::new(job, spec, context.now);
    let progress = JobProgress::new(job, spec, &draft.status, pods, context.cache);
    let mut plan = WritePlan::default();
    let mut gang_rejection = None;
    if let Some(failure) = context.failure {
        let is_gang = failure.verb == TransactionVerb::Create && progress.is_waiting_gang();
        gang_rejection = (is_gang && progress.wanted() > 0)
            .then(|| rejection_message(progress.wanted(), &failure.message));
        let message = gang_rejection.as_ref().unwrap_or(&failure.message);
        warn_of_rejection(&mut plan, job, failure.verb, message);
        if failure.verb != TransactionVerb::Create {
            return plan;
        }
    }
    let sync = JobSync {
        job,
        progress: &progress,
        context,
        plan,
        draft,
        deleted: Vec::new(),
        created: 0,
        rejection: gang_rejection.map(|message| ("FailedCreate", message)),
    };
    sync.run()
}

/// Describes how a restarted container has failed, which is lost when its Pod is deleted.
fn last_failure(pod: &CachedPod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let lists = [&status.init_container_statuses, &status.container_statuses];
    lists.into_iter().flatten().flatten().find_map(|one| {
        let states = [&one.state, &one.last_state].into_iter().flatten();
        let mut ends = states.filter_map(|state| state.terminated.as_ref());
        let code = ends.next().filter(|end| end.exit_code != 0)?.exit_code;
        Some(format!(
            "container {} of pod {} exited with code {code}; the Pod is deleted with its logs, which restartPolicy: Never would keep",
            one.name,
            pod.name()
        ))
    })
}

impl<'a> JobSync<'a> {
    fn run(mut self) -> WritePlan {
        let deadline = self.draft.start(self.context);
        let totals = JobTotals::of_pods(self.progress);
        let outcome = outcome(self.job, &totals, deadline, self.context.now);
        if outcome.is_some() {
            self.deleted = self.next_to_delete(self.progress.active.clone());
            if let Some(text) = self.deleted.iter().find_map(|pod| last_failure(pod)) {
                self.plan.warn(self.job, "ContainerFailed", text);
            }
        } else if !self.job.is_terminating() {
            self.plan.requeue_at = deadline;
            self.scale();
            self.draft.record_suspension(&mut self.plan);
        }
        self.draft.record_rejection(self.rejection.take());
        let uncounted = self.count_and_delete(outcome.as_ref());
        self.record_pods();
        if let Some(outcome) = outcome {
            self.draft.finish(&outcome, uncounted == 0, &mut self.plan);
        }
        self.draft.write(&mut self.plan);
        if self.plan.is_empty() {
            // A plan of its own, so that a policy which rejects it cannot hold up the Job.
            time_limits::pass_on(self.job, self.progress, &mut self.plan);
        }
        self.plan
    }

    /// Returns how many Pods one plan may count. A gang is never divided.
    fn batch_max(&self) -> usize {
        if self.progress.is_gang {
            usize::MAX
        } else {
            BATCH_MAX
        }
    }

    fn scale(&mut self) {
        let progress = self.progress;
        self.deleted = self.surplus();
        if let Some(pod) = progress.gang_failure() {
            let message = format!(
                "Pod {} has failed or was deleted; the whole gang starts again",
                pod.name()
            );
            self.plan.warn(self.job, "GangRestart", message);
        }
        let mut present = progress.active.clone();
        if progress.awaits_termination() {
            present.extend(&progress.terminating);
        }
        let awaits_gang = !self.is_due(progress.gang_stop_deadline());
        let missing = progress.wanted().saturating_sub(present.len());
        if missing == 0 || !self.deleted.is_empty() || awaits_gang || self.context.failure.is_some()
        {
            return;
        }
        let indexes = if progress.is_waiting_gang() {
            // One transaction creates all Pods, so a quota admits all or none.
            Some(self.due_indexes(&present, missing))
                .filter(|due| due.len() == progress.wanted())
                .unwrap_or_default()
        } else {
            let left = pending_limit::creates_left(&progress.active, self.context);
            if left < missing && left <= self.context.creates_max {
                let message = pending_limit::wait(&mut self.plan, self.context);
                self.rejection = Some((pending_limit::REASON, message));
            }
            self.due_indexes(&present, missing.min(left).min(self.context.creates_max))
        };
        let gang_size = progress.gang_size();
        for index in indexes {
            let pod = new_pod(self.job, progress, (index, gang_size), self.context);
            self.plan.create(&pod);
            let message = format!("Created pod: {}", pod.name());
            self.plan.event(self.job, "SuccessfulCreate", message);
            self.created += 1;
        }
    }

    /// Returns the active Pods that are not wanted. Those that have come furthest are kept.
    fn surplus(&self) -> Vec<&'a CachedPod> {
        let progress = self.progress;
        let mut pods = progress.active.clone();
        if progress.gang_failure().is_some() || progress.is_incomplete_gang() {
            return pods;
        }
        pods.sort_by_key(|pod| {
            let is_running = pods::phase(pod) == "Running";
            let ready = pods::ready_since(pod);
            let stage = (is_placed(pod), is_running, ready.is_some());
            (Reverse(stage), pod.created())
        });
        let ended = progress.ended_or_used_by(&[]);
        let mut indexes = BTreeSet::new();
        let (kept, mut surplus): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| {
            let is_first = |index| !ended.contains(index) && indexes.insert(index);
            !progress.is_indexed() || progress.index(pod).is_some_and(is_first)
        });
        surplus.extend(kept.into_iter().skip(progress.wanted()));
        self.next_to_delete(surplus)
    }

    fn next_to_delete(&self, unwanted: Vec<&'a CachedPod>) -> Vec<&'a CachedPod> {
        if self.progress.is_gang {
            return unwanted;
        }
        stop_order::next_to_delete(unwanted, BATCH_MAX)
    }

    /// Whether a delay is over. If not, the Job is reconciled again when it is.
    fn is_due(&mut self, end: Option<Timestamp>) -> bool {
        // No backoff is so long, unless the clock of the Pod's host is ahead.
        let end =
            end.filter(|end| self.context.now < *end && !self.context.is_from_the_future(*end));
        end.inspect(|end| self.plan.requeue(*end)).is_none()
    }

    /// Returns one entry for each Pod whose backoff is over, with its index if the Job has indexes.
    fn due_indexes(&mut self, present: &[&CachedPod], count: usize) -> Vec<Option<i32>> {
        let progress = self.progress;
        let is_per_index = progress.has_index_results();
        let started = self.draft.status.start_time.as_ref().map(|at| at.0);
        let rerun_at = self.job.annotation(RERUN_ANNOTATION).and(started);
        let cache = self.context.cache;
        if !is_per_index && !self.is_due(job_backoff_end(self.job, cache, progress, rerun_at)) {
            return Vec::new();
        }
        if !progress.is_indexed() {
            return vec![None; count];
        }
        let taken = progress.ended_or_used_by(present);
        let free = taken.missing(progress.spec.completions.unwrap_or(0));
        let due = free.take(count).filter(|index| {
            let failed = progress.retried.get(index);
            self.is_due(failed.map(|pod| index_backoff_end(pod)))
        });
        due.map(Some).collect()
    }

    /// Counts the Pods that have ended, and deletes those in `deleted`. Returns how many Pods still
    /// have the finalizer afterwards.
    fn count_and_delete(&mut self, outcome: Option<&JobOutcome>) -> usize {
        let progress = self.progress;
        let is_over =
            outcome.is_some() || self.job.is_terminating() || progress.gang_failure().is_some();
        // A Job that fails counts the Pods that it stops as failed.
        let fails = outcome.is_some_and(|outcome| !outcome.is_success);
        let deleted: BTreeSet<&str> = self.deleted.iter().map(|pod| pod.uid()).collect();
        let mut uncounted = 0;
        let mut patches_left = self.batch_max();
        for &pod in progress.all {
            let is_deleted = deleted.contains(pod.uid());
            let last = progress.index(pod).and_then(|it| progress.retried.get(&it));
            let is_needed = last.is_some_and(|last| last.uid() == pod.uid());
            let has_ended = pods::is_finished(pod) || progress.has_failed(pod);
            let wanted = if pods::is_active(pod) {
                (!is_deleted || progress.counts_when_deleted(pod)) && !self.job.is_terminating()
            } else {
                is_tracked(pod) && !is_over && (is_needed || !has_ended)
            };
            if is_tracked(pod) == wanted || !(is_deleted || patches_left > 0) {
                uncounted += usize::from(is_tracked(pod));
                continue;
            }
            patches_left = patches_left.saturating_sub(1);
            set_tracked(&mut self.plan, pod, wanted);
            if !wanted {
                self.count(pod, fails);
            }
        }
        let before = self.job.status.clone().unwrap_or_default();
        let limit = |failed| progress.limit_failed(&before, failed);
        self.draft.status.failed = self.draft.status.failed.map(limit);
        for pod in &self.deleted {
            // A Pod that has finished meanwhile must stay, with its logs. For the others, the
            // patch of the finalizer names the version.
            if progress.counts_when_deleted(pod) {
                self.plan.delete_version(*pod, "Background");
            } else {
                self.plan.delete(*pod);
            }
            let message = format!("Deleted pod: {}", pod.name());
            self.plan.event(self.job, "SuccessfulDelete", message);
        }
        uncounted
    }

    fn count(&mut self, pod: &CachedPod, job_fails: bool) {
        let progress = self.progress;
        let counter = if pods::phase(pod) == "Succeeded" {
            &mut self.draft.status.succeeded
        } else if (job_fails || progress.has_failed(pod))
            && progress.is_in_range(pod)
            && progress.failure_action(pod) != FailureAction::Ignore
        {
            &mut self.draft.status.failed
        } else {
            return;
        };
        *counter = Some(counter.unwrap_or(0).saturating_add(1));
    }

    /// Records the Pods and indexes as they are after the plan.
    fn record_pods(&mut self) {
        let progress = self.progress;
        let status = &mut self.draft.status;
        let ready = |pods: &[&CachedPod]| {
            let ready = pods.iter().filter(|pod| pods::ready_since(pod).is_some());
            ready.count()
        };
        let active = progress.active.len() + self.created - self.deleted.len();
        status.active = nonzero(as_count(active));
        status.ready = Some(as_count(ready(&progress.active) - ready(&self.deleted)));
        status.terminating = Some(as_count(progress.terminating.len() + self.deleted.len()));
        status.uncounted_terminated_pods.get_or_insert_default();
        if progress.is_indexed() {
            status.succeeded = nonzero(progress.succeeded);
            let indexes = progress.succeeded_indexes.to_string();
            status.completed_indexes = Some(indexes).filter(|text| !text.is_empty());
            let limit = progress.spec.backoff_limit_per_index;
            status.failed_indexes = limit.map(|_| progress.failed_indexes.to_string());
        }
    }
}
