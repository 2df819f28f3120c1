//! Assumed launches: the tasks of accepts that the allocator has allowed, and that may commit at any moment.
//!
//! Their offer stays charged for their resources. Here they count for everything else: affinity, ports, Pod
//! addresses and `maxRunning`. An accept commits only while its offer is open, so they count until the watch
//! shows them, or the offer has ended without them.

use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::OfferTracker;
use crate::allocator::accounts::Accounts;
use crate::ledger::ChargeOwner;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectDelta;
use crate::time::UnixMillis;

/// How long an allowed accept has to commit. Its offer is then rescinded, which settles the outcome.
const COMMIT_TIMEOUT: Span = Span::from_secs(10);

#[derive(Debug)]
pub(crate) struct AssumedLaunch {
    pub task: Arc<CachedTask>,
    pub offer: ObjectKey,
    pub agent: ObjectName,
    pub pool: ObjectName,
    /// Only its host ports.
    pub ports: Resources,
}

impl OfferTracker {
    /// Whether an accept of the task may commit.
    pub(crate) fn is_assumed(&self, task: &CachedTask) -> bool {
        self.assumed.contains_key(&task.meta.uid)
    }

    /// Returns the tasks of the accepts that may commit, in no order.
    pub(crate) fn assumed_tasks(&self) -> impl Iterator<Item = &CachedTask> {
        self.assumed.values().map(|launch| &*launch.task)
    }

    /// Counts a task as running on its agent, apart from the resources that its offer is charged.
    pub(crate) fn assume_launch(&mut self, accounts: &mut Accounts, launch: AssumedLaunch) {
        let AssumedLaunch { task, agent, .. } = &launch;
        let uid = task.meta.uid.clone();
        accounts.ledger.add_task(agent, task);
        if task.has_address() {
            accounts.ledger.charge_address(agent);
        }
        if !launch.ports.is_zero() {
            accounts
                .ledger
                .charge(agent, &ChargeOwner::Task(uid.clone()), &None, &launch.ports);
        }
        accounts.count_running(task, Some(&launch.pool), true);
        if let Some(offer) = self.index.get_mut(&launch.offer) {
            offer.assumed.insert(uid.clone());
        }
        self.assumed.insert(uid, launch);
    }

    /// Marks an offer whose accept was allowed, and limits how long that may take to commit. `waiting` is
    /// what its waiting launches request.
    pub(crate) fn await_commit(
        &mut self,
        key: &ObjectKey,
        waiting: Option<Resources>,
        now: UnixMillis,
    ) {
        let Some(offer) = self.index.get_mut(key) else {
            return;
        };
        offer.waiting = waiting.map(Box::new);
        if !std::mem::replace(&mut offer.is_reviewed, true) {
            self.index.set_expiry(key, now + COMMIT_TIMEOUT);
        }
    }

    fn forget_launch(&mut self, accounts: &mut Accounts, uid: &str) -> Option<AssumedLaunch> {
        let launch = self.assumed.remove(uid)?;
        let AssumedLaunch { task, agent, .. } = &launch;
        accounts.ledger.remove_task(agent, uid);
        if task.has_address() {
            accounts.ledger.release_address(agent);
        }
        if !launch.ports.is_zero() {
            accounts.ledger.release(
                agent,
                &ChargeOwner::Task(uid.to_owned()),
                &None,
                &launch.ports,
            );
        }
        accounts.count_running(task, Some(&launch.pool), false);
        if let Some(offer) = self.index.get_mut(&launch.offer) {
            offer.assumed.remove(uid);
        }
        Some(launch)
    }

    /// Forgets the launches of an offer, and returns them.
    pub(crate) fn take_launches(
        &mut self,
        accounts: &mut Accounts,
        offer: &ObjectKey,
    ) -> Vec<AssumedLaunch> {
        let uids = self
            .index
            .get_mut(offer)
            .map(|offer| std::mem::take(&mut offer.assumed));
        uids.iter()
            .flatten()
            .filter_map(|uid| self.forget_launch(accounts, uid))
            .collect()
    }

    /// Requeues the tasks that are still assumed when their offer ends. They were never launched.
    pub(super) fn abandon_launches(&mut self, accounts: &mut Accounts, offer: &ObjectKey) {
        for launch in self.take_launches(accounts, offer) {
            accounts.requeue(launch.task.key.clone());
            accounts.mark_freed();
        }
    }

    /// Forgets the task's launch if it has taken effect, or never will.
    pub(crate) fn resolve_launch(
        &mut self,
        accounts: &mut Accounts,
        delta: &ObjectDelta<CachedTask>,
    ) {
        for version in delta.versions() {
            let uid = &version.meta.uid;
            let Some(launch) = self.assumed.get(uid) else {
                continue;
            };
            let task = delta.new.as_ref().filter(|task| task.meta.uid == *uid);
            if task.is_none_or(|task| task.agent.is_some() || task.attempt > launch.task.attempt) {
                self.forget_launch(accounts, uid);
                if task.is_none_or(|task| !task.is_active()) {
                    accounts.mark_freed();
                }
                // The run started and ended before the watch showed it, and the task waits for another.
                if let Some(task) = task
                    && task.is_pending()
                {
                    accounts.requeue(task.key.clone());
                }
            }
        }
    }
}
