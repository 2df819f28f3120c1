//! `OfferHistory`: what an external framework has launched and declined, and its backoff after it
//! left capacity unused that was freed for it.

use std::collections::{BTreeMap, VecDeque};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{DemandSource, DemandStatus, OfferOutcome, PastOffer};
use stoa_manifests::resources::Resources;

use super::coverage::OfferedSlot;
use crate::ledger::Ledger;
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName, sum_scalars};
use crate::object_cache::{ObjectCache, ObjectDelta, VictimRank};
use crate::queue::{SchedulingUnit, TaskClass};
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;
use crate::txn;

/// Number of declined offers that are remembered.
const DECLINED_MAX: usize = 8;

/// Number of offers in `status.demand.lastOffers`.
const LAST_OFFERS_MAX: usize = 3;

/// After a decline, a framework is not taken to want what fitted in the offer for this long. The
/// pause doubles whenever it wastes capacity, or lets an offer expire.
const PAUSE: Span = Span::from_mins(1);
const PAUSE_MAX: Span = Span::from_hours(1);

/// The first backoff from preemption if the demand was inferred. It grows fourfold each time.
const BACKOFF: Span = Span::from_mins(15);
const BACKOFF_MAX: Span = Span::from_hours(24);

/// The first pause and backoff if the framework has said that it wants more. They double each time.
const STATED_PAUSE: Span = Span::from_secs(10);

/// For this long, nothing more is evicted from an agent for the tasks that a scheduler would not start there.
const UNWANTED_FOR: Span = Span::from_hours(1);

/// What an external framework has done with its offers.
#[derive(Debug, Default)]
pub(crate) struct OfferHistory {
    /// The task that it launched last.
    last_launch: Option<Launch>,
    /// The number of its active tasks, without executors.
    pub(super) running: u32,
    /// The number of its tasks that wait for a parent.
    pub(super) dependants: u32,
    /// Whether it has revived offers since it last launched or withdrew a task.
    is_revived: bool,
    /// Whether a pending task of it was killed or deleted. It shows its demand by such tasks.
    has_withdrawn: bool,
    /// Whether its scheduler has set `choosesAgents`. It shows its demand by pending tasks too.
    has_chosen: bool,
    /// How many of the tasks in `demand.requested` it has yet to launch.
    pub(super) requested_left: u32,
    /// Whether its last demand was stated, and not inferred.
    pub(super) is_stated: bool,
    /// How many offers it has had since it last asked for some, by connecting or reviving.
    pub(super) offer_count: u32,
    /// The shortest time that it has taken to launch tasks on an offer.
    pub(super) quickest_accept: Option<Span>,
    declined: VecDeque<Declined>,
    /// How many offers in a row it has let expire.
    pub(super) expiries: u32,
    wasted: u32,
    wasted_at: Option<UnixMillis>,
    backoff_until: UnixMillis,
    /// When a scheduler that chooses agents has declined capacity that was freed for it, by agent.
    unwanted_agents: BTreeMap<ObjectName, UnixMillis>,
    last_offers: VecDeque<(UnixMillis, ObjectName, Resources, OfferOutcome)>,
}

/// A task that a framework has launched.
#[derive(Debug)]
struct Launch {
    started_at: UnixMillis,
    /// Its scalars. `None` if it was pending before: such a framework shows its demand that way.
    size: Option<Resources>,
    executor: Option<ObjectKey>,
    is_revocable: bool,
}

/// Resources that a framework was offered and did not use.
#[derive(Debug)]
struct Declined {
    slot: OfferedSlot,
    /// The gangs that fitted, together with other offers.
    gangs: Vec<TaskClass>,
    /// When its decline filter expires.
    filter_until: UnixMillis,
    /// When the pause began. `None` once the framework may have new needs.
    paused_at: Option<UnixMillis>,
    /// Whether the framework used the rest of the offer.
    is_remainder: bool,
}

/// Returns `first` times `factor` to the power of `exponent`, at most `max`.
fn grow(first: Span, factor: u64, exponent: u32, max: Span) -> Span {
    first
        .saturating_mul(factor.saturating_pow(exponent))
        .min(max)
}

impl OfferHistory {
    /// Handles a change of the framework. `old` is `None` if it is seen for the first time.
    pub(super) fn observe_framework(
        &mut self,
        old: Option<&CachedFramework>,
        new: &CachedFramework,
        now: UnixMillis,
    ) {
        let requested = new.demand.requested.as_ref();
        let requested = requested.map_or(0, |tasks| tasks.count.unwrap_or(u32::MAX));
        self.has_chosen |= new.demand.chooses_agents;
        let Some(old) = old else {
            self.requested_left = requested;
            return new
                .status
                .demand
                .iter()
                .for_each(|stored| self.restore(stored));
        };
        let is_requested = old.demand.requested != new.demand.requested;
        if is_requested {
            self.requested_left = requested;
        }
        let is_revived = new.demand.is_wider_than(&old.demand);
        if is_revived || old.stream_id() != new.stream_id() {
            self.declined.clear();
            self.offer_count = 0;
        }
        if is_revived || is_requested || old.demand.tasks != new.demand.tasks {
            self.end_pauses();
            self.is_revived |= is_revived;
            self.expiries = 0;
            self.shorten_backoff(now);
        }

        // The end of such a scheduler turns offers on for a successor, which may have no work. A guess
        // would evict tasks for nothing, so it takes a revive by a scheduler that wants offers.
        let is_handover = old.demand.chooses_agents && old.demand.revived == new.demand.revived;
        if self.has_chosen && (new.demand.chooses_agents || is_handover || new.has_no_scheduler()) {
            self.is_revived = false;
        }
    }

    /// Reduces the backoff to that of a framework which has said that it wants more.
    pub(super) fn shorten_backoff(&mut self, now: UnixMillis) {
        let stated = grow(STATED_PAUSE, 2, self.wasted.saturating_sub(1), BACKOFF_MAX);
        let since = self.wasted_at.unwrap_or(now);
        self.backoff_until = self.backoff_until.min(since + stated);
    }

    fn pause(&self, first: Span) -> Span {
        grow(first, 2, self.wasted.max(self.expiries), PAUSE_MAX)
    }

    /// Continues from the status that an earlier leader wrote.
    fn restore(&mut self, stored: &DemandStatus) {
        self.wasted = stored.wasted;
        self.backoff_until = stored
            .backoff_until
            .as_ref()
            .map_or(UnixMillis::EPOCH, UnixMillis::from);
        let is_open = stored.source == Some(DemandSource::Requested);
        self.requested_left = self
            .requested_left
            .min(if is_open { stored.count } else { 0 });
        let offers = stored.last_offers.iter().map(|past| {
            let resources = past.resources.exact().unwrap_or_default();
            (
                UnixMillis::from(&past.at),
                past.agent.as_str().into(),
                resources,
                past.outcome,
            )
        });
        self.last_offers = offers.collect();
    }

    /// Handles a change of one of the framework's tasks.
    pub(super) fn observe_task(&mut self, delta: &ObjectDelta<CachedTask>) {
        let task = delta.latest();
        if task.is_executor() {
            return;
        }
        let [was, is] = [&delta.old, &delta.new]
            .map(|version| version.as_ref().is_some_and(|task| task.is_active()));
        let [was_pending, is_pending] = [&delta.old, &delta.new]
            .map(|version| version.as_ref().is_some_and(|task| task.is_pending()));
        self.running = (self.running + u32::from(is)).saturating_sub(u32::from(was));
        let [waited, waits] = [&delta.old, &delta.new]
            .map(|version| u32::from(version.as_deref().is_some_and(CachedTask::awaits_parents)));
        self.dependants = (self.dependants + waits).saturating_sub(waited);
        if was != is || is_pending && !was_pending {
            self.end_pauses();
        }
        // Its work is gone. A guess in its place would evict tasks for an offer that nobody uses.
        if was_pending && !is_pending && !is && task.mesos.is_none() {
            self.has_withdrawn = true;
            self.is_revived = false;
        }
        if is && !was {
            self.is_revived = false;
            self.requested_left = self.requested_left.saturating_sub(1);
            if self
                .last_launch
                .as_ref()
                .is_none_or(|last| last.started_at <= task.started_at)
            {
                let had_waited =
                    (delta.old.as_ref()).is_some_and(|old| old.waiting_launch.is_some());
                let is_new = !was_pending || had_waited;
                self.last_launch = Some(Launch {
                    started_at: task.started_at,
                    is_revocable: !VictimRank::from_task(task).non_revocable,
                    size: is_new.then(|| task.charged_resources().without_ports()),
                    executor: task.executor.as_ref().map(|name| task.key.sibling(name)),
                });
            }
        }
    }

    /// Whether the framework has launched a task, as far as this leader knows.
    pub(super) fn has_launched(&self) -> bool {
        self.last_launch.is_some()
    }

    /// Whether it has launched nothing, and has declined one of its latest offers.
    pub(super) fn only_declines(&self) -> bool {
        let mut outcomes = self.last_offers.iter().map(|(.., outcome)| *outcome);
        !self.has_launched() && outcomes.any(|outcome| outcome == OfferOutcome::Declined)
    }

    /// Whether it has launched nothing, and its latest offers, if it has had any, were rescinded.
    pub(super) fn is_untried(&self) -> bool {
        let mut outcomes = self.last_offers.iter().map(|(.., outcome)| *outcome);
        !self.has_launched() && outcomes.all(|outcome| outcome == OfferOutcome::Rescinded)
    }

    /// Whether it may want something that none of its tasks has shown.
    pub(super) fn may_guess(&self) -> bool {
        self.is_revived || !self.has_launched() && !self.has_withdrawn && !self.has_chosen
    }

    /// Whether the task that it launched last was revocable.
    pub(super) fn launches_revocable(&self) -> bool {
        self.last_launch
            .as_ref()
            .is_some_and(|last| last.is_revocable)
    }

    /// Whether the framework has lately declined an offer that contains these resources.
    pub(super) fn has_seen(&self, resources: &Resources, now: UnixMillis) -> bool {
        let pause = self.pause(PAUSE);
        self.declined.iter().any(|decline| {
            decline.paused_at.is_some_and(|at| now < at + pause)
                && decline.slot.capacity.left.contains(resources)
        })
    }

    /// Whether the framework has lately declined an offer of the agent.
    pub(super) fn has_declined_agent(&self, agent: &str, now: UnixMillis) -> bool {
        let pause = self.pause(STATED_PAUSE);
        self.declined.iter().any(|decline| {
            *decline.slot.agent == *agent
                && !decline.is_remainder
                && decline.paused_at.is_some_and(|at| now < at + pause)
        })
    }

    /// Returns the size of the task that it launched last, with its executor.
    pub(super) fn launched_size(&self, cache: &ObjectCache) -> Option<Resources> {
        let launch = self.last_launch.as_ref()?;
        let executor = launch
            .executor
            .as_ref()
            .and_then(|key| cache.tasks.get(key));
        let executor = executor.map(|executor| executor.charged_resources());
        Some(sum_scalars(executor.into_iter().chain([launch.size.as_ref()?])).into_regular())
    }

    /// Records how an offer ended. Its decline filter lasts until `filter_until`.
    pub(crate) fn record_outcome(
        &mut self,
        offer: &TrackedOffer,
        outcome: OfferOutcome,
        filter_until: UnixMillis,
        now: UnixMillis,
    ) {
        if self.last_offers.len() == LAST_OFFERS_MAX {
            self.last_offers.pop_front();
        }
        let agent = offer.target.agent.clone();
        let resources = offer.resources.without_ports();
        self.last_offers.push_back((now, agent, resources, outcome));
        self.expiries = match outcome {
            OfferOutcome::Expired => self.expiries.saturating_add(1),
            OfferOutcome::Rescinded => self.expiries,
            OfferOutcome::Accepted | OfferOutcome::Declined => 0,
        };
        if outcome == OfferOutcome::Accepted {
            let took = now.saturating_since(offer.created_at);
            self.quickest_accept = Some(self.quickest_accept.map_or(took, |known| known.min(took)));
        }
        if outcome == OfferOutcome::Declined && offer.was_freed && self.has_chosen {
            self.unwanted_agents
                .retain(|_, at| now < *at + UNWANTED_FOR);
            self.unwanted_agents.insert(offer.target.agent.clone(), now);
        }
        // The offers of one preemption count once.
        let counts = offer.was_freed && self.wasted_at.is_none_or(|at| at < offer.created_at);
        match outcome {
            OfferOutcome::Accepted if counts => {
                self.wasted = 0;
                self.backoff_until = UnixMillis::EPOCH;
            }
            OfferOutcome::Declined | OfferOutcome::Expired => {
                if counts {
                    self.back_off(now);
                }
                let gangs = offer
                    .fitting
                    .iter()
                    .filter(|class| matches!(class, TaskClass::Gang(_)));
                self.record_declined(Declined {
                    slot: OfferedSlot::new(offer, &offer.resources),
                    gangs: gangs.cloned().collect(),
                    filter_until,
                    paused_at: Some(now),
                    is_remainder: false,
                });
            }
            OfferOutcome::Accepted | OfferOutcome::Rescinded => {}
        }
    }

    /// Records the part of an accepted offer that its tasks did not take.
    pub(crate) fn record_remainder(&mut self, offer: &TrackedOffer, remainder: &Resources) {
        self.record_declined(Declined {
            slot: OfferedSlot::new(offer, remainder),
            gangs: Vec::new(),
            filter_until: offer.filter_until,
            paused_at: self.last_offers.back().map(|(at, ..)| *at),
            is_remainder: true,
        });
    }

    fn record_declined(&mut self, new: Declined) {
        let is_full = self.declined.len() == DECLINED_MAX;
        self.declined.retain(|old| {
            let is_replaced = new
                .slot
                .capacity
                .left
                .contains(&old.slot.capacity.left.without_ports())
                && old.filter_until <= new.filter_until
                && old.gangs.iter().all(|gang| new.gangs.contains(gang));
            // A task may fit only on the agent of the old one.
            !is_replaced || !is_full && old.slot.agent != new.slot.agent
        });
        if self.declined.len() == DECLINED_MAX {
            self.declined.pop_front();
        }
        self.declined.push_back(new);
    }

    fn back_off(&mut self, now: UnixMillis) {
        let (first, factor) = if self.is_stated {
            (STATED_PAUSE, 2)
        } else {
            (BACKOFF, 4)
        };
        self.backoff_until = now + grow(first, factor, self.wasted, BACKOFF_MAX);
        self.wasted = self.wasted.saturating_add(1);
        self.wasted_at = Some(now);
    }

    /// Lets declined offers count only while their filters last, because the framework may want
    /// something else now.
    fn end_pauses(&mut self) {
        self.declined
            .iter_mut()
            .for_each(|decline| decline.paused_at = None);
    }

    /// Returns until when the framework is not taken to want this task, because it has declined
    /// resources that would fit it. `is_stated` says that it has said that it wants the task.
    pub(super) fn paused_until(
        &self,
        state: (&ObjectCache, &Ledger),
        unit: &SchedulingUnit,
        is_stated: bool,
    ) -> UnixMillis {
        let pause = self.pause(if is_stated { STATED_PAUSE } else { PAUSE });
        let ends = self.fitting(state, unit).map(|decline| {
            if is_stated && decline.is_remainder {
                return decline.filter_until;
            }
            let pause_end = decline.paused_at.map_or(UnixMillis::EPOCH, |at| at + pause);
            decline.filter_until.max(pause_end)
        });
        ends.max().unwrap_or(UnixMillis::EPOCH)
    }

    /// Whether the framework has declined a whole offer that fits the task, and has done nothing
    /// since.
    pub(super) fn has_declined(
        &self,
        state: (&ObjectCache, &Ledger),
        unit: &SchedulingUnit,
    ) -> bool {
        self.fitting(state, unit)
            .any(|decline| decline.paused_at.is_some() && !decline.is_remainder)
    }

    fn fitting(
        &self,
        state: (&ObjectCache, &Ledger),
        unit: &SchedulingUnit,
    ) -> impl Iterator<Item = &Declined> {
        let members = unit.members(state.1.total()).unwrap_or_default();
        self.declined
            .iter()
            .filter(move |decline| match &members[..] {
                [only] => decline.slot.fits(state, unit, only, decline.filter_until),
                _ => decline.gangs.contains(&unit.class),
            })
    }

    /// Whether the scheduler has declined capacity that was freed on this agent, while this task existed.
    pub(super) fn is_unwanted(&self, agent: &str, task: &CachedTask, now: UnixMillis) -> bool {
        self.unwanted_agents
            .get(agent)
            .is_some_and(|at| task.meta.created_at <= *at && now < *at + UNWANTED_FOR)
    }

    /// Returns until when no task is preempted for the framework.
    pub(super) fn backoff_until(&self) -> UnixMillis {
        self.backoff_until
    }

    /// Returns the latest offers that have ended, oldest first.
    pub(super) fn last_offers(&self) -> Vec<PastOffer> {
        let offers = self
            .last_offers
            .iter()
            .map(|(at, agent, resources, outcome)| PastOffer {
                at: txn::condition_time(*at),
                agent: agent.to_string(),
                resources: resources.to_list(),
                outcome: *outcome,
            });
        offers.collect()
    }

    /// Returns the part of `status.demand` that describes the backoff.
    pub(super) fn status(&self, now: UnixMillis) -> DemandStatus {
        DemandStatus {
            wasted: self.wasted,
            backoff_until: (now < self.backoff_until)
                .then(|| txn::condition_time(self.backoff_until)),
            ..DemandStatus::default()
        }
    }
}
