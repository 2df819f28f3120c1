//! `JobStatusDraft`: the times and the conditions of a Job, whether it has Pods or pilots.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::bundle::TransactionVerb;

use super::completion::JobOutcome;
use super::true_condition;
use crate::controller::SyncContext;
use crate::plan::WritePlan;
use crate::replicas::REPLICA_FAILURE;

/// The status that a Job is to have after a plan.
#[derive(Debug)]
pub(crate) struct JobStatusDraft<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    now: Timestamp,
    pub status: JobStatus,
}

pub(crate) fn nonzero(count: i32) -> Option<i32> {
    Some(count).filter(|count| *count != 0)
}

pub(crate) fn as_count(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// Records the Event for a write that the server has rejected.
pub(crate) fn warn_of_rejection(
    plan: &mut WritePlan,
    job: &Job,
    verb: TransactionVerb,
    message: &str,
) {
    let (reason, verb) = match verb {
        TransactionVerb::Create => ("FailedCreate", "creating"),
        TransactionVerb::Delete => ("FailedDelete", "deleting"),
        TransactionVerb::Update
        | TransactionVerb::Patch
        | TransactionVerb::Apply
        | TransactionVerb::ThreeWayMerge
        | TransactionVerb::ServerSideApply => ("FailedUpdate", "updating"),
    };
    plan.warn(job, reason, format!("Error {verb}: {message}"));
}

impl<'a> JobStatusDraft<'a> {
    pub(crate) fn new(job: &'a Job, spec: &'a JobSpec, now: Timestamp) -> Self {
        Self {
            job,
            spec,
            now,
            status: job.status.clone().unwrap_or_default(),
        }
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// Sets the start time, and returns when `activeDeadlineSeconds` ends.
    pub(crate) fn start(&mut self, context: &SyncContext<'_>) -> Option<Timestamp> {
        if self.is_suspended() {
            return None;
        }
        if true_condition(self.job, "Suspended").is_some() {
            self.status.start_time = None;
        }
        let since = self.status.start_time.get_or_insert(Time(self.now));
        let duration = SignedDuration::from_secs(self.spec.active_deadline_seconds?);
        context.recovery.deadline(since.0, duration)
    }

    /// Sets or removes the condition that says why Pods or pilots are missing, from its reason and
    /// message. A plan that creates them removes it, unless that plan is rejected too.
    pub(crate) fn record_rejection(&mut self, rejection: Option<(&str, String)>) {
        let message = rejection.as_ref().map(|(_, message)| message.as_str());
        let recorded = true_condition(self.job, REPLICA_FAILURE);
        if recorded.and_then(|condition| condition.message.as_deref()) == message {
            return;
        }
        if let Some((reason, message)) = rejection {
            self.set_condition((REPLICA_FAILURE, "True"), reason, &message);
        } else if let Some(conditions) = &mut self.status.conditions {
            conditions.retain(|condition| condition.type_ != REPLICA_FAILURE);
        }
    }

    pub(crate) fn record_suspension(&mut self, plan: &mut WritePlan) {
        let was_suspended = true_condition(self.job, "Suspended").is_some();
        if was_suspended == self.is_suspended() {
            return;
        }
        if was_suspended {
            self.set_condition(("Suspended", "False"), "JobResumed", "Job resumed");
            plan.event(self.job, "Resumed", "Job resumed".into());
        } else {
            self.set_condition(("Suspended", "True"), "JobSuspended", "Job suspended");
            plan.event(self.job, "Suspended", "Job suspended".into());
            self.status.start_time = None;
        }
    }

    /// Sets the interim condition, and the final one once everything has stopped and is counted.
    pub(crate) fn finish(&mut self, outcome: &JobOutcome, is_counted: bool, plan: &mut WritePlan) {
        let (interim, last) = outcome.condition_types();
        if true_condition(self.job, interim).is_none() {
            self.set_condition((interim, "True"), outcome.reason, &outcome.message);
        }
        if !is_counted || self.status.active.is_some() || self.status.terminating != Some(0) {
            return;
        }
        self.set_condition((last, "True"), outcome.reason, &outcome.message);
        let now = Time(self.now);
        let started = self.status.start_time.get_or_insert(now.clone());
        if outcome.is_success {
            self.status.completion_time = Some(now.max(started.clone()));
            plan.event(self.job, "Completed", "Job completed".into());
        } else {
            plan.warn(self.job, outcome.reason, outcome.message.clone());
        }
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.job.status.as_ref() != Some(&self.status)
    }

    /// Writes the status, if it has changed.
    pub(crate) fn write(self, plan: &mut WritePlan) {
        if self.is_changed() {
            let mut job = self.job.clone();
            job.status = Some(self.status);
            plan.update_status(&job);
        }
    }

    /// Sets a condition. Its times change only with its reason.
    pub(crate) fn ensure_condition(
        &mut self,
        type_: &str,
        is_true: bool,
        reason: &str,
        message: &str,
    ) {
        let mut conditions = self.status.conditions.iter_mut().flatten();
        let same = conditions
            .find(|other| other.type_ == type_ && other.reason.as_deref() == Some(reason));
        if let Some(condition) = same {
            condition.message = Some(message.to_owned());
        } else {
            let status = if is_true { "True" } else { "False" };
            self.set_condition((type_, status), reason, message);
        }
    }

    fn set_condition(&mut self, (type_, status): (&str, &str), reason: &str, message: &str) {
        let condition = JobCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_probe_time: Some(Time(self.now)),
            last_transition_time: Some(Time(self.now)),
        };
        let conditions = self.status.conditions.get_or_insert_default();
        match conditions.iter_mut().find(|other| other.type_ == type_) {
            Some(other) => *other = condition,
            None => conditions.push(condition),
        }
    }
}
