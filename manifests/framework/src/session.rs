//! `DriverSession`: the state of an active instance. It calls the scheduler, and returns the requests to send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{FailureStatus, ListWatchUpdate};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::core::ObjectMeta;
use kube::{Resource, ResourceExt};
use manifests::accept::GangId;
use manifests::bundle::TransactionVerb;
use manifests::kinds::{
    Framework, Offer, OfferPhase, Reservation, ReservationSpec, Task, TaskGroup,
};
use serde_json::{Value, json};

use crate::cache::FrameworkCache;
use crate::request::{DriverRequest, LocatedRefusal};
use crate::round::RoundDecisions;
use crate::{AcceptRefusal, AgentOffer, FrameworkScheduler, RefusalCause, Round, TaskState};

/// How long unused offers are kept, so that those of several agents can start a gang. They are then
/// declined together, and so return together. The allocator would rescind them after 5 s.
const HOLD: SignedDuration = SignedDuration::from_secs(2);

/// How long a task that the server has refused does not fit that agent.
const REFUSAL_MEMORY: SignedDuration = SignedDuration::from_secs(10);

/// The longest wait for the watch to show a launch.
const WATCH_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct DriverSession {
    cache: FrameworkCache,
    namespace: String,
    framework: OwnerReference,
    /// The offers in the cache that have ended.
    ended_offers: BTreeSet<String>,
    held_since: Option<Timestamp>,
    /// Launched tasks that the cache does not show as such, each with its attempt. No round starts before it does.
    unobserved: BTreeMap<String, u32>,
    launched_at: Timestamp,
    /// By agent and task.
    refused: BTreeMap<String, BTreeMap<String, (AcceptRefusal, Timestamp)>>,
    /// The units that could start in the last round. `None` stands for [`Round::request_offers`].
    wanted: BTreeSet<Option<String>>,
    /// Whether offers may be suppressed, or withheld after a decline.
    needs_revive: bool,
    revived: i64,
    pub(crate) is_finished: bool,
}

impl DriverSession {
    pub(crate) fn new(framework: &Framework) -> Self {
        Self {
            namespace: framework.namespace().unwrap_or_default(),
            framework: framework.owner_ref(&()).unwrap_or_default(),
            needs_revive: true,
            revived: framework.spec.demand.as_ref().map_or(0, |it| it.revived),
            ..Self::default()
        }
    }

    pub(crate) fn on_offer(&mut self, update: &ListWatchUpdate<Offer>) {
        let open = |offer: &Offer| {
            let is_open = offer.status.iter().all(|it| it.phase == OfferPhase::Open);
            is_open.then(|| offer.clone())
        };
        for (changed, _) in self.cache.offers.apply_by(update, name, open) {
            self.ended_offers.remove(&changed);
        }
    }

    pub(crate) fn on_group(&mut self, update: &ListWatchUpdate<TaskGroup>) {
        let own = |it: &TaskGroup| (it.spec.framework == self.framework.name).then(|| it.clone());
        self.cache.groups.apply_by(update, name, own);
    }

    pub(crate) fn on_reservation(&mut self, update: &ListWatchUpdate<Reservation>) {
        self.cache
            .reservations
            .apply_by(update, name, |it| Some(it.clone()));
    }

    pub(crate) fn on_task(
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
        }
    }

    /// Runs a round, unless the cache is behind.
    pub(crate) fn step(
        &mut self,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) -> Vec<DriverRequest> {
        if has_passed(WATCH_TIMEOUT, self.launched_at, now) {
            self.unobserved.clear();
        }
        if !self.cache.is_synced() || !self.unobserved.is_empty() {
            return Vec::new();
        }
        self.refused.retain(|_, tasks| {
            tasks.retain(|_, (_, at)| !has_passed(REFUSAL_MEMORY, *at, now));
            !tasks.is_empty()
        });
        let mut round = Round {
            offers: self.offers(now),
            pending: self.cache.pending(now),
            cache: &self.cache,
            decisions: RoundDecisions::default(),
        };
        let ready = round.pending.iter().filter(|unit| unit.blocked.is_none());
        let mut wanted: BTreeSet<_> = ready.map(|unit| Some(unit.name())).collect();
        scheduler.schedule(&mut round);
        let Round {
            offers, decisions, ..
        } = round;
        wanted.extend(decisions.wants_offers.then_some(None));
        self.is_finished = decisions.is_finished;
        let mut requests = self.respond(offers, wanted, now);
        let reservations = decisions.reservations.into_iter();
        requests.extend(reservations.filter_map(|(name, spec)| self.reserve(&name, spec)));
        requests.extend(decisions.killed.iter().filter_map(|name| self.kill(name)));
        requests
    }

    pub(crate) fn on_applied(&mut self, request: &DriverRequest, now: Timestamp) {
        for offer in &request.accepted {
            self.ended_offers.extend(offer.names.iter().cloned());
            let named = offer.tasks.iter().filter(|it| it.metadata.name.is_some());
            self.unobserved
                .extend(named.map(|it| (it.name_any(), progress(it).attempt)));
            self.launched_at = now;
        }
    }

    pub(crate) fn on_rejected(
        &mut self,
        request: &DriverRequest,
        failure: &FailureStatus,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) {
        for located in LocatedRefusal::all(failure) {
            if request.accepted.is_empty() {
                self.on_write_rejected(request, failure.code, &located.refusal, scheduler);
            }
            for offer in selected(&request.accepted, located.operation) {
                self.on_accept_refused(offer, &located, scheduler, now);
            }
        }
    }

    fn on_write_rejected(
        &mut self,
        request: &DriverRequest,
        code: u16,
        refusal: &AcceptRefusal,
        scheduler: &mut dyn FrameworkScheduler,
    ) {
        let target = &request.operations[0].target;
        if target.resource == Framework::plural(&()) {
            self.needs_revive = true;
            self.wanted.clear();
        }
        // With these, the cache was behind. The next round shows the object as it is.
        if !matches!(code, 404 | 409) {
            scheduler.on_refusal(&target.name, refusal);
        }
    }

    fn on_accept_refused(
        &mut self,
        offer: &AgentOffer,
        located: &LocatedRefusal,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) {
        let refusal = &located.refusal;
        if let Some(name) = offer
            .names
            .get(located.offer)
            .filter(|_| refusal.cause == RefusalCause::OfferEnded)
        {
            self.ended_offers.insert(name.clone());
            return scheduler.on_refusal(name, refusal);
        }
        for task in selected(&offer.tasks, located.task) {
            if refusal.cause != RefusalCause::IncompleteGang || GangId::of(&task.spec).is_some() {
                let refused = self.refused.entry(offer.spec().agent.clone()).or_default();
                refused.insert(task.name_any(), (refusal.clone(), now));
                scheduler.on_refusal(&task.name_any(), refusal);
            }
        }
    }

    fn offers(&self, now: Timestamp) -> Vec<AgentOffer> {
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
            offers.into_iter().partition(|it| it.tasks.is_empty());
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
        requests.extend(together.map(|offers| DriverRequest::accept(&self.namespace, offers)));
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
        let patch = json!({"spec": {"demand": demand}});
        Some(DriverRequest::write::<Framework>(
            &self.namespace,
            &self.framework.name,
            TransactionVerb::Patch,
            patch,
        ))
    }

    fn reserve(&self, name: &str, wanted: Option<ReservationSpec>) -> Option<DriverRequest> {
        let (verb, body) = match (self.cache.reservations.records().get(name), wanted) {
            (None, None) => return None,
            (Some(stored), Some(spec)) if stored.spec == spec => return None,
            (Some(stored), Some(spec)) => (
                TransactionVerb::Update,
                json!(Reservation {
                    spec,
                    ..stored.clone()
                }),
            ),
            (Some(_), None) => (TransactionVerb::Delete, Value::Null),
            (None, Some(spec)) => {
                let mut new = Reservation::new(name, spec);
                new.owner_references_mut().push(self.framework.clone());
                (TransactionVerb::Create, json!(new))
            }
        };
        Some(DriverRequest::write::<Reservation>(
            &self.namespace,
            name,
            verb,
            body,
        ))
    }

    fn kill(&self, name: &str) -> Option<DriverRequest> {
        let task = self
            .cache
            .tasks
            .records()
            .get(name)
            .filter(|it| !it.spec.killed)?;
        let uid = json!({"uid": task.metadata.uid});
        let (verb, body) = match task.spec.pod {
            Some(_) => (TransactionVerb::Delete, json!({"preconditions": uid})),
            None => (
                TransactionVerb::Patch,
                json!({"metadata": uid, "spec": {"killed": true}}),
            ),
        };
        Some(DriverRequest::write::<Task>(
            &self.namespace,
            name,
            verb,
            body,
        ))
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

/// Returns the element at an index, or all without one.
fn selected<T>(all: &[T], index: Option<usize>) -> impl Iterator<Item = &T> {
    all.iter()
        .skip(index.unwrap_or(0))
        .take(index.map_or(usize::MAX, |_| 1))
}

/// A clock that was set back ends the wait too.
fn has_passed(wait: SignedDuration, since: Timestamp, now: Timestamp) -> bool {
    now.duration_since(since).abs() >= wait
}

#[cfg(test)]
mod tests;
