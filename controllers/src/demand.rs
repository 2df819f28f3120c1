//! `Demands`: what external frameworks and unbound reservations wait for.
//!
//! A framework's pending tasks are in the scheduling queue themselves (`pending.rs`). Every other task that
//! one of them wants is a *placeholder* there. Capacity is held, reclaimed and explained for both by the code
//! that does so for built-in tasks. One that fits gets an offer, or a hold that its reservation then takes
//! (`allocator/round/unit_offers.rs`).
//!
//! `infer.rs` decides what a framework wants, from its spec and its `history.rs`. `reservation.rs`
//! does so for a reservation.

mod context;
mod coverage;
mod for_preemption;
mod guess;
mod history;
mod infer;
mod pending;
mod placeholders;
mod reservable;
mod reservation;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::{DemandSource, DemandStatus, PastOffer, Scheduler};
use stoa_manifests::resources::Resources;

pub(crate) use context::DemandContext;
pub(crate) use history::OfferHistory;
pub(crate) use reservable::{GuaranteeHeadroom, ReservedPeaks, reserved_during, reserved_on};
pub(crate) use reservation::{lacks_agents, next_agent, reservation_hold, reservation_owner};

use self::reservation::ReservationWait;
use crate::fairness::{FairShares, NextRequest};
use crate::ledger::Ledger;
use crate::model::{CachedFramework, CachedTask, ObjectKey};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta};
use crate::queue::SchedulingUnit;
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferIndex, TrackedOffer};

/// Minimum interval between passes over all demands.
const PASS_INTERVAL: Span = Span::from_ms(250);

/// Maximum number of demands updated per pass. The rest are updated in later passes.
const DEMANDS_MAX: usize = 32;

/// Maximum number of outdated frameworks that are updated at once, before or after a round.
const OUTDATED_MAX: usize = 4;

/// The demands of all external frameworks and unbound reservations, by *owner*: the key of the
/// framework, or of the reservation's placeholder framework.
#[derive(Debug, Default)]
pub(crate) struct Demands {
    entries: BTreeMap<ObjectKey, OwnerDemand>,
    /// Frameworks whose placeholders are outdated. Nothing is preempted for them meanwhile.
    outdated: BTreeSet<ObjectKey>,
    /// Reservations that have changed.
    urgent: BTreeSet<ObjectKey>,
    /// Computed at most once for each sweep.
    fair_shares: FairShares,
    /// Owners whose status is outdated.
    changed: BTreeSet<ObjectKey>,
    /// Whether an update has changed which pending tasks wait for capacity. The core clears it.
    pub(crate) has_changed_queue: bool,
    /// Whether anything has changed since the last sweep over all demands began.
    is_stale: bool,
    /// The owner after which the current sweep continues.
    cursor: Option<ObjectKey>,
    next_pass: UnixMillis,
    /// When the next pause or backoff ends.
    timer_at: Option<UnixMillis>,
}

/// The demand of one framework or reservation.
#[derive(Debug, Default)]
struct OwnerDemand {
    history: OfferHistory,
    reservation: ReservationWait,
    /// The placeholders in the queue.
    placeholders: Vec<Arc<CachedTask>>,
    /// Whether the framework has pending tasks.
    has_pending: bool,
    /// The first of them that waits for capacity, and the number of units that do.
    first_pending: Option<(Arc<CachedTask>, usize)>,
    /// The index of the class of pending tasks with which the next update starts.
    next_class: usize,
    /// When the wait began, and the guess that it began with, if any.
    since: Option<(UnixMillis, Option<DemandSource>)>,
    /// The number in the name of the last placeholder.
    sequence: u64,
    /// How the size of a framework's placeholders is known.
    source: Option<DemandSource>,
    /// The first placeholder, as a request in the DRF order.
    request: Option<Arc<NextRequest>>,
    /// Why the first task or placeholder waits.
    explanation: Option<Explanation>,
}

impl OwnerDemand {
    /// Returns the first task or placeholder that waits for capacity.
    fn next(&self) -> Option<&Arc<CachedTask>> {
        let pending = self.first_pending.as_ref().map(|(task, _)| task);
        pending.or(self.placeholders.first())
    }
}

/// Whether the framework has neither said what it wants, nor shown it by launching a task.
#[must_use]
fn is_guess(source: DemandSource) -> bool {
    matches!(source, DemandSource::Share | DemandSource::Agent)
}

impl Demands {
    /// Handles a cache change.
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no demand depends on the other kinds"
    )]
    pub(crate) fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        match change {
            CacheChange::Framework(delta) => self.observe_framework(delta, now),
            CacheChange::Task(delta) => self.observe_task(delta, cache),
            CacheChange::Reservation(delta) => {
                let owner = reservation_owner(&delta.latest().key);
                if delta.new.as_deref().is_some_and(reservation::lacks_agents) {
                    self.entries.entry(owner.clone()).or_default();
                }
                self.urgent.insert(owner);
            }
            CacheChange::Pool(ObjectDelta { old: None, .. }) => {
                self.fair_shares = FairShares::default()
            }
            CacheChange::Group(delta) => {
                let group = delta.latest();
                self.invalidate(&group.key.sibling(&group.spec.framework));
            }
            CacheChange::Offer(_)
            | CacheChange::Agent(_)
            | CacheChange::Pool(_)
            | CacheChange::Quota(_) => {}
            _ if change.alters_pool_access() => {}
            _ => return,
        }
        self.is_stale = !self.entries.is_empty();
    }

    fn observe_framework(&mut self, delta: &ObjectDelta<CachedFramework>, now: UnixMillis) {
        let key = &delta.latest().key;
        let [old, new] = [&delta.old, &delta.new].map(|version| {
            version
                .as_deref()
                .filter(|framework| framework.scheduler == Scheduler::External)
        });
        let Some(new) = new else {
            self.outdated
                .extend(self.entries.contains_key(key).then(|| key.clone()));
            return;
        };
        let history = &mut self.entries.entry(key.clone()).or_default().history;
        history.observe_framework(old, new, now);
        if old.is_none_or(|old| !new.is_served_like(old)) {
            self.invalidate(key);
        }
    }

    fn observe_task(&mut self, delta: &ObjectDelta<CachedTask>, cache: &ObjectCache) {
        let owner = &delta.latest().framework;
        // The initial list of tasks may come before that of the frameworks.
        if !cache.frameworks.is_synced() {
            self.entries.entry(owner.clone()).or_default();
        }
        if let Some(history) = self.history(owner) {
            history.observe_task(delta);
        }
    }

    /// Returns the history of an external framework, to record something in it.
    pub(crate) fn history(&mut self, framework: &ObjectKey) -> Option<&mut OfferHistory> {
        self.invalidate(framework);
        Some(&mut self.entries.get_mut(framework)?.history)
    }

    /// Has the demand of a framework that waits updated before anything is preempted for it.
    pub(crate) fn invalidate(&mut self, framework: &ObjectKey) {
        if self
            .entries
            .get(framework)
            .is_some_and(|demand| demand.source.is_some() || demand.has_pending)
        {
            self.outdated.insert(framework.clone());
        }
    }

    /// Whether the framework has launched a task, as far as this leader knows.
    pub(crate) fn has_launched(&self, framework: &ObjectKey) -> bool {
        self.entries
            .get(framework)
            .is_some_and(|demand| demand.history.has_launched())
    }

    /// Whether the framework has launched nothing, and has declined one of its latest offers.
    pub(crate) fn only_declines(&self, framework: &ObjectKey) -> bool {
        self.entries
            .get(framework)
            .is_some_and(|demand| demand.history.only_declines())
    }

    /// Whether some framework waits without an offer, and has neither launched a task nor responded to an offer.
    pub(crate) fn has_newcomer(&self, offers: &OfferIndex) -> bool {
        self.entries.iter().any(|(owner, demand)| {
            demand.source.is_some_and(is_guess)
                && !demand.placeholders.is_empty()
                && demand.history.is_untried()
                && offers.for_framework(owner).next().is_none()
        })
    }

    /// Returns the size of the framework's next task, or else of its last one.
    pub(crate) fn likely_size(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
    ) -> Option<Resources> {
        let launched = || self.entries.get(framework)?.history.launched_size(cache);
        self.known_size(framework).cloned().or_else(launched)
    }

    /// Notes that the framework has a new offer. Returns whether that is its turn: it waits, the offer
    /// may fit its next task, and it has not just declined as much.
    pub(crate) fn on_offer(&mut self, offer: &TrackedOffer) -> bool {
        let framework = &offer.target.framework;
        if let Some(history) = self.history(framework) {
            history.offer_count = history.offer_count.saturating_add(1);
        }
        let Some((demand, next)) = self
            .entries
            .get(framework)
            .and_then(|demand| Some((demand, demand.placeholders.first()?)))
        else {
            return false;
        };
        let resources = offer.resources.without_ports();
        (next.is_guess || resources.contains(&next.shape.resources))
            && !demand.history.has_seen(&resources, offer.created_at)
    }

    /// Returns the external frameworks that wait, in order, each with the request of its first
    /// placeholder and whether the size of that is a guess.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (&ObjectKey, &Arc<NextRequest>, bool)> {
        self.entries.iter().filter_map(|(owner, demand)| {
            Some((owner, demand.request.as_ref()?, is_guess(demand.source?)))
        })
    }

    /// Whether the framework has let its last offer expire, and is not taken to want anything that it
    /// is entitled to.
    #[must_use]
    pub(crate) fn is_hoarding(&self, framework: &ObjectKey) -> bool {
        self.entries.get(framework).is_some_and(|demand| {
            demand.history.expiries > 0
                && demand
                    .source
                    .is_none_or(|source| source == DemandSource::Agent)
        })
    }

    /// Returns how the size of the framework's waiting tasks is known, or `None` if it has none.
    #[must_use]
    pub(crate) fn source(&self, framework: &ObjectKey) -> Option<DemandSource> {
        self.entries.get(framework)?.source
    }

    /// Whether the framework has declined an offer that fits this unit, and has shown no new
    /// need since. Another agent would be declined too.
    #[must_use]
    pub(crate) fn has_declined(
        &self,
        cache: &ObjectCache,
        ledger: &Ledger,
        unit: &SchedulingUnit,
    ) -> bool {
        let demand = unit
            .tasks
            .first()
            .and_then(|task| self.entries.get(&task.framework));
        demand.is_some_and(|demand| demand.history.has_declined((cache, ledger), unit))
    }

    /// Whether the framework has lately declined an offer of the agent.
    #[must_use]
    pub(crate) fn has_declined_agent(
        &self,
        framework: &ObjectKey,
        agent: &str,
        now: UnixMillis,
    ) -> bool {
        let demand = self.entries.get(framework);
        demand.is_some_and(|demand| demand.history.has_declined_agent(agent, now))
    }

    /// Records why the owner's first task or placeholder waits.
    pub(crate) fn set_explanation(&mut self, owner: &ObjectKey, explanation: &Explanation) {
        if let Some(demand) = self.entries.get_mut(owner)
            && demand.next().is_some()
            && demand.explanation.as_ref() != Some(explanation)
        {
            demand.explanation = Some(explanation.clone());
            self.changed.insert(owner.clone());
        }
    }

    /// Returns why the owner's first task or placeholder waits.
    #[must_use]
    pub(crate) fn explanation(&self, owner: &ObjectKey) -> Option<&Explanation> {
        self.entries.get(owner)?.explanation.as_ref()
    }

    /// Returns the framework's latest offers that have ended, oldest first.
    #[must_use]
    pub(crate) fn last_offers(&self, framework: &ObjectKey) -> Vec<PastOffer> {
        self.entries
            .get(framework)
            .map(|demand| demand.history.last_offers())
            .unwrap_or_default()
    }

    /// Returns the size of the next task of a framework that waits, unless that is a guess.
    #[must_use]
    pub(crate) fn known_size(&self, framework: &ObjectKey) -> Option<&Resources> {
        let next = self.entries.get(framework)?.next()?;
        (!next.is_guess).then_some(&next.shape.resources)
    }

    /// Returns the `status.demand` of an external framework, without its last offers.
    #[must_use]
    pub(crate) fn status(&self, framework: &ObjectKey, now: UnixMillis) -> Option<DemandStatus> {
        let demand = self.entries.get(framework)?;
        let pending = demand.first_pending.as_ref().map_or(0, |(_, count)| *count);
        let size = demand.next().map(|task| task.shape.resources.to_list());
        Some(DemandStatus {
            size: size.unwrap_or_default(),
            source: demand.source,
            count: u32::try_from(demand.placeholders.len() + pending).unwrap_or(u32::MAX),
            waiting: demand.explanation.clone(),
            ..demand.history.status(now)
        })
    }

    /// Returns the owners whose status has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the time of the next step that the demands need.
    #[must_use]
    pub(crate) fn next_wake(&self, now: UnixMillis) -> Option<UnixMillis> {
        let pass_at = (self.is_stale || self.cursor.is_some()).then_some(self.next_pass);
        let status_at = (!self.changed.is_empty()).then_some(now + PASS_INTERVAL);
        [pass_at, status_at, self.timer_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the owners to update now: those that have changed, and the next part of the sweep.
    fn take_due(&mut self, now: UnixMillis) -> BTreeSet<ObjectKey> {
        let mut due = std::mem::take(&mut self.urgent);
        due.extend(std::iter::from_fn(|| self.outdated.pop_first()).take(OUTDATED_MAX));
        self.is_stale |= !self.outdated.is_empty();
        self.is_stale |= self.timer_at.take_if(|at| *at <= now).is_some();
        if now < self.next_pass || !self.is_stale && self.cursor.is_none() {
            return due;
        }
        self.next_pass = now + PASS_INTERVAL;
        if self.cursor.is_none() {
            (self.is_stale, self.fair_shares) = (false, FairShares::default());
        }
        let after = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let owners = self
            .entries
            .range((after, Bound::Unbounded))
            .take(DEMANDS_MAX);
        let owners: Vec<ObjectKey> = owners.map(|(owner, _)| owner.clone()).collect();
        self.cursor = owners.get(DEMANDS_MAX - 1).cloned();
        self.outdated
            .retain(|owner| owners.binary_search(owner).is_err());
        due.extend(owners);
        due
    }
}
