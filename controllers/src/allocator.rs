//! The allocator. It works in rounds: it offers agent resources to external frameworks, and binds
//! the tasks of built-in frameworks to agents. An offer or binding stays charged until the watch
//! shows that its tasks are bound to their agent.
//!
//! Invariant after every step: on each agent, task charges, offer charges and reservations together
//! never exceed the agent's capacity, apart from bindings that are not sent before an offer is gone
//! (`displace.rs`). The simulation's audit verifies this from the objects.
//!
//! Read `round.rs` first, then `pending_bindings.rs` for built-in frameworks, and `lifecycle.rs`
//! and `launch_check.rs` for external ones.

mod assumed_launches;
mod backfill;
mod binding;
mod displace;
mod draft;
mod dropped;

mod externals;
mod filters;
mod forecast;
mod gang;
mod grant;
mod launch_check;
mod lifecycle;
mod node_ports;
mod observe;
mod offer_sizes;

mod pending_bindings;

mod reservations;
mod retiring;
mod revocable;
mod round;
mod shared;
mod turn;
mod unit_offers;
mod volumes;
mod write_results;

use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::Resources;

pub(crate) use filters::DeclineFilters;
pub(crate) use forecast::{PlannedStart, StartForecast};
pub(crate) use launch_check::{CheckedLaunch, LaunchObstacle};

pub(crate) use pending_bindings::PendingBindings;

use self::assumed_launches::AssumedLaunches;
use self::externals::ExternalOfferState;
use self::forecast::ForecastRecord;
use crate::demand::Demands;
use crate::fairness::Shares;
use crate::ledger::{ChargeOwner, ChargeTarget, Ledger, split_by_source};
use crate::model::{ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::ObjectCache;
use crate::soft_holds::{DaemonHolds, GuaranteeHolds, StarvationHolds};
use crate::tracked_offers::{OfferIndex, OfferState, TrackedOffer};

/// The allocator's in-memory state. A new leader rebuilds it from list requests.
#[derive(Debug, Default)]
pub struct Allocator {
    /// Each agent's capacity, charges, reservations and free resources.
    pub ledger: Ledger,
    /// The allocation of each framework and pool, and the DRF order.
    pub shares: Shares,
    /// The free capacity that is kept for guarantees.
    guarantee_holds: GuaranteeHolds,
    /// The capacity that is kept for the daemons of new hosts.
    daemon_holds: DaemonHolds,
    /// The capacity that is held for starved tasks.
    pub(crate) starvation: StarvationHolds,
    /// All tracked offers, including those of earlier leaders.
    pub offers: OfferIndex,
    /// Bindings of built-in frameworks' tasks that the watch has not confirmed yet.
    pub pending_bindings: PendingBindings,
    /// The tasks of allowed accepts that the watch has not shown yet.
    assumed: AssumedLaunches,
    /// Active decline filters.
    pub filters: DeclineFilters,
    /// Frameworks with an external scheduler.
    pub externals: BTreeSet<ObjectKey>,
    /// External frameworks that opted in to shared offers.
    sharers: BTreeSet<ObjectKey>,
    external_state: ExternalOfferState,
    /// Frameworks whose offers the server rejected, and when their backoff ends.
    backoff_until: BTreeMap<ObjectKey, u64>,
    /// What external frameworks and reservations wait for.
    pub(crate) demands: Demands,
    /// Agents that their groups are about to remove. They are closed, like cordoned ones.
    retiring: BTreeSet<ObjectName>,
    /// Finished offers whose deletion was rejected, and when to retry it.
    removal_retries: BTreeMap<ObjectKey, u64>,
    /// Accepted offers whose tasks have changed since the last step.
    changed_offers: BTreeSet<ObjectKey>,
    /// While set, no round runs: until then at most, the offers of an earlier leader are being rescinded.
    pub(crate) inherited_until_ms: Option<u64>,
    /// Whether the node ports of Services have changed since the last step.
    has_stale_node_ports: bool,
    /// Tasks whose binding failed and that must be requeued.
    pub to_requeue: Vec<ObjectKey>,
    /// Set if limits, guarantees or pools changed since the last round, or a charge was released.
    pub freed: bool,
    /// The ledger stamp at the end of the last round.
    last_stamp: u64,
    /// The cluster's free resources at the end of the last round.
    free: Resources,
    /// Whether another round is needed.
    pub dirty: bool,
    /// Set in the copy that a forecast runs. It makes no writes and no offers.
    forecast: Option<ForecastRecord>,
    offer_name_prefix: String,
    sequence: u64,
    offer_timeout_ms: u64,
    /// The time of the current event or step.
    now_ms: u64,
}

impl Allocator {
    /// Creates the allocator for one controller run in one epoch. Offer names include both `epoch`
    /// and `run`, so they are unique across runs.
    #[must_use]
    pub fn new(epoch: u64, run: u64, offer_timeout_ms: u64) -> Self {
        let offer_name_prefix = format!("offer-{epoch}-{:x}-", run & 0xffff_ffff);
        Self {
            offer_name_prefix,
            offer_timeout_ms,
            ..Self::default()
        }
    }

    /// Sets the time of the changes that follow.
    pub(crate) fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.shares.set_time(now_ms);
    }

    /// Returns the earliest time at which an offer, a decline filter or a backoff expires.
    #[must_use]
    pub fn next_ms(&self) -> Option<u64> {
        let backoffs = self
            .backoff_until
            .values()
            .chain(self.removal_retries.values());
        let backoff_end = backoffs.min().copied();
        let times = [
            self.offers.next_ms(),
            self.filters.next_ms(),
            self.daemon_holds.next_ms(),
            self.pending_bindings.next_ms(),
            self.starvation.next_ms(),
            self.external_state.next_ms(),
            backoff_end,
            self.inherited_until_ms,
        ];
        times.into_iter().flatten().min()
    }

    /// Releases what was kept for the daemons that have been placed.
    pub(crate) fn update_daemon_holds(&mut self, cache: &ObjectCache) {
        let binding = |agent: &str| self.pending_bindings.tasks_on(agent).cloned().collect();
        self.daemon_holds
            .update(cache, &mut self.ledger, binding, self.now_ms);
    }

    /// Whether capacity may have been freed since the last round.
    #[must_use]
    pub(crate) fn has_freed_capacity(&self) -> bool {
        self.freed || self.last_stamp < self.ledger.stamp()
    }

    fn charge(
        &mut self,
        target: &ChargeTarget,
        reserved: &ReservedParts,
        owner: &ChargeOwner,
        amount: &Resources,
    ) {
        split_by_source(amount, (reserved, &target.source), |source, part| {
            self.ledger.charge(&target.agent, owner, source, part);
        });
        self.shares.add(target, amount);
    }

    fn release(
        &mut self,
        target: &ChargeTarget,
        reserved: &ReservedParts,
        owner: &ChargeOwner,
        amount: &Resources,
    ) {
        split_by_source(amount, (reserved, &target.source), |source, part| {
            self.ledger.release(&target.agent, owner, source, part);
        });
        self.shares.sub(target, amount);

        self.freed = true;
    }

    /// Sets an offer's charge to `due`, replacing the previous charge.
    fn charge_offer(&mut self, key: &ObjectKey, due: &Resources) {
        let Some(entry) = self.offers.get_mut(key).filter(|e| e.charged != *due) else {
            return;
        };
        let before = std::mem::replace(&mut entry.charged, due.clone());
        let reserved = entry.reserved.clone();
        let reserved_before = std::mem::replace(&mut entry.charged_reserved, reserved.clone());
        let target = entry.target.clone();
        let owner = ChargeOwner::Offer(key.clone());
        let freed = self.freed || !due.contains(&before);
        // Most offers are charged once and released once, in full.
        if !before.is_zero() {
            self.release(&target, &reserved_before, &owner, &before);
        }
        if !due.is_zero() {
            self.charge(&target, &reserved, &owner, due);
        }
        self.freed = freed;
    }
}
