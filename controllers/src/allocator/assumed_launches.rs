//! `AssumedLaunches`: the tasks of accepts that the allocator has allowed, and that may commit at any moment.
//!
//! Their offer stays charged for their resources. Here they count for everything else: affinity, ports, Pod
//! addresses and `maxRunning`. An accept commits only while its offer is open, so they count until the watch
//! shows them, or the offer has ended without them.

use std::sync::Arc;

use foldhash::HashMap;
use manifests::resources::Resources;

use super::Allocator;
use crate::ledger::ChargeOwner;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectDelta;

/// By the task's uid.
pub(super) type AssumedLaunches = HashMap<String, AssumedLaunch>;

#[derive(Debug)]
pub(super) struct AssumedLaunch {
    pub task: Arc<CachedTask>,
    pub offer: ObjectKey,
    pub agent: ObjectName,
    pub pool: ObjectName,
    /// Only its host ports.
    pub ports: Resources,
}

impl Allocator {
    /// Whether an accept of the task may commit.
    pub(crate) fn is_assumed(&self, task: &CachedTask) -> bool {
        self.assumed.contains_key(&task.meta.uid)
    }

    pub(super) fn assume_launch(&mut self, launch: AssumedLaunch) {
        let AssumedLaunch { task, agent, .. } = &launch;
        let uid = task.meta.uid.clone();
        self.ledger.add_task(agent, task);
        if task.has_address() {
            self.ledger.charge_address(agent);
        }
        if !launch.ports.is_zero() {
            self.ledger
                .charge(agent, &ChargeOwner::Task(uid.clone()), &None, &launch.ports);
        }
        self.count_running(task, Some(&launch.pool), true);
        if let Some(offer) = self.offers.get_mut(&launch.offer) {
            offer.assumed.insert(uid.clone());
        }
        self.assumed.insert(uid, launch);
    }

    fn forget_launch(&mut self, uid: &str) -> Option<AssumedLaunch> {
        let launch = self.assumed.remove(uid)?;
        let AssumedLaunch { task, agent, .. } = &launch;
        self.ledger.remove_task(agent, uid);
        if task.has_address() {
            self.ledger.release_address(agent);
        }
        if !launch.ports.is_zero() {
            self.ledger.release(
                agent,
                &ChargeOwner::Task(uid.to_owned()),
                &None,
                &launch.ports,
            );
        }
        self.count_running(task, Some(&launch.pool), false);
        if let Some(offer) = self.offers.get_mut(&launch.offer) {
            offer.assumed.remove(uid);
        }
        Some(launch)
    }

    /// Forgets the launches of an offer, and returns them.
    pub(super) fn take_launches(&mut self, offer: &ObjectKey) -> Vec<AssumedLaunch> {
        let uids = self
            .offers
            .get_mut(offer)
            .map(|it| std::mem::take(&mut it.assumed));
        uids.iter()
            .flatten()
            .filter_map(|uid| self.forget_launch(uid))
            .collect()
    }

    /// Requeues the tasks that an offer has ended without.
    pub(super) fn abandon_launches(&mut self, offer: &ObjectKey) {
        self.set_task_slots(offer, 0);
        for launch in self.take_launches(offer) {
            self.to_requeue.push(launch.task.key.clone());
            self.freed = true;
        }
    }

    /// Forgets the task's launch if it has taken effect, or never will.
    pub(super) fn resolve_launch(&mut self, delta: &ObjectDelta<CachedTask>) {
        for version in delta.versions() {
            let uid = &version.meta.uid;
            let Some(launch) = self.assumed.get(uid) else {
                continue;
            };
            let task = delta.new.as_ref().filter(|it| it.meta.uid == *uid);
            if task.is_none_or(|it| it.agent.is_some() || it.attempt > launch.task.attempt) {
                self.forget_launch(uid);
                self.freed |= task.is_none_or(|it| !it.is_active());
                self.to_requeue
                    .extend(task.filter(|it| it.is_pending()).map(|it| it.key.clone()));
            }
        }
    }

    /// Counts a task against its pool's `maxRunning`, or no longer.
    pub(super) fn count_running(
        &mut self,
        task: &CachedTask,
        pool: Option<&ObjectName>,
        is_add: bool,
    ) {
        if let Some(pool) = pool.filter(|_| !task.is_executor()) {
            self.shares.count_task(pool, is_add);
        }
    }
}
