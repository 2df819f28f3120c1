//! `DriverSession`: the state of an active instance. It calls the scheduler, and returns the requests to send.

mod outcomes;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::ListWatchUpdate;
use jiff::{SignedDuration, Timestamp};
use kube::core::ObjectMeta;
use kube::{Resource, ResourceExt};
use manifests::accept::{PlacementScores, WaitReasons};
use manifests::kinds::{Framework, Offer, OfferPhase, Reservation, Task, TaskGroup, VolumeObject};
use serde_json::json;

use crate::cache::FrameworkCache;
use crate::request::DriverRequest;
use crate::round::RoundDecisions;
use crate::scores::RoundScores;
use crate::{AcceptRefusal, AgentOffer, FrameworkScheduler, RefusalCause, Round, TaskState};

/// How long unused offers are kept, so that those of several agents can start a gang. They are then
/// declined together, and so return together. The allocator would rescind them after 5 s.
const HOLD: SignedDuration = SignedDuration::from_secs(2);

/// How long a task that the server has refused does not fit that agent.
const REFUSAL_MEMORY: SignedDuration = SignedDuration::from_secs(10);

/// The same for a pool at its `maxRunning`, which any task's end changes.
const CAP_MEMORY: SignedDuration = SignedDuration::from_secs(1);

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
    /// The units that could start in the last round. `None` stands for [`Round::request_offers`].
    wanted: BTreeSet<Option<String>>,
    /// Whether offers may be suppressed, or withheld after a decline.
    needs_revive: bool,
    revived: i64,
    /// The reasons in the Framework, if they are known, and when they were sent.
    waits: Option<WaitReasons>,
    waits_sent_at: Timestamp,
    /// When each recent warning was passed on.
    warned_at: BTreeMap<String, Timestamp>,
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
            needs_revive: true,
            revived: framework.spec.demand.as_ref().map_or(0, |it| it.revived),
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
            wanted: BTreeSet::new(),
            waits_sent_at: Timestamp::default(),
            warned_at: BTreeMap::new(),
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
        self.cache.groups.apply_by(update, name, own);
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

    /// Whether the next round can use the allocator's scores.
    #[must_use]
    pub fn wants_scores(&self, now: Timestamp) -> bool {
        let mut tasks = self.cache.tasks.records().values();
        self.is_current(now)
            && self.has_offers()
            && tasks.any(|it| progress(it).state == TaskState::Pending)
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

    /// Whether the cache shows the earlier rounds' writes.
    fn is_current(&self, now: Timestamp) -> bool {
        let has_observed = self.unobserved.is_empty() && self.unobserved_changes.is_empty();
        self.cache.is_synced() && (has_observed || has_passed(WATCH_TIMEOUT, self.written_at, now))
    }

    pub(crate) fn round(&self, scores: PlacementScores, now: Timestamp) -> Round<'_> {
        Round {
            offers: self.offers(&Arc::new(RoundScores::new(scores)), now),
            pending: self.cache.pending(now),
            cache: &self.cache,
            decisions: RoundDecisions::default(),
            now,
        }
    }

    /// Runs a round, unless the cache is behind. `now` is a time before the scores were requested.
    pub fn step(
        &mut self,
        scheduler: &mut dyn FrameworkScheduler,
        scores: PlacementScores,
        now: Timestamp,
    ) -> Vec<DriverRequest> {
        if !self.is_current(now) {
            return Vec::new();
        }
        self.unobserved.clear();
        self.unobserved_changes.clear();
        self.refused.retain(|_, tasks| {
            tasks.retain(|_, (refusal, at)| {
                let is_cap = refusal.cause == RefusalCause::MaxRunningReached;
                !has_passed(if is_cap { CAP_MEMORY } else { REFUSAL_MEMORY }, *at, now)
            });
            !tasks.is_empty()
        });
        let mut round = self.round(scores, now);
        let ready = round.pending.iter().filter(|unit| unit.blocked.is_none());
        let mut wanted: BTreeSet<_> = ready.map(|unit| Some(unit.name())).collect();
        scheduler.schedule(&mut round);
        let Round {
            offers, decisions, ..
        } = round;
        wanted.extend(decisions.wants_offers.then_some(None));
        self.is_finished = decisions.is_finished;
        let mut requests = self.respond(offers, wanted, now);
        requests.extend(self.writes(decisions, now));
        requests
    }

    fn offers(&self, scores: &Arc<RoundScores>, now: Timestamp) -> Vec<AgentOffer> {
        let mut merged = BTreeMap::<_, AgentOffer>::new();
        let all = self.cache.offers.records().iter();
        for (_, offer) in all.filter(|(name, _)| !self.ended_offers.contains(*name)) {
            let spec = &offer.spec;
            // Reserved resources come first, and revocable ones last.
            let order = (spec.revocable, spec.reservation.is_none());
            merged
                .entry((order, &spec.agent, &spec.pool, &spec.reservation))
                .and_modify(|it| it.merge(offer))
                .or_insert_with(|| AgentOffer::new(offer, now));
        }
        for offer in merged.values_mut() {
            offer.scores = Arc::clone(scores);
            let refused = self.refused.get(&offer.spec().agent).into_iter().flatten();
            offer.refused = refused
                .map(|(task, (why, _))| (task.clone(), why.clone()))
                .collect();
        }
        merged.into_values().collect()
    }

    /// Returns the accepts and declines, and the change of the Framework's demand.
    fn respond(
        &mut self,
        offers: Vec<AgentOffer>,
        wanted: BTreeSet<Option<String>>,
        now: Timestamp,
    ) -> Vec<DriverRequest> {
        let (mut unused, used): (Vec<_>, Vec<_>) =
            offers.into_iter().partition(|it| it.launches.is_empty());
        let since = self.held_since.unwrap_or(now);
        let is_due = self.is_finished || has_passed(HOLD, since, now);
        self.held_since = (!is_due && !unused.is_empty()).then_some(since);
        unused.retain(|offer| is_due || offer.declined_for.is_some());
        let is_idle = wanted.is_empty() && used.is_empty() && !unused.is_empty();
        let mut requests = Vec::from_iter(self.update_demand(wanted, is_idle));
        self.needs_revive |= !unused.is_empty() || used.iter().any(|it| it.declined_for.is_some());
        for offer in unused {
            let names = offer.names.iter();
            requests
                .extend(names.map(|name| DriverRequest::decline(&self.namespace, name, &offer)));
            self.ended_offers.extend(offer.names);
        }
        let (joint, single): (Vec<_>, Vec<_>) = used.into_iter().partition(|it| it.is_joint);
        let together = single.into_iter().map(|it| vec![it]).chain([joint]);
        let together = together.filter(|offers| !offers.is_empty());
        requests.extend(together.map(|offers| DriverRequest::accept(&self.framework, offers)));
        requests
    }

    fn update_demand(
        &mut self,
        wanted: BTreeSet<Option<String>>,
        is_idle: bool,
    ) -> Option<DriverRequest> {
        let has_new_work = !wanted.is_subset(&self.wanted);
        self.wanted = wanted;
        // The next scheduler may not use this library, so the last round leaves offers on.
        let demand = if self.needs_revive && (has_new_work || self.is_finished) {
            self.needs_revive = false;
            self.revived += 1;
            json!({"suppressed": false, "revived": self.revived})
        } else if is_idle && !self.is_finished {
            json!({"suppressed": true})
        } else {
            return None;
        };
        Some(self.patch_framework(json!({"spec": {"demand": demand}})))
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
