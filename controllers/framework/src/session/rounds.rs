//! One round of a session: what the scheduler is shown, and the requests for its launches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::accept::{FreeCapacity, PlacementScores};
use stoa_manifests::kinds::{AgentChoice, Offer, OfferSpec, Task};

use super::demand::RoundDemand;
use super::{DriverSession, HOLD, REFUSAL_MEMORY, has_passed};
use crate::request::DriverRequest;
use crate::round::RoundDecisions;
use crate::scores::RoundScores;
use crate::unit::RoundActivity;
use crate::{AgentOffer, FrameworkScheduler, RefusalCause, Round};

/// How long a task that `maxRunning` has refused does not fit that agent. Any task's end changes that.
const CAP_MEMORY: SignedDuration = SignedDuration::from_secs(1);

/// Identifies an [`AgentOffer`]. Reserved resources sort first, and revocable ones last.
type OfferKey = ((bool, bool), String, String, Option<String>);

/// What a round starts with, besides the cache.
#[derive(Default)]
struct RoundInput {
    scores: Arc<RoundScores>,
    capacity: Vec<FreeCapacity>,
    activity: Arc<RoundActivity>,
}

impl DriverSession {
    /// Runs a round, unless the cache is behind. `now` is a time before the scores were requested.
    pub fn step(
        &mut self,
        scheduler: &mut dyn FrameworkScheduler,
        mut scores: PlacementScores,
        now: Timestamp,
    ) -> Vec<DriverRequest> {
        if !self.is_current(now) {
            return Vec::new();
        }
        self.demand.observe(&scores);
        let capacity = scores.capacity.take();
        let has_capacity = capacity.is_some();
        let offered = self.open_offers().map(|offer| &offer.spec);
        let scores = Arc::new(RoundScores::new(scores, offered));
        if self.is_binding(&scores, now) {
            return Vec::new();
        }
        self.has_task_end = false;
        self.forget_outdated(now);
        self.review_choices(scheduler, now);

        let effort = std::mem::take(&mut self.effort);
        let has_offers_on = !self.demand.wants_only_choices(now);
        let activity = Arc::new(RoundActivity::new(effort, has_offers_on));
        let input = RoundInput {
            scores: Arc::clone(&scores),
            capacity: capacity.unwrap_or_default(),
            activity: Arc::clone(&activity),
        };
        let mut round = self.round(input, now);
        let mut demand = self.demand_of(&round, &scores);
        scheduler.schedule(&mut round);
        let Round {
            mut offers,
            decisions,
            ..
        } = round;
        let recorded = std::mem::take(&mut *activity.lock());
        self.effort = recorded.effort.into_next();
        self.is_finished = decisions.is_finished;
        demand.is_finished = decisions.is_finished;
        demand.needs_offers |= decisions.wants_offers || recorded.needs_offers;

        let mut choices = Self::decided_choices(&mut offers, decisions.choices.take());
        for (task, request) in recorded.offer_requests {
            choices.entry(task).or_insert(Some(request));
        }
        let launched = offers.iter().flat_map(AgentOffer::launched);
        let accepted = BTreeSet::from_iter(launched.map(ResourceExt::name_any));
        // With the scores of all agents, the scheduler has seen everything that it could use an offer for.
        let tasks = self.cache.tasks.records();
        if has_capacity
            && !demand.needs_offers
            && self.demand.wants_only_choices(now)
            && scores.listed().all(|name| tasks.contains_key(name))
        {
            decline_unused(&mut offers, &choices);
        }

        let mut requests = self.respond(offers, demand, now);
        requests.extend(self.choice_requests(&choices, &accepted, &scores));
        requests.extend(self.writes(decisions, now));
        requests
    }

    /// Returns a round as it is without an allocator.
    pub(crate) fn unscored_round(&self, now: Timestamp) -> Round<'_> {
        self.round(RoundInput::default(), now)
    }

    fn forget_outdated(&mut self, now: Timestamp) {
        self.unobserved.clear();
        self.unobserved_changes.clear();
        self.refused.retain(|_, tasks| {
            tasks.retain(|_, (refusal, at)| {
                let is_cap = refusal.cause == RefusalCause::MaxRunningReached;
                !has_passed(if is_cap { CAP_MEMORY } else { REFUSAL_MEMORY }, *at, now)
            });
            !tasks.is_empty()
        });
    }

    fn round(&self, input: RoundInput, now: Timestamp) -> Round<'_> {
        let mut pending = self.cache.pending(now);
        // Those that the allocator has not listed stay in the order of their age.
        pending.sort_by_cached_key(|unit| {
            let place = input.scores.place(&unit.tasks[0]);
            (unit.blocked.is_some(), place.unwrap_or(usize::MAX))
        });
        for unit in &mut pending {
            unit.round = Some(Arc::clone(&input.activity));
        }
        Round {
            offers: self.offers(input, now),
            pending,
            cache: &self.cache,
            decisions: RoundDecisions::default(),
            now,
        }
    }

    fn open_offers(&self) -> impl Iterator<Item = &Offer> {
        let all = self.cache.offers.records().iter();
        all.filter_map(|(name, offer)| (!self.ended_offers.contains(name)).then_some(offer))
    }

    /// Returns the outstanding offers and the free capacity, as one for each agent, pool and reservation.
    fn offers(&self, input: RoundInput, now: Timestamp) -> Vec<AgentOffer> {
        let mut merged = BTreeMap::<OfferKey, AgentOffer>::new();
        for offer in self.open_offers() {
            merged
                .entry(key_of(&offer.spec))
                .and_modify(|known| known.merge(offer))
                .or_insert_with(|| AgentOffer::new(offer, now));
        }

        // A scheduler that makes work to fit must see how much it is really offered.
        let enlarges = self.demand.wants_only_choices(now);
        let mut loads = BTreeMap::new();
        for FreeCapacity { offer, load } in input.capacity {
            loads.insert(offer.agent.clone(), load);
            // Such an entry only has the load of an offer's agent.
            if offer.pool.is_empty() {
                continue;
            }
            let key = key_of(&offer);
            match merged.get_mut(&key) {
                Some(known) if enlarges => known.enlarge(&offer),
                Some(_) => {}
                None => {
                    let namespace = self.namespace.clone();
                    merged.insert(key, AgentOffer::of_capacity(offer, namespace, now));
                }
            }
        }

        for offer in merged.values_mut() {
            offer.scores = Arc::clone(&input.scores);
            offer.round = Arc::clone(&input.activity);
            offer.load = loads.get(&offer.spec().agent).copied();
            let refused = self.refused.get(&offer.spec().agent).into_iter().flatten();
            offer.refused = refused
                .map(|(task, (why, _))| (task.clone(), why.clone()))
                .collect();
        }
        merged.into_values().collect()
    }

    /// Returns what the pending units need, before the scheduler changes the list.
    fn demand_of(&self, round: &Round<'_>, scores: &RoundScores) -> RoundDemand {
        let ready = || round.pending.iter().filter(|unit| unit.blocked.is_none());
        let unscored = ready().filter(|unit| {
            unit.choice().is_none() && unit.tasks().any(|task| scores.by_agent(task).is_none())
        });
        let mut tasks = ready().flat_map(|unit| unit.tasks());
        RoundDemand {
            ready: ready().map(|unit| unit.name()).collect(),
            unscored: unscored.map(|unit| unit.name()).collect(),
            needs_offers: tasks.any(|task| self.names_missing_object(task)),
            has_accepted: false,
            has_declined: false,
            is_finished: false,
        }
    }

    /// Whether the task needs a Volume or a Reservation that does not exist. No agent suits it then, but its
    /// scheduler may create that with the launch, once it has an offer.
    fn names_missing_object(&self, task: &Task) -> bool {
        let volumes = self.cache.volumes.records();
        let mut mounted = task
            .spec
            .volumes
            .iter()
            .flat_map(|volume| &volume.persistent);
        let affinity = task.spec.reservation_affinity.as_ref();
        let reservation = affinity.and_then(|affinity| affinity.only.as_deref());
        let own_name = reservation.map(|name| name.rsplit('/').next().unwrap_or(name));
        mounted.any(|volume| !volumes.contains_key(&volume.name))
            || own_name.is_some_and(|name| !self.cache.reservations.records().contains_key(name))
    }

    /// Returns the accepts and declines, and the change of the Framework's demand.
    fn respond(
        &mut self,
        mut offers: Vec<AgentOffer>,
        mut demand: RoundDemand,
        now: Timestamp,
    ) -> Vec<DriverRequest> {
        offers.retain(|offer| !offer.names.is_empty());
        let (mut unused, used): (Vec<_>, Vec<_>) = offers
            .into_iter()
            .partition(|offer| offer.launches.is_empty());
        let since = self.held_since.unwrap_or(now);
        let is_due = self.is_finished || has_passed(HOLD, since, now);
        let is_kept = |offer: &AgentOffer| !is_due && offer.declined_for.is_none();
        self.held_since = unused.iter().any(is_kept).then_some(since);
        unused.retain(|offer| !is_kept(offer));

        demand.has_accepted = !used.is_empty();
        demand.has_declined =
            !unused.is_empty() || used.iter().any(|offer| offer.declined_for.is_some());
        let change = self.demand.update(demand, now);
        let patch = change.map(|demand| self.patch_framework(json!({"spec": {"demand": demand}})));
        let mut requests = Vec::from_iter(patch);
        for offer in unused {
            let names = offer.names.iter();
            requests
                .extend(names.map(|name| DriverRequest::decline(&self.namespace, name, &offer)));
            self.ended_offers.extend(offer.names);
        }

        let (joint, single): (Vec<_>, Vec<_>) = used.into_iter().partition(|offer| offer.is_joint);
        let together = single.into_iter().map(|offer| vec![offer]).chain([joint]);
        let together = together.filter(|offers| !offers.is_empty());
        requests.extend(together.map(|offers| DriverRequest::accept(&self.framework, offers)));
        requests
    }
}

/// Declines the offers without launches, except on the agents of choices. Those may need the offered resources,
/// which others could take between a decline and the choice.
fn decline_unused(offers: &mut [AgentOffer], choices: &BTreeMap<String, Option<AgentChoice>>) {
    let chosen = BTreeSet::from_iter(choices.values().flatten().map(|choice| &choice.agent));
    for offer in offers {
        if offer.launches.is_empty() && !chosen.contains(&offer.spec().agent) {
            offer.declined_for.get_or_insert(crate::request::REFUSE);
        }
    }
}

fn key_of(spec: &OfferSpec) -> OfferKey {
    (
        (spec.revocable, spec.reservation.is_none()),
        spec.agent.clone(),
        spec.pool.clone(),
        spec.reservation.clone(),
    )
}
