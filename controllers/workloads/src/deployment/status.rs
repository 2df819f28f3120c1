//! The status of a Deployment: the sums over its ReplicaSets, and its conditions.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{
    DeploymentCondition, DeploymentStatus, ReplicaSet, ReplicaSetStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_health::{Health, PODS_HEALTHY};

use super::DeploymentSync;
use crate::history::TemplateName;
use crate::object::ApiObject;
use crate::plan::WritePlan;
use crate::replicas::{self, REPLICA_FAILURE, nonzero};

const PROGRESSING: &str = "Progressing";

const COMPLETE: &str = "NewReplicaSetAvailable";

const TIMED_OUT: &str = "ProgressDeadlineExceeded";

const PAUSED: &str = "DeploymentPaused";

/// Builds the next status.
pub(super) struct StatusWriter<'a> {
    sync: &'a DeploymentSync<'a>,
    old: DeploymentStatus,
    new: DeploymentStatus,
    /// What the messages of `Progressing` are about: the current ReplicaSet, if there is one.
    subject: String,
}

impl<'a> StatusWriter<'a> {
    pub(super) fn new(sync: &'a DeploymentSync<'a>) -> Self {
        let old = sync.deployment.status.clone().unwrap_or_default();
        let current = sync.current.map(|index| sync.sets[index]);
        let subject = current.map_or(format!("Deployment {:?}", sync.deployment.name()), |set| {
            format!("ReplicaSet {:?}", set.name())
        });
        let new = DeploymentStatus {
            observed_generation: sync.deployment.metadata.generation,
            collision_count: old.collision_count,
            conditions: old.conditions.clone(),
            ..counts(&sync.sets, current)
        };
        let mut writer = Self {
            sync,
            old,
            new,
            subject,
        };
        writer.set_available();
        writer.set_paused();
        writer.copy_pod_health();
        if writer.reason().is_none()
            && let Some(set) = current
        {
            writer.set_progressing(
                "True",
                "FoundNewReplicaSet",
                format!("Found new replica set {:?}", set.name()),
            );
        }
        writer.copy_failure(current);
        writer
    }

    /// Whether all replicas are current and available, and there are no others.
    pub(super) fn is_complete(&self) -> bool {
        let new = &self.new;
        [new.replicas, new.updated_replicas, new.available_replicas]
            == [nonzero(self.sync.limits.replicas); 3]
    }

    pub(super) fn on_created(&mut self, set: &TemplateName) {
        self.subject = format!("ReplicaSet {:?}", set.name);
        self.new.collision_count = nonzero(set.collision_count);
        // The deadline starts again, even if the last revision made no progress either.
        self.renew_progressing(
            "NewReplicaSetCreated",
            format!("Created new replica set {:?}", set.name),
        );
    }

    /// Updates `Progressing` during a rollout, and sets the timer for its deadline.
    pub(super) fn track_progress(&mut self, plan: &mut WritePlan) {
        if self.deadline().is_none() {
            return self.remove(PROGRESSING);
        }
        // A rollout that has finished does not begin again when Pods fail or replicas are added.
        if self.reason() == Some(COMPLETE) && self.new.replicas == self.new.updated_replicas {
            return;
        }
        let subject = self.subject.clone();
        if self.is_complete() {
            self.set_progressing(
                "True",
                COMPLETE,
                format!("{subject} has successfully progressed."),
            );
        } else if self.has_progressed() {
            self.renew_progressing("ReplicaSetUpdated", format!("{subject} is progressing."));
        }
        match self.expires_at() {
            Some(at) if at > self.sync.context.now => plan.requeue(at),
            Some(_) => self.set_progressing(
                "False",
                TIMED_OUT,
                format!("{subject} has timed out progressing."),
            ),
            None => {}
        }
    }

    pub(super) fn set_progressing(&mut self, status: &str, reason: &str, message: String) {
        if self.deadline().is_some() {
            self.set(PROGRESSING, status, reason, message);
        }
    }

    pub(super) fn write(mut self, plan: &mut WritePlan) {
        self.new.conditions.take_if(|all| all.is_empty());
        replicas::write_status(plan, self.sync.deployment, &self.old, &self.new);
    }

    fn renew_progressing(&mut self, reason: &str, message: String) {
        let mut all = self.new.conditions.iter_mut().flatten();
        if let Some(condition) = all.find(|one| one.type_ == PROGRESSING) {
            condition.reason = None;
        }
        self.set_progressing("True", reason, message);
    }

    fn deadline(&self) -> Option<SignedDuration> {
        let seconds = self
            .sync
            .spec
            .progress_deadline_seconds
            .filter(|it| *it != i32::MAX)?;
        Some(SignedDuration::from_secs(seconds.into()))
    }

    fn expires_at(&self) -> Option<Timestamp> {
        let is_running = |_: &_| !matches!(self.reason(), Some(COMPLETE | TIMED_OUT));
        let since = self
            .get(PROGRESSING)
            .filter(is_running)?
            .last_update_time
            .as_ref()?;
        // The stored time is rounded down to a second.
        let duration = self.deadline()? + SignedDuration::from_secs(1);
        self.sync.context.recovery.deadline(since.0, duration)
    }

    fn has_progressed(&self) -> bool {
        let measures = |status: &DeploymentStatus| {
            let all = [
                status.replicas,
                status.updated_replicas,
                status.ready_replicas,
                status.available_replicas,
            ];
            let [replicas, updated, ready, available] =
                all.map(|count| i64::from(count.unwrap_or(0)));
            [updated, updated - replicas, ready, available]
        };
        measures(&self.new)
            .into_iter()
            .zip(measures(&self.old))
            .any(|(new, old)| new > old)
    }

    fn set_available(&mut self) {
        let available = i64::from(self.new.available_replicas.unwrap_or(0));
        let (status, reason, verb) = if available >= self.sync.limits.available_min() {
            ("True", "MinimumReplicasAvailable", "has")
        } else {
            ("False", "MinimumReplicasUnavailable", "does not have")
        };
        self.set(
            "Available",
            status,
            reason,
            format!("Deployment {verb} minimum availability."),
        );
    }

    /// A pause stops the deadline's clock, and resuming starts it again.
    fn set_paused(&mut self) {
        let is_paused = self.sync.spec.paused == Some(true);
        if is_paused && self.reason() != Some(TIMED_OUT) {
            self.set_progressing("Unknown", PAUSED, "Deployment is paused".to_owned());
        } else if !is_paused && self.reason() == Some(PAUSED) {
            self.set_progressing(
                "Unknown",
                "DeploymentResumed",
                "Deployment is resumed".to_owned(),
            );
        }
    }

    fn copy_failure(&mut self, current: Option<&ReplicaSet>) {
        let sets = current.into_iter().chain(self.sync.sets.iter().copied());
        let mut conditions = sets
            .flat_map(|set| &set.status)
            .flat_map(|it| &it.conditions)
            .flatten();
        match conditions.find(|one| one.type_ == REPLICA_FAILURE).cloned() {
            Some(one) => {
                let reason = one.reason.unwrap_or_default();
                let message = one.message.unwrap_or_default();
                self.set(REPLICA_FAILURE, &one.status, &reason, message);
            }
            None => self.remove(REPLICA_FAILURE),
        }
    }

    fn copy_pod_health(&mut self) {
        let statuses = self.sync.sets.iter().flat_map(|set| &set.status);
        let all = statuses.flat_map(|it| &it.conditions).flatten();
        let reported = all.filter(|one| one.type_ == PODS_HEALTHY);
        let reported = reported.filter_map(|one| one.reason.clone().zip(one.message.clone()));
        match reported.max_by_key(|(reason, _)| Health::problem(reason).level) {
            Some((reason, message)) => self.set(PODS_HEALTHY, "False", &reason, message),
            None => self.remove(PODS_HEALTHY),
        }
    }

    fn reason(&self) -> Option<&str> {
        self.get(PROGRESSING)?.reason.as_deref()
    }

    fn get(&self, type_: &str) -> Option<&DeploymentCondition> {
        self.new
            .conditions
            .iter()
            .flatten()
            .find(|one| one.type_ == type_)
    }

    fn remove(&mut self, type_: &str) {
        self.new
            .conditions
            .get_or_insert_default()
            .retain(|one| one.type_ != type_);
    }

    /// Sets a condition, unless it has this status and reason already.
    fn set(&mut self, type_: &str, status: &str, reason: &str, message: String) {
        let same = self.get(type_).filter(|old| old.status == status);
        if same.is_some_and(|old| old.reason.as_deref() == Some(reason)) {
            return;
        }
        let now = Some(Time(self.sync.context.now));
        let condition = DeploymentCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: same.map_or(now.clone(), |old| old.last_transition_time.clone()),
            last_update_time: now,
        };
        self.remove(type_);
        self.new.conditions.get_or_insert_default().push(condition);
    }
}

fn counts(sets: &[&ReplicaSet], current: Option<&ReplicaSet>) -> DeploymentStatus {
    let sum = |field: fn(&ReplicaSetStatus) -> Option<i32>| -> i64 {
        let statuses = sets.iter().flat_map(|set| &set.status);
        statuses.filter_map(field).map(i64::from).sum()
    };
    let sizes = sets.iter().filter_map(|set| set.spec.as_ref()?.replicas);
    let available = sum(|it| it.available_replicas);
    DeploymentStatus {
        replicas: nonzero(sum(|it| Some(it.replicas))),
        updated_replicas: current.and_then(|set| nonzero(set.status.as_ref()?.replicas)),
        ready_replicas: nonzero(sum(|it| it.ready_replicas)),
        available_replicas: nonzero(available),
        unavailable_replicas: nonzero((sizes.map(i64::from).sum::<i64>() - available).max(0)),
        terminating_replicas: nonzero(sum(|it| it.terminating_replicas)).or(Some(0)),
        ..DeploymentStatus::default()
    }
}
