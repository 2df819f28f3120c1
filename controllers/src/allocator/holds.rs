//! `SoftHolds`: decides when the three kinds of soft hold (`soft_holds.rs`) are renewed and released.
//!
//! A soft hold keeps free capacity for work that cannot start yet. It is charged to nobody, and
//! other work may bypass it, for example if it ends in time.

use std::collections::BTreeSet;

use super::accounts::Accounts;
use super::pending_bindings::PendingBindings;
use crate::ledger::Ledger;
use crate::model::{CachedAgent, ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::queue::{SchedulingQueue, SchedulingUnit};
use crate::soft_holds::{DaemonHolds, ExpectedRuns, GuaranteeHolds, StarvationHolds};
use crate::time::UnixMillis;

/// The free capacity that is kept for guarantees, for the daemons of new hosts and for starved units.
#[derive(Debug, Default)]
pub(super) struct SoftHolds {
    guarantees: GuaranteeHolds,
    daemons: DaemonHolds,
    starvation: StarvationHolds,
}

impl SoftHolds {
    /// Returns a copy of the holds that rounds update.
    pub(super) fn copy(&self) -> Self {
        Self {
            guarantees: self.guarantees.clone(),
            daemons: DaemonHolds::default(),
            starvation: self.starvation.clone(),
        }
    }

    pub(super) const fn starvation(&self) -> &StarvationHolds {
        &self.starvation
    }

    pub(super) const fn starvation_mut(&mut self) -> &mut StarvationHolds {
        &mut self.starvation
    }

    /// Returns when a hold must next be updated.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        [self.daemons.next_wake(), self.starvation.next_wake()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Notices new hosts, whose daemons have yet to be placed.
    pub(super) fn observe_agent(&mut self, delta: &ObjectDelta<CachedAgent>, now: UnixMillis) {
        self.daemons.observe(delta, now);
    }

    /// Releases what was kept for the daemons that have been placed.
    pub(super) fn update_daemons(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        bindings: &PendingBindings,
        now: UnixMillis,
    ) {
        let being_bound = |agent: &str| bindings.tasks_on(agent).cloned().collect();
        self.daemons.update(cache, ledger, being_bound, now);
    }

    /// Renews the holds for guarantees and starved units. In a forecast, the cache is out of date for the
    /// `superseded` tasks.
    pub(super) fn start_round(
        &mut self,
        cache: &ObjectCache,
        queue: &SchedulingQueue,
        accounts: &mut Accounts,
        bindings: &PendingBindings,
        superseded: Option<&BTreeSet<ObjectKey>>,
        now: UnixMillis,
    ) {
        self.guarantees
            .update(cache, &accounts.shares, &mut accounts.ledger, now);
        if !self.starvation.needs_plan(queue, now) {
            return;
        }

        for framework in queue
            .frameworks()
            .filter_map(|key| cache.queued_framework(key))
        {
            accounts
                .shares
                .accrue_usage(&framework.key, &framework.pool);
        }

        // The plan depends on when runs end, including those that the cache does not show yet.
        let mut runs = ExpectedRuns::cached(cache, now);
        runs.superseded = superseded;
        for (task, binding) in bindings.iter() {
            let on_agent = runs.bound.entry(&binding.target.agent).or_default();
            on_agent.extend(binding.expected_run(cache, task, now));
        }

        // A starved unit also holds a part of its pool's limit. No agent changes when that is released, so
        // retry everything. Otherwise the tasks that it blocked would stay blocked.
        let has_replaced_holds =
            self.starvation
                .plan(&runs, &accounts.shares, queue, &mut accounts.ledger);
        if has_replaced_holds {
            accounts.mark_freed();
        }
    }

    /// Whether any capacity is kept for a guarantee.
    pub(super) fn has_guarantees(&self) -> bool {
        !self.guarantees.is_empty()
    }

    /// Moves the guarantee holds that `pool` has used on `agents` elsewhere. Returns false if it cannot.
    pub(super) fn relocate_guarantees(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        pool: &ObjectName,
        agents: &[ObjectName],
    ) -> bool {
        self.guarantees.relocate(cache, ledger, pool, agents)
    }

    /// Releases what was kept free for a pool that has just been given resources.
    pub(super) fn on_allocated(
        &mut self,
        cache: &ObjectCache,
        accounts: &mut Accounts,
        pool: &str,
    ) {
        self.guarantees
            .shrink(cache, &accounts.shares, &mut accounts.ledger, pool);
    }

    /// Releases what was kept free for a unit that has just been placed, and for its pool.
    pub(super) fn on_placed(
        &mut self,
        cache: &ObjectCache,
        accounts: &mut Accounts,
        pool: &str,
        unit: &SchedulingUnit,
    ) {
        self.on_allocated(cache, accounts, pool);
        self.starvation.on_placed(&mut accounts.ledger, unit);
    }
}
