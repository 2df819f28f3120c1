//! The CronJob controller: creates a Job at each scheduled time, and deletes old Jobs.
//!
//! One transaction creates a Job and sets `status.lastScheduleTime`, so no time runs twice.

#[cfg(test)]
mod tests;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_cron::{ClockChange, Schedule, ScheduleError};
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::dependency::{self, DependencyState, WorkRef};
use stoa_manifests::workload::{SCHEDULED_KEY, scheduled_job};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::job::{after_seconds, final_condition, is_finished};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// More missed runs than this get Kubernetes' reason `TooManyMissedTimes`.
const MISSED_MAX: usize = 100;

/// How late the first run after a step back of the clock may start, if no earlier run is known.
const RESUME_WINDOW_S: i64 = 60;

#[derive(Debug)]
pub(crate) struct CronJobController;

impl WorkloadController for CronJobController {
    fn name(&self) -> &'static str {
        "cronjob-controller"
    }

    fn observe(&mut self, change: &ObjectChange, _: &WorkloadCache, queue: &mut Vec<ObjectKey>) {
        if let ObjectChange::CronJob(cron_job) = change {
            queue.push(cron_job.latest().key());
        } else if let ObjectChange::Job(job) = change
            && job.differs(|job| (is_finished(job), job.controller()))
        {
            queue.extend(job.both().filter_map(ApiObject::controller_key::<CronJob>));
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let Some(cron_job) = context.cache.cron_jobs.object(key) else {
            return WritePlan::default();
        };
        let jobs = &context.cache.jobs;
        let sync = CronJobSync {
            cron_job,
            jobs: jobs.controlled_by(&key.namespace, cron_job.uid()).collect(),
            context,
            plan: WritePlan::default(),
            status: cron_job.status.clone().unwrap_or_default(),
        };
        sync.run()
    }
}

struct CronJobSync<'a> {
    cron_job: &'a CronJob,
    jobs: Vec<&'a Job>,
    context: &'a SyncContext<'a>,
    plan: WritePlan,
    status: CronJobStatus,
}

impl<'a> CronJobSync<'a> {
    fn run(mut self) -> WritePlan {
        let cron_job = self.cron_job;
        self.record_jobs();
        if let Some(failure) = self.context.failure {
            let (reason, action) = match failure.verb {
                TransactionVerb::Create => ("FailedCreate", "creating job"),
                TransactionVerb::Delete => ("FailedDelete", "deleting job"),
                TransactionVerb::Update
                | TransactionVerb::Patch
                | TransactionVerb::Apply
                | TransactionVerb::ThreeWayMerge
                | TransactionVerb::ServerSideApply => ("FailedUpdate", "updating status"),
            };
            self.warn(reason, format!("Error {action}: {}", failure.message));
        }
        if !cron_job.is_terminating() {
            self.delete_history("Complete", cron_job.spec.successful_jobs_history_limit);
            self.delete_history("Failed", cron_job.spec.failed_jobs_history_limit);
            match parse(cron_job) {
                _ if cron_job.spec.suspend == Some(true) => {}
                Ok((schedule, zone)) => self.schedule(&schedule, &zone),
                Err(error @ ScheduleError::TimeZone(_)) => {
                    self.warn("UnknownTimeZone", error.to_string());
                }
                Err(error) => self.warn("UnparseableSchedule", error.to_string()),
            }
        }
        if self.status != cron_job.status.clone().unwrap_or_default() {
            let mut updated = cron_job.clone();
            updated.status = Some(self.status);
            self.plan.update_status(&updated);
        }
        self.plan
    }

    fn warn(&mut self, reason: &'static str, message: String) {
        self.plan.warn(self.cron_job, reason, message);
    }

    /// Returns the scheduled Jobs that have not finished.
    fn active(&self) -> Vec<&'a Job> {
        let is_active = |job: &&Job| !is_finished(job) && job.annotation(SCHEDULED_KEY).is_some();
        self.jobs.iter().copied().filter(is_active).collect()
    }

    fn record_jobs(&mut self) {
        for known in self.status.active.take().unwrap_or_default() {
            let job = self.jobs.iter().find(|job| job.metadata.uid == known.uid);
            let name = known.name.unwrap_or_default();
            let (reason, message) = match job.map(|job| final_condition(job)) {
                Some(None) => continue,
                Some(Some(end)) => (
                    "SawCompletedJob",
                    format!("Saw completed job: {name}, condition: {}", end.type_),
                ),
                None => ("MissingJob", format!("Active job went missing: {name}")),
            };
            self.plan.event(self.cron_job, reason, message);
        }
        let active: Vec<_> = self.active().into_iter().map(Job::reference).collect();
        self.status.active = Some(active).filter(|active| !active.is_empty());
        let statuses = self.jobs.iter().filter_map(|job| job.status.as_ref());
        let completed = statuses.filter_map(|status| status.completion_time.clone());
        let before = self.status.last_successful_time.take();
        let by_age = |time: &Time| self.age_order(time.0);
        self.status.last_successful_time = completed.chain(before).max_by_key(by_age);
    }

    /// Orders times from the oldest to the newest. Those of a clock that was ahead come first.
    fn age_order(&self, time: Timestamp) -> (bool, Timestamp) {
        (!self.context.is_from_the_future(time), time)
    }

    /// Deletes the oldest Jobs that have ended with this condition.
    fn delete_history(&mut self, type_: &str, limit: Option<i32>) {
        if self.context.failure.is_some() {
            return;
        }
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
            return;
        };

        let mut ended = self.jobs.clone();
        ended.retain(|job| {
            !job.is_terminating() && final_condition(job).is_some_and(|end| end.type_ == type_)
        });
        ended.sort_by_key(|job| {
            let started = job.status.as_ref()?.start_time.as_ref()?;
            Some(self.age_order(started.0))
        });
        ended.truncate(ended.len().saturating_sub(limit).min(BATCH_MAX));
        ended.into_iter().for_each(|job| self.delete(job));
    }

    fn delete(&mut self, job: &Job) {
        self.plan.delete(job);
        let message = format!("Deleted job {}", job.name());
        self.plan.event(self.cron_job, "SuccessfulDelete", message);
    }

    /// Starts the latest run that is due. Earlier ones are not made up for.
    fn schedule(&mut self, schedule: &Schedule, zone: &TimeZone) {
        let spec = &self.cron_job.spec;
        let now = self.context.now;
        let last = self.status.last_schedule_time.as_ref();
        let mut last = last.map_or(self.cron_job.created(), |time| time.0);
        // The clock was ahead at the last run. Go on from the run before that, if its Job is still
        // there. The next run replaces the wrong time.
        if self.context.is_from_the_future(last) {
            let statuses = self.jobs.iter().filter_map(|job| job.status.as_ref());
            let started = statuses.filter_map(|status| Some(status.start_time.as_ref()?.0));
            let earlier = started
                .filter(|time| !self.context.is_from_the_future(*time))
                .max();
            let window_s = schedule.period_s().unwrap_or(0).max(RESUME_WINDOW_S);
            last = earlier.unwrap_or(after_seconds(now, -window_s));
        }
        let due = schedule.last_between(last, now, zone);
        match schedule.next_after(due.unwrap_or(last), zone) {
            Some(next) => self.plan.requeue(next),
            None if schedule.period_s().is_some() => {}
            None => self.warn("InvalidSchedule", "No date matches the schedule".into()),
        }
        let Some(due) = due else { return };
        let late_s = now.as_second() - due.as_second();
        if late_s > spec.starting_deadline_seconds.unwrap_or(i64::MAX) {
            let message = format!("Missed scheduled time to start a job: {due}");
            self.warn("MissSchedule", message);
        } else if spec.concurrency_policy.as_deref() == Some("Forbid")
            && self.status.active.is_some()
        {
            let message = "Not starting job because prior execution is running and concurrency \
                           policy is Forbid";
            self.plan
                .event(self.cron_job, "JobAlreadyActive", message.into());
        } else if spec.concurrency_policy.as_deref() == Some("Replace")
            && self.status.active.is_some()
            && self.context.recovery.is_held()
        {
            let message = "Not replacing the running job while the cluster recovers from an outage";
            self.plan
                .event(self.cron_job, "RecoveryHold", message.into());
        } else if self
            .context
            .failure
            .is_none_or(|it| it.verb == TransactionVerb::Delete)
        {
            self.report_irregular_runs(schedule, zone, (last, due));
            self.start(&new_job(self.cron_job, schedule, zone, due));
            self.status.last_schedule_time = Some(Time(due));
        }
    }

    fn start(&mut self, job: &Job) {
        let name = job.name();
        if self.context.cache.jobs.object(&job.key()).is_some() {
            let message = format!("Not starting job {name}, because a job has that name");
            return self.warn("JobAlreadyExists", message);
        }
        if self.cron_job.spec.concurrency_policy.as_deref() == Some("Replace") {
            self.active().into_iter().for_each(|job| self.delete(job));
            self.status.active = None;
        } else if self.context.failure.is_none() && !self.context.recovery.is_held() {
            self.delete_jobs_without_parent();
        }
        // The Job enters `status.active` in the next plan, when its uid is known.
        self.plan.create(job);
        let message = format!("Created job {name}");
        self.plan.event(self.cron_job, "SuccessfulCreate", message);
    }

    /// Deletes the earlier Jobs that still wait for a parent that does not exist. They would pile up,
    /// and all start at once if it came. The new Job goes on reporting the problem.
    fn delete_jobs_without_parent(&mut self) {
        let active = self
            .active()
            .into_iter()
            .filter(|job| !job.is_terminating());
        let stuck = active.filter_map(|job| Some((job, missing_parent(job)?)));
        for (job, parent) in stuck.take(BATCH_MAX) {
            let message = format!(
                "Job {} never started: its parent {parent} does not exist (a CronJob cannot be a parent)",
                job.name()
            );
            self.warn("ParentMissing", message);
            self.delete(job);
        }
    }

    /// Records the runs between `last` and `due`, and what a change of the clocks does to `due`.
    fn report_irregular_runs(
        &mut self,
        schedule: &Schedule,
        zone: &TimeZone,
        (last, due): (Timestamp, Timestamp),
    ) {
        let runs = std::iter::successors(Some(last), |run| schedule.next_after(*run, zone));
        let missed = runs.skip(1).take_while(|run| *run < due);
        let missed: Vec<_> = missed.take(MISSED_MAX + 1).collect();
        if let Some(first) = missed.first() {
            let reason = if missed.len() > MISSED_MAX {
                "TooManyMissedTimes"
            } else {
                "MissSchedule"
            };
            let message = format!("Missed the runs from {first} on; starting only that of {due}");
            self.warn(reason, message);
        }
        let message = match schedule.clock_change(due, zone) {
            Some(ClockChange::Skipped(local)) => {
                format!("The clocks skipped {local}; one run starts at {due} instead")
            }
            Some(ClockChange::Repeated(local)) => {
                format!("The clocks repeat {local}; it runs only once, at {due}")
            }
            None => return,
        };
        self.plan.event(self.cron_job, "ClockChange", message);
    }
}

fn missing_parent(job: &Job) -> Option<WorkRef> {
    let conditions = dependency::job_conditions(job.status.as_ref());
    let mut all = dependency::of_job(job.metadata.annotations.as_ref()).into_iter();
    let missing = all.find(|it| it.recorded(&conditions) == Some(DependencyState::ParentMissing));
    missing.map(|it| it.parent)
}

fn parse(cron_job: &CronJob) -> Result<(Schedule, TimeZone), ScheduleError> {
    let zone = cron_job.spec.time_zone.as_deref();
    let zone = zone.map_or(Ok(TimeZone::UTC), stoa_cron::time_zone)?;
    let annotations = cron_job.metadata.annotations.as_ref();
    let schedule = Schedule::parse(&cron_job.spec.schedule)?;
    let schedule = schedule.with_annotations(annotations, cron_job.created())?;
    Ok((schedule, zone))
}

/// Returns the Job of one run. It is named after the minute, as in Kubernetes, or after the second
/// if a minute can have several runs.
fn new_job(cron_job: &CronJob, schedule: &Schedule, zone: &TimeZone, due: Timestamp) -> Job {
    let number = match schedule.period_s() {
        Some(..60) => due.as_second(),
        Some(_) | None => due.as_second() / 60,
    };
    let scheduled = match zone.to_offset(due) {
        offset if offset.is_zero() => due.to_string(),
        offset => due.display_with_offset(offset).to_string(),
    };
    scheduled_job(cron_job, number, scheduled)
}
