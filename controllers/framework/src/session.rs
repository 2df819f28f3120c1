//! `DriverSession`: the state of an active instance. It calls the scheduler, and returns the requests to send.

mod choices;
mod demand;
mod outcomes;
mod rounds;
mod watched;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kube::core::ObjectMeta;
use kube::{Resource, ResourceExt};
use stoa_client::ListWatchUpdate;
use stoa_manifests::accept::WaitReasons;
use stoa_manifests::kinds::{
    Framework, Offer, OfferPhase, Reservation, Task, TaskGroup, VolumeObject,
};

use self::choices::SentChoice;
use self::demand::DemandState;
use crate::cache::FrameworkCache;
use crate::effort::SearchEffort;
use crate::{AcceptRefusal, FrameworkScheduler, TaskState};

/// How long unused offers are kept, so that those of several agents can start a gang. They are then
/// declined together, and so return together. The allocator would rescind them after 5 s.
const HOLD: SignedDuration = SignedDuration::from_secs(2);

/// How long a task that the server has refused does not fit that agent.
const REFUSAL_MEMORY: SignedDuration = SignedDuration::from_secs(10);

/// The longest wait for the watch to show a write.
const WATCH_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);

/// The driver without its I/O. `stoa-simulator` runs it in virtual time.
#[derive(Debug)]
pub struct DriverSession {
    cache: FrameworkCache,
    namespace: String,
    framework: Framework,
    /// The offers in the cache that have ended.
    ended_offers: BTreeSet<String>,
    held_since: Option<Timestamp>,
    /// Launched tasks that the cache does not show as such, each with its attempt. No round starts before it does.
    unobserved: BTreeMap<String, u32>,
    /// Likewise, the created objects, by resource and name.
    unobserved_changes: BTreeSet<(String, String)>,
    written_at: Timestamp,
    /// By agent and task.
    refused: BTreeMap<String, BTreeMap<String, (AcceptRefusal, Timestamp)>>,
    /// When a write of each object was last refused.
    refused_writes: BTreeMap<String, Timestamp>,
    /// By task. Those that may still wait for their binding.
    sent_choices: BTreeMap<String, SentChoice>,
    demand: DemandState,
    /// What the next round starts with.
    effort: SearchEffort,
    /// The reasons in the Framework, if they are known, and when they were sent.
    waits: Option<WaitReasons>,
    waits_sent_at: Timestamp,
    /// When each recent warning was passed on.
    warned_at: BTreeMap<String, Timestamp>,
    /// Whether a task has given back its resources since the scheduler was last called.
    has_task_end: bool,
    /// How long the scheduler took for the last round.
    pub(crate) round_time: std::time::Duration,
    /// Whether the scheduler has finished.
    pub is_finished: bool,
}

impl DriverSession {
    /// Starts with an empty cache.
    #[must_use]
    pub fn new(framework: &Framework) -> Self {
        Self {
            namespace: framework.namespace().unwrap_or_default(),
            framework: framework.clone(),
            demand: DemandState::new(framework),
            waits: (!framework
                .annotations()
                .contains_key(WaitReasons::ANNOTATION))
            .then(WaitReasons::default),
            cache: FrameworkCache::default(),
            ended_offers: BTreeSet::new(),
            held_since: None,
            unobserved: BTreeMap::new(),
            unobserved_changes: BTreeSet::new(),
            written_at: Timestamp::default(),
            refused: BTreeMap::new(),
            refused_writes: BTreeMap::new(),
            sent_choices: BTreeMap::new(),
            effort: SearchEffort::default(),
            waits_sent_at: Timestamp::default(),
            warned_at: BTreeMap::new(),
            has_task_end: false,
            round_time: std::time::Duration::ZERO,
            is_finished: false,
        }
    }

    /// Applies a change of the framework's Offers.
    pub fn on_offer(&mut self, update: &ListWatchUpdate<Offer>) {
        let open = |offer: &Offer| {
            let is_open = offer.status.iter().all(|it| it.phase == OfferPhase::Open);
            is_open.then(|| offer.clone())
        };
        for (changed, _) in self.cache.offers.apply_by(update, name, open) {
            self.ended_offers.remove(&changed);
        }
    }

    /// Applies a change of TaskGroups.
    pub fn on_group(&mut self, update: &ListWatchUpdate<TaskGroup>) {
        let own =
            |it: &TaskGroup| (it.spec.framework == self.framework.name_any()).then(|| it.clone());
        for (changed, _) in self.cache.groups.apply_by(update, name, own) {
            self.unobserved_changes
                .remove(&(TaskGroup::plural(&()).into(), changed));
        }
    }

    /// Applies a change of Reservations.
    pub fn on_reservation(&mut self, update: &ListWatchUpdate<Reservation>) {
        let cached = &mut self.cache.reservations;
        for (changed, _) in cached.apply_by(update, name, |it| Some(it.clone())) {
            self.unobserved_changes
                .remove(&(Reservation::plural(&()).into(), changed));
        }
    }

    /// Applies a change of Volumes.
    pub fn on_volume(&mut self, update: &ListWatchUpdate<VolumeObject>) {
        let cached = &mut self.cache.volumes;
        for (changed, _) in cached.apply_by(update, name, |it| Some(it.clone())) {
            self.unobserved_changes
                .remove(&(VolumeObject::plural(&()).into(), changed));
        }
    }

    /// Applies a change of the framework's Tasks.
    pub fn on_task(
        &mut self,
        update: &ListWatchUpdate<Task>,
        scheduler: &mut dyn FrameworkScheduler,
    ) {
        let tasks = &mut self.cache.tasks;
        for (changed, mut old) in tasks.apply_by(update, name, |it| Some(Arc::new(it.clone()))) {
            let new = tasks.records().get(&changed);
            let is_active = |task: &Arc<Task>| progress(task).state.is_active();
            self.has_task_end |= old.as_ref().is_some_and(is_active) && !new.is_some_and(is_active);

            let waiting = new
                .map(|it| progress(it))
                .filter(|it| it.state == TaskState::Pending);
            if waiting.is_none_or(|it| self.unobserved.get(&changed) != Some(&it.attempt)) {
                self.unobserved.remove(&changed);
            }
            if let Some(old) =
                old.take_if(|old| new.is_none_or(|new| new.metadata.uid != old.metadata.uid))
            {
                scheduler.on_deleted(&old);
            }
            if let Some(new) =
                new.filter(|new| old.is_none_or(|old| progress(&old) != progress(new)))
            {
                scheduler.on_update(new);
            }
            self.unobserved_changes
                .remove(&(Task::plural(&()).into(), changed));
        }
    }

    /// Whether a task has given back resources that the scheduler has not seen. A round that had to wait for
    /// the watch is then made as soon as that shows anything.
    pub(crate) const fn has_task_end(&self) -> bool {
        self.has_task_end
    }

    /// Whether the next round can use the allocator's scores.
    #[must_use]
    pub fn wants_scores(&self, now: Timestamp) -> bool {
        let mut tasks = self.cache.tasks.records().values();
        self.is_current(now)
            && (self.has_offers() || tasks.any(|task| progress(task).state == TaskState::Pending))
    }

    /// Whether it has offers to which it has not responded.
    #[must_use]
    pub fn has_offers(&self) -> bool {
        self.cache
            .offers
            .records()
            .keys()
            .any(|it| !self.ended_offers.contains(it))
    }

    /// Whether every watched kind has been listed.
    pub(crate) fn is_synced(&self) -> bool {
        self.cache.is_synced()
    }

    /// Whether the cache shows the earlier rounds' writes.
    fn is_current(&self, now: Timestamp) -> bool {
        let has_observed = self.unobserved.is_empty() && self.unobserved_changes.is_empty();
        self.cache.is_synced()
            && (has_observed || has_passed(WATCH_TIMEOUT, self.written_at, now))
            && !self.awaits_choices(now)
    }
}

/// The part of a task's status whose change is an update.
#[derive(Default, PartialEq)]
struct TaskProgress {
    state: TaskState,
    attempt: u32,
    ready: Option<bool>,
}

fn progress(task: &Task) -> TaskProgress {
    let status = task.status.as_ref();
    status.map_or_else(TaskProgress::default, |it| TaskProgress {
        state: it.state,
        attempt: it.attempt,
        ready: it.ready,
    })
}

fn name(metadata: &ObjectMeta) -> String {
    metadata.name.clone().unwrap_or_default()
}

/// A clock that was set back ends the wait too.
fn has_passed(wait: SignedDuration, since: Timestamp, now: Timestamp) -> bool {
    now.duration_since(since).abs() >= wait
}

#[cfg(test)]
mod tests;
