//! The allocator. It works in rounds: it binds the tasks of built-in frameworks to agents, and offers
//! agent resources to external frameworks. [`Allocator`] passes events to the types that own the state.
//!
//! # One task
//!
//! 1. A pending task of a built-in framework waits in the [`SchedulingQueue`]. It is a *unit*, alone or
//!    with its gang.
//! 2. An [`AllocationRound`] serves the framework with the smallest share in [`Accounts`]. It chooses an
//!    agent that [`AgentAvailability`] has opened, outside what [`SoftHolds`] keeps for other work.
//! 3. [`PendingBindings`] charges the task at once, so that the next decision sees it, and builds the write.
//! 4. The watch shows the task as bound. The pending binding ends, and [`Accounts`] charges the task
//!    itself until it ends. If the write fails for good, the task returns to the queue.
//!
//! # One offer
//!
//! 1. [`ExternalFrameworks`] enters a framework in the same order, and names the agents worth checking.
//! 2. The round decides how much to offer. [`OfferTracker`] charges that as a draft, and publishes it as an
//!    Offer at the end of the round, unless [`OfferPacing`] delays it.
//! 3. The framework accepts. Before that commits, [`LaunchChecker`] applies the placement rules to its
//!    tasks, and the tracker assumes that they will start.
//! 4. The watch shows the tasks. The charge passes to them, and the tracker deletes the offer. An offer
//!    that is declined or expires leaves a decline filter, and [`Demands`] learns from each outcome.
//!
//! # One choice
//!
//! 1. An external scheduler reads the scores (`core/scores.rs`), and names an agent for a pending task.
//! 2. The task waits in the queue for that agent. From there on it is like a built-in one.
//!
//! # One preemption
//!
//! 1. A unit fits nowhere. If only idle offers are in a built-in task's way, the round places it anyway,
//!    and its binding waits until they are rescinded. [`AgentContention`] notices if that keeps happening.
//! 2. Otherwise the round blocks the unit. The preemptor (`preempt.rs`) runs next, evicts victims, and
//!    *nominates* their capacity: it holds it for the unit in the ledger.
//! 3. The victims end, and [`Accounts`] releases their charges, which makes another round due.
//! 4. That round places the [`ReadyNomination`] before anything else. It becomes a binding or an offer.
//!
//! # Invariant
//!
//! After every step, on each agent, task charges, offer charges and reservations together never exceed
//! the agent's capacity, apart from bindings that wait for an offer to be rescinded. The simulation's
//! audit verifies this from the objects.

mod accounts;
mod agents;
mod contention;
mod displacement;
mod externals;
mod forecast;
mod holds;
mod launch_check;
mod observe;
mod offer_pacing;
mod offers;
mod outdated;
mod pending_bindings;
mod reservations;
mod round;
mod volumes;

use std::collections::BTreeSet;

use stoa_manifests::duration::Span;

use self::accounts::Accounts;
use self::agents::AgentAvailability;
use self::contention::AgentContention;
use self::forecast::ForecastRecord;
use self::holds::SoftHolds;
use self::offer_pacing::OfferPacing;
use self::offers::{OfferContext, OfferTracker};
use self::round::AllocationRound;
use crate::demand::Demands;
use crate::effect::QueuedWrite;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::preempt::ReadyNomination;
use crate::queue::SchedulingQueue;
use crate::soft_holds::StarvationHolds;
use crate::time::UnixMillis;
use crate::tracked_offers::OfferIndex;

pub(crate) use displacement::{DisplacementCost, Displacer};
pub(crate) use externals::ExternalFrameworks;
pub(crate) use forecast::{PlannedStart, StartForecast};
pub(crate) use launch_check::{CheckedLaunch, LaunchChecker, LaunchObstacle};
pub(crate) use offers::{DeclineFilters, describe_offer};
pub(crate) use pending_bindings::PendingBindings;

/// The allocator's in-memory state. A new leader rebuilds it from list requests.
#[derive(Debug, Default)]
pub struct Allocator {
    accounts: Accounts,
    agents: AgentAvailability,
    holds: SoftHolds,
    pending_bindings: PendingBindings,
    offers: OfferTracker,
    pacing: OfferPacing,
    externals: ExternalFrameworks,
    contention: AgentContention,
    demands: Demands,
    /// Whether another round is needed.
    dirty: bool,
    /// Set in the copy that a forecast runs. It makes no writes and no offers.
    forecast: Option<ForecastRecord>,
    /// The time of the current event or step.
    now: UnixMillis,
}

/// The state that the preemptor, the demands and the reconcilers borrow between rounds.
pub(crate) struct AllocatorParts<'a> {
    pub ledger: &'a mut Ledger,
    pub shares: &'a mut Shares,
    pub starvation: &'a mut StarvationHolds,
    pub demands: &'a mut Demands,
    pub offers: &'a mut OfferIndex,
    pub filters: &'a DeclineFilters,
    pub externals: &'a ExternalFrameworks,
    pub pending_bindings: &'a PendingBindings,
}

impl Allocator {
    /// Creates the allocator for one controller run in one epoch. Offer names include both `epoch`
    /// and `run`, so they are unique across runs.
    #[must_use]
    pub fn new(epoch: u64, run: u64, offer_timeout: Span) -> Self {
        let offer_name_prefix = format!("offer-{epoch}-{:x}-", run & 0xffff_ffff);
        Self {
            offers: OfferTracker::new(offer_name_prefix, offer_timeout),
            ..Self::default()
        }
    }

    /// Sets the time of the changes that follow.
    pub(crate) fn set_time(&mut self, now: UnixMillis) {
        self.now = now;
        self.accounts.shares.set_time(now);
    }

    /// Runs one round. Returns the writes that bind tasks and create offers, and the indexes of the
    /// nominations that did not fit.
    pub(crate) fn run_round(
        &mut self,
        cache: &ObjectCache,
        queue: &mut SchedulingQueue,
        ready: &[ReadyNomination],
        now: UnixMillis,
    ) -> (Vec<QueuedWrite>, Vec<usize>) {
        self.dirty = false;
        AllocationRound::start(self, cache, queue, now).run(ready)
    }

    /// Makes a round due.
    pub(crate) const fn request_round(&mut self) {
        self.dirty = true;
    }

    /// Makes a round due that also retries everything that is blocked.
    pub(crate) const fn mark_freed(&mut self) {
        self.accounts.mark_freed();
    }

    /// Checks the timer of the starved units, and returns whether a round is due.
    pub(crate) fn poll_round_due(&mut self) -> bool {
        self.dirty |= self.holds.starvation_mut().take_due(self.now);
        self.dirty || self.accounts.has_freed_capacity()
    }

    /// Returns the earliest time at which an offer, a filter, a hold or a backoff expires.
    pub fn next_wake(&self) -> Option<UnixMillis> {
        let times = [
            self.offers.next_wake(),
            self.pacing.next_wake(),
            self.holds.next_wake(),
            self.pending_bindings.next_wake(),
            self.externals.next_wake(),
            self.contention.next_wake(),
        ];
        times.into_iter().flatten().min()
    }

    /// Ends the offers, filters and backoffs that have expired.
    pub(crate) fn expire(&mut self, now: UnixMillis) -> Vec<QueuedWrite> {
        let mut writes = self.offers.expire(&mut self.demands, now);
        let filters = self.offers.expire_filters(&mut self.accounts.ledger, now);
        self.dirty |= !filters.is_empty();
        writes.extend(self.rescind_all(outdated::by_expired_filters(self.offers(), &filters)));
        // An agent that is no longer contended can be offered whole again.
        for agent in self.contention.expire(now) {
            self.accounts.ledger.mark_changed(&agent);
        }
        self.dirty |= self.pacing.expire(now);
        self.dirty |= self.externals.expire(&mut self.accounts, now);
        writes
    }

    /// Rescinds these offers.
    pub(crate) fn rescind_all(&mut self, unwanted: Vec<ObjectKey>) -> Vec<QueuedWrite> {
        self.offers
            .rescind_all(&mut self.demands, unwanted, self.now)
    }

    /// Rescinds the offers on which the `maxRunning` of the pool would now refuse a launch.
    pub(crate) fn rescind_at_cap(&mut self, cache: &ObjectCache, pool: &str) -> Vec<QueuedWrite> {
        self.rescind_all(outdated::by_cap(cache, self.offers(), self.shares(), pool))
    }

    /// Recomputes the charges of accepted offers, and deletes those that have settled.
    pub(crate) fn recharge_changed(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        let (offers, mut context) = self.offers_with_context(cache);
        offers.recharge_changed(&mut context)
    }

    /// Returns the writes of the conflicted and deferred bindings that are due.
    pub(crate) fn resend_bindings(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        self.pending_bindings
            .resend_due(&mut self.accounts, cache, self.offers.index(), self.now)
    }

    /// Returns the tasks whose binding or launch has failed.
    pub(crate) fn take_requeued(&mut self) -> Vec<ObjectKey> {
        self.accounts.take_requeued()
    }

    /// Releases what was kept for the daemons that have been placed.
    pub(crate) fn update_daemon_holds(&mut self, cache: &ObjectCache) {
        self.holds.update_daemons(
            cache,
            &mut self.accounts.ledger,
            &self.pending_bindings,
            self.now,
        );
    }

    /// Applies the changed node ports of Services, and rescinds the offers of those ports.
    pub(crate) fn sync_node_ports(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        let outdated =
            self.agents
                .sync_node_ports(cache, &mut self.accounts.ledger, self.offers.index());
        self.rescind_all(outdated)
    }

    /// Closes the agents that their groups are about to remove, and rescinds their offers.
    pub(crate) fn set_retiring(
        &mut self,
        cache: &ObjectCache,
        agents: BTreeSet<ObjectName>,
    ) -> Vec<QueuedWrite> {
        let outdated = self.agents.set_retiring(
            cache,
            &mut self.accounts.ledger,
            self.offers.index(),
            agents,
        );
        self.rescind_all(outdated)
    }

    /// Delays a new leader's first round until the offers of the previous one are rescinded.
    pub(crate) fn await_inherited_offers(&mut self) {
        self.offers.await_inherited_offers(self.now);
    }

    const fn offers_with_context<'a>(
        &'a mut self,
        cache: &'a ObjectCache,
    ) -> (&'a mut OfferTracker, OfferContext<'a>) {
        let context = OfferContext {
            cache,
            accounts: &mut self.accounts,
            demands: &mut self.demands,
            bindings: &mut self.pending_bindings,
            now: self.now,
        };
        (&mut self.offers, context)
    }
}

/// Access for the other controllers.
impl Allocator {
    /// Returns each agent's capacity, charges, reservations and free resources.
    pub const fn ledger(&self) -> &Ledger {
        &self.accounts.ledger
    }

    /// Returns the allocation of each framework and pool.
    pub const fn shares(&self) -> &Shares {
        &self.accounts.shares
    }

    /// Returns all tracked offers.
    pub const fn offers(&self) -> &OfferIndex {
        self.offers.index()
    }

    /// Returns the bindings that the watch has not confirmed yet.
    pub const fn pending_bindings(&self) -> &PendingBindings {
        &self.pending_bindings
    }

    /// Returns the holds of starved units.
    pub(crate) const fn starvation(&self) -> &StarvationHolds {
        self.holds.starvation()
    }

    /// Returns what external frameworks and reservations wait for.
    pub(crate) const fn demands(&self) -> &Demands {
        &self.demands
    }

    /// Returns the frameworks with an external scheduler.
    pub(crate) const fn externals(&self) -> &BTreeSet<ObjectKey> {
        self.externals.frameworks()
    }

    /// Returns the shares, to configure them.
    pub const fn shares_mut(&mut self) -> &mut Shares {
        &mut self.accounts.shares
    }

    /// Returns the demands, to update them.
    pub(crate) const fn demands_mut(&mut self) -> &mut Demands {
        &mut self.demands
    }

    /// Borrows several parts at once.
    pub(crate) const fn parts(&mut self) -> AllocatorParts<'_> {
        let (offers, filters) = self.offers.parts();
        AllocatorParts {
            ledger: &mut self.accounts.ledger,
            shares: &mut self.accounts.shares,
            starvation: self.holds.starvation_mut(),
            demands: &mut self.demands,
            offers,
            filters,
            externals: &self.externals,
            pending_bindings: &self.pending_bindings,
        }
    }

    /// Whether capacity may have been freed since the last round.
    pub(crate) fn has_freed_capacity(&self) -> bool {
        self.accounts.has_freed_capacity()
    }

    /// Whether rounds wait for the offers of an earlier leader to be rescinded.
    pub(crate) const fn awaits_inherited_offers(&self) -> bool {
        self.offers.awaits_inherited_offers()
    }

    /// Whether an accept of the task may commit.
    pub(crate) fn is_assumed(&self, task: &CachedTask) -> bool {
        self.offers.is_assumed(task)
    }

    /// Whether the agent is closed because its group is about to remove it.
    pub(crate) fn is_retiring(&self, agent: &str) -> bool {
        self.agents.is_retiring(agent)
    }

    /// Whether a task that does not fit may have a shorter one in its class that does.
    #[must_use]
    pub(crate) fn allows_backfill(&self) -> bool {
        self.ledger().has_bookings() || !self.starvation().units().is_empty()
    }
}
