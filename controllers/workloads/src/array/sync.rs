//! One reconciliation of an array: records what its pilots have reported, decides its outcome, hands out
//! ranges, creates or deletes pilots, and writes its history and its status.

mod history;
mod scale;
mod trailing;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use serde_json::json;
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{
    ArrayProgress, IndexSet, JobCancellation, PilotRangeRef, RERUN_INDEXES_ANNOTATION,
};

use super::census::TaskCensus;
use super::new_pilots::full_quota;
use super::pacing::ArrayPacing;
use super::parents::IndexParents;
use super::pilot::PilotDraft;
use super::ranges::{FreeCounts, RangePlanner};
use super::recording::RowRecorder;
use super::results::IndexResults;
use super::template::PilotTemplate;
use super::{LiveArray, start_failures};
use crate::controller::SyncContext;
use crate::job::completion::{JobOutcome, JobTotals, START_FAILED, STATUS_TOO_LARGE, outcome};
use crate::job::status::{JobStatusDraft, as_count, nonzero, warn_of_rejection};
use crate::job::{awaits_parents, is_finished};
use crate::object::ApiObject;
use crate::plan::WritePlan;

/// A plan changes about so many pilots, so that other writes do not wait long behind it.
const PILOTS_PER_PLAN_MAX: usize = 256;

/// A plan takes no further pilot once it has so many rows.
const ROWS_PER_PLAN_MAX: usize = 20_000;

/// An object may have 1.5 MiB. The Job also has its script, its variables, and what is still running.
const STATUS_BYTES_MAX: usize = 700_000;

/// The head also has its rows.
const PROGRESS_BYTES_MAX: usize = 1_000_000;

struct ArraySync<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    context: &'a SyncContext<'a>,
    census: &'a TaskCensus,
    template: &'a PilotTemplate,
    pacing: &'a mut ArrayPacing,
    pilots: Vec<PilotDraft<'a>>,
    recorder: RowRecorder<'a>,
    progress: ArrayProgress,
    parents: IndexParents<'a>,
    /// When an index last succeeded in one of them.
    released_at: Option<Timestamp>,
    draft: JobStatusDraft<'a>,
    plan: WritePlan,
    /// The number of pilots that the plan deletes after they have run indexes.
    retired: usize,
    /// The reason and message, if the array lacks pilots or hands out nothing.
    obstacle: Option<(&'static str, String)>,
}

/// Returns the plan, and the number of pilots that it creates.
pub(super) fn reconcile(
    job: &Job,
    spec: &JobSpec,
    census: &TaskCensus,
    live: &mut LiveArray,
    context: &SyncContext<'_>,
) -> (WritePlan, usize) {
    let template = live
        .template
        .get_or_insert_with(|| PilotTemplate::new(job, spec));
    let mut plan = WritePlan::default();
    if let Some(failure) = context.failure {
        warn_of_rejection(&mut plan, job, failure.verb, &failure.message);
    }
    let pilots = Vec::from_iter(census.pilots(job.uid()).filter_map(PilotDraft::new));
    let head = history::head(job, live.deleted_head.as_ref(), context.cache);
    let mut progress = history::progress(job, &head);
    if history::is_ahead_of(&progress, &pilots) {
        return (plan, 0);
    }
    // A chunk names the uid of its head, so the head must exist before a row is recorded.
    let has_holders = pilots.iter().any(|pilot| !pilot.is_idle());
    if head.metadata.uid.is_none() && has_holders {
        if context.failure.is_none() {
            plan.require(job);
            plan.create(&head);
        }
        return (plan, 0);
    }

    let recorder = RowRecorder {
        results: IndexResults::new(job, spec, &progress, context.now),
        head,
        chunks: Vec::new(),
        row_count: 0,
        now: context.now,
    };
    let parents = IndexParents::read(job, &recorder.results.all, &progress, context.cache);
    if parents.store(&mut progress) {
        live.released_at = Some(context.now);
    }
    let sync = ArraySync {
        parents,
        released_at: live.released_at,
        job,
        spec,
        context,
        census,
        template,
        pacing: &mut live.pacing,
        pilots,
        recorder,
        progress,
        draft: JobStatusDraft::new(job, spec, context.now),
        plan,
        retired: 0,
        obstacle: None,
    };
    sync.run()
}

impl ArraySync<'_> {
    fn run(mut self) -> (WritePlan, usize) {
        let has_finished = is_finished(self.job);
        let is_cancelled = JobCancellation::of(&self.job.metadata) == JobCancellation::All;
        // Such an array only records how far its parents by index have come.
        let is_waiting = awaits_parents(self.job);
        let deadline = if has_finished || is_waiting {
            None
        } else {
            self.draft.start(self.context)
        };

        self.record_reports();
        self.cancel_indexes();
        self.settle();
        let outcome = self.outcome(deadline, is_cancelled);
        let is_over = has_finished || is_cancelled || outcome.is_some();
        let is_stopping = is_over || is_waiting || self.spec.suspend == Some(true);
        let mut free = FreeCounts::default();
        if is_stopping {
            self.stop_pilots(is_over);
        } else {
            free = self.plan_ranges();
            let times = [deadline, self.recorder.results.next_retry()];
            times
                .into_iter()
                .flatten()
                .for_each(|at| self.plan.requeue(at));
        }

        let created = self.scale(free, is_stopping);
        history::write(
            self.job,
            &mut self.recorder,
            &self.progress,
            created > 0,
            &mut self.plan,
        );
        if !has_finished {
            let is_idle = !is_waiting && self.pilots.iter().all(PilotDraft::is_idle);
            let remaining = self.recorder.results.remaining();
            self.parents
                .record(&remaining, is_idle && !is_over, &mut self.draft);
            self.record_status(outcome.as_ref(), is_stopping);
        }
        let outdated = &self.recorder.results.outdated;
        let stopping = outdated.intersection(&self.held());
        let has_stopped_any = stopping != *outdated;
        if has_finished || !self.draft.is_changed() {
            self.plan.require(self.job);
        } else {
            self.draft.write(&mut self.plan);
        }
        if has_stopped_any {
            // The guard or the status above names the version, so no later request is lost.
            let list = (!stopping.is_empty()).then(|| stopping.to_string());
            let patch = json!({"metadata": {"annotations": {RERUN_INDEXES_ANNOTATION: list}}});
            self.plan.patch_latest(self.job, None, patch);
        }
        (self.plan, created)
    }

    /// Selects the pilots that the plan may change, and records their reports. The selection moves on
    /// with each plan, so that every pilot has its turn.
    fn record_reports(&mut self) {
        let first = self.pacing.first_pilot.checked_rem(self.pilots.len());
        self.pilots.rotate_left(first.unwrap_or(0));
        let mut busy_count = 0;
        for (position, pilot) in self.pilots.iter_mut().enumerate() {
            if busy_count >= PILOTS_PER_PLAN_MAX || self.recorder.row_count >= ROWS_PER_PLAN_MAX {
                self.pacing.first_pilot = first.unwrap_or(0) + position;
                self.plan.requeue(self.context.now);
                break;
            }
            pilot.is_selected = true;
            self.recorder.record_report(pilot);
            let has_new_rows = pilot.recorded_rows != pilot.cached.spec.recorded_rows;
            let has_ended = pilot.state().is_terminal();
            busy_count += usize::from(
                pilot.must_be_written() || has_ended || (pilot.takes_ranges() && pilot.is_idle()),
            );

            let has_worked = pilot.recorded_rows > 0 || pilot.running().is_some();
            if let Some(failures) = &mut self.progress.start_failures
                && (has_new_rows || (pilot.running().is_some() && !pilot.is_unreachable()))
            {
                start_failures::on_working(failures, pilot);
            }
            if has_ended {
                self.recorder
                    .record_end(pilot, self.template.counts_disruptions);
                if has_worked {
                    self.retired += 1;
                } else {
                    start_failures::add(&mut self.progress.start_failures, pilot, self.context.now);
                }
                pilot.release();
            } else if pilot.is_pending() && (pilot.last_serial > 0 || pilot.task.is_terminating()) {
                // Its binding was undone. It would keep its indexes for as long as it waits.
                pilot.release();
            }
        }
    }

    /// Tells the pilots which of their indexes are cancelled or outdated.
    fn cancel_indexes(&mut self) {
        let is_all = JobCancellation::of(&self.job.metadata) == JobCancellation::All;
        let results = &self.recorder.results;
        let wanted = &results.cancelled.union(&results.outdated);
        let pilots = self.pilots.iter_mut();
        for pilot in pilots.filter(|pilot| pilot.is_selected && pilot.is_bound()) {
            // After a rerun, the pilot would still skip the indexes that it has been told to.
            pilot.is_ending |= !pilot.cancelled.without(wanted).is_empty();
            if wanted.is_empty() {
                continue;
            }
            let own = pilot.held().intersection(wanted);
            if own.is_empty() {
                continue;
            }
            if !is_all {
                pilot.cancelled = pilot.cancelled.union(&own);
                pilot.withdraw();
            }
            if pilot.is_unreachable() {
                self.recorder.give_up(pilot, &own);
                // It would count against `parallelism` until it is lost.
                if !is_all && pilot.is_idle() {
                    pilot.release();
                }
            }
        }
    }

    fn held(&self) -> IndexSet {
        let ranges = self.pilots.iter().flat_map(|pilot| &pilot.ranges);
        IndexSet::union_of(ranges.map(|range| &range.indexes))
    }

    /// Brings the sets of indexes up to date, in the status and in the progress.
    fn settle(&mut self) {
        let held = self.held();
        let results = &mut self.recorder.results;
        results.settle(&held);
        results.store(&mut self.progress);

        let status = &mut self.draft.status;
        status.succeeded = nonzero(results.succeeded.count());
        status.failed = nonzero(results.failed_runs);
        status.completed_indexes =
            Some(results.succeeded.to_string()).filter(|text| !text.is_empty());
        status.failed_indexes = Some(results.failed.to_string());
        self.pacing.written_bytes =
            self.template.bytes + self.status_bytes() + history::bytes(&self.progress);
    }

    fn status_bytes(&self) -> usize {
        let status = &self.draft.status;
        let texts = [&status.completed_indexes, &status.failed_indexes];
        texts.into_iter().flatten().map(String::len).sum()
    }

    fn is_too_large(&self) -> bool {
        self.status_bytes() > STATUS_BYTES_MAX
            || history::bytes(&self.progress) > PROGRESS_BYTES_MAX
    }

    fn outcome(&self, deadline: Option<Timestamp>, is_cancelled: bool) -> Option<JobOutcome> {
        let results = &self.recorder.results;
        let has_holders = self.pilots.iter().any(|pilot| !pilot.is_idle());
        let totals = JobTotals {
            spec: self.spec,
            succeeded: results.succeeded.count(),
            failed: results.failed_runs,
            required: Some(results.all.count()),
            succeeded_indexes: &results.succeeded,
            failed_index_count: results.failed.count(),
            counted_index_failures: results.counted_failures,
            policy_failure: results.policy_failure.as_deref(),
            restarts: 0,
            has_lost_peer: false,
            has_active: has_holders,
            awaits_index_results: has_holders,
        };
        let decided = outcome(self.job, &totals, deadline, self.context.now);
        if decided.is_some() || is_cancelled || has_holders {
            return decided;
        }

        if self.is_too_large() {
            let message = "so many scattered indexes have failed that the Job cannot list more; \
                           remove the cause, and `stoa rerun` continues the array";
            return Some(JobOutcome::new(false, STATUS_TOO_LARGE, message));
        }
        // A pilot that has just been bound may be on a better host.
        if self.pilots.iter().any(PilotDraft::takes_ranges) {
            return None;
        }
        let failures = self.progress.start_failures.as_ref()?;
        if !start_failures::is_persistent(failures) {
            return None;
        }
        let mut pending = self.pilots.iter().filter(|pilot| pilot.is_pending());
        if start_failures::blames_agents(failures, self.context.cache)
            && pending.all(|pilot| pilot.task.awaits_capacity())
        {
            return None;
        }
        Some(JobOutcome::new(false, START_FAILED, &failures.message))
    }

    /// Stops the indexes that run. Their rows come with the end of their pilots.
    fn stop_pilots(&mut self, is_over: bool) {
        let pilots = self.pilots.iter_mut();
        let bound = pilots.filter(|pilot| pilot.is_selected && pilot.is_bound());
        let mut given_up = 0;
        for pilot in bound {
            // An idle pilot exits by itself, unless it is still pulling its image.
            let needs_kill = !pilot.is_idle() || pilot.state() != TaskState::Running;
            pilot.withdraw();
            pilot.is_ending = true;
            pilot.is_killed |= needs_kill;
            if is_over && pilot.is_unreachable() && given_up < PILOTS_PER_PLAN_MAX {
                given_up += 1;
                let held = pilot.held();
                self.recorder.give_up(pilot, &held);
                pilot.release();
            }
        }
        if given_up > 0 {
            self.settle();
        }
    }

    /// Returns the number of indexes that remain free.
    fn plan_ranges(&mut self) -> FreeCounts {
        let now = self.context.now;
        let running = self.pilots.iter().filter_map(PilotDraft::running);
        let since = running.map(|running| {
            let key = (running.index, running.run);
            (
                key,
                self.pacing.running_since.get(&key).copied().unwrap_or(now),
            )
        });
        self.pacing.running_since = since.collect();

        let full = full_quota(self.job.namespace(), self.context.cache);
        self.obstacle = full.map(|quota| {
            let message = format!(
                "no further index starts, because the stored bytes of quota {} are used up; \
                 delete finished Jobs or RunHistories, or raise the quota",
                quota.name()
            );
            ("StoredBytesFull", message)
        });
        let free = if full.is_some() || self.is_too_large() {
            IndexSet::default()
        } else {
            let free = self.recorder.results.free(&self.held());
            free.without(&self.parents.awaited())
        };
        let is_trailing = self.is_trailing();
        let do_others_wait = self.census.do_others_wait(self.job.uid());

        let mean_us = self
            .recorder
            .results
            .mean_duration_us
            .and_then(|mean_us| mean_us.try_into().ok());
        let planner = RangePlanner {
            context: self.context,
            template: self.template,
            running_since: &self.pacing.running_since,
            mean: mean_us.map(SignedDuration::from_micros),
            parallelism: self.parallelism(),
            max_failures: self.spec.max_failed_indexes,
            do_others_wait,
            keeps_idle_pilots: is_trailing && !do_others_wait,
        };
        let mut left = planner.plan(&mut self.pilots, &mut self.recorder.results, &free);
        if let Some(at) = planner.next_check(&self.pilots) {
            self.plan.requeue(at);
        }
        let mean = planner.mean;
        self.pacing.prefetch_mean = planner.prefetch_mean();
        if is_trailing {
            left.plain = self.worth_new_pilots(left.plain, mean);
        }

        self.progress.single_indexes = self.recorder.results.singles.to_string();
        // The pilots are written in this order, so a cache that shows the last shows all.
        let mut pilots = self.pilots.iter();
        if let Some(last) = pilots.rfind(|pilot| pilot.last_serial > pilot.cached.spec.last_serial)
        {
            self.progress.newest_range = Some(PilotRangeRef {
                pilot: last.task.name().to_owned(),
                serial: last.last_serial,
            });
        }
        left
    }

    fn parallelism(&self) -> usize {
        usize::try_from(self.spec.parallelism.unwrap_or(1)).unwrap_or(0)
    }

    fn record_status(&mut self, outcome: Option<&JobOutcome>, is_stopping: bool) {
        let cancelled = &self.recorder.results.cancelled;
        let mut active = 0;
        let mut terminating = 0;
        for pilot in self.pilots.iter().filter(|pilot| !pilot.is_idle()) {
            let mut ranges = pilot.ranges.iter();
            // A rerun is refused until these have stopped, since they would count as new failures.
            if is_stopping || ranges.any(|range| !range.indexes.intersection(cancelled).is_empty())
            {
                terminating += 1;
            } else if pilot.running().is_some() {
                active += 1;
            }
        }
        let status = &mut self.draft.status;
        status.active = nonzero(as_count(active));
        status.ready = Some(as_count(active));
        status.terminating = Some(as_count(terminating));

        if let Some(failure) = self.context.failure
            && failure.verb == TransactionVerb::Create
            && !is_stopping
        {
            self.obstacle = Some(("FailedCreate", failure.message.clone()));
        }
        self.draft.record_rejection(self.obstacle.take());
        match outcome {
            Some(outcome) => self.draft.finish(outcome, true, &mut self.plan),
            None => self.draft.record_suspension(&mut self.plan),
        }
    }
}
