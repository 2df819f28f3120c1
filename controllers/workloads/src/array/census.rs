//! `TaskCensus`: the pilots of each array, and counts that would otherwise need a scan of all Tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_client::kind_cache::ObjectDelta;
use stoa_manifests::kinds::{Framework, Scheduler};
use stoa_manifests::lifecycle::TaskState;

use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey};

#[derive(Debug, Default)]
pub(super) struct TaskCensus {
    /// By the uid of their Job, and their name. Unlike an owner reference, a pilot's spec stays.
    pilots: BTreeMap<String, BTreeMap<String, Arc<EndpointTask>>>,
    /// The keys of `pilots`, by the name of their Job. A name has several after it was used again.
    job_uids: BTreeMap<ObjectKey, BTreeSet<String>>,
    /// The Tasks that wait for capacity, by the uid of their array. That of other Tasks is empty.
    waiting: KeyCounts,
    /// The same Tasks, by their namespace.
    waiting_in_namespace: KeyCounts,
    /// The pending pilots of each namespace, and those that have not ended.
    pending: KeyCounts,
    live: KeyCounts,
    /// The number of pilots that each array's plan in flight creates.
    creating: BTreeMap<ObjectKey, usize>,
    /// The demand of each array that has a pending pilot, and the number of arrays with each demand.
    demands: BTreeMap<ObjectKey, String>,
    demand_counts: KeyCounts,
    frameworks_wanting_offers: BTreeSet<ObjectKey>,
}

/// Counts that are not zero.
#[derive(Debug, Default)]
struct KeyCounts(BTreeMap<String, usize>);

impl KeyCounts {
    fn add(&mut self, key: &str, change: isize) {
        let count = self.get(key).saturating_add_signed(change);
        if count == 0 {
            self.0.remove(key);
        } else {
            self.0.insert(key.to_owned(), count);
        }
    }

    fn get(&self, key: &str) -> usize {
        self.0.get(key).copied().unwrap_or(0)
    }
}

impl TaskCensus {
    pub(super) fn on_task(&mut self, change: &ObjectDelta<EndpointTask>) {
        if let Some(old) = &change.old {
            self.count(old, -1);
        }
        if let Some(new) = &change.new {
            self.count(new, 1);
        }

        let task = change.latest();
        let Some(pilot) = &task.pilot else {
            return;
        };
        let siblings = self.pilots.entry(pilot.spec.job_uid.clone()).or_default();
        match &change.new {
            Some(new) => siblings.insert(task.name().to_owned(), Arc::clone(new)),
            None => siblings.remove(task.name()),
        };

        let job = ObjectKey::new(task.namespace(), &pilot.spec.job);
        if siblings.is_empty() {
            self.pilots.remove(&pilot.spec.job_uid);
            let mut uids = self.job_uids.remove(&job).unwrap_or_default();
            uids.remove(&pilot.spec.job_uid);
            if !uids.is_empty() {
                self.job_uids.insert(job, uids);
            }
        } else {
            let uids = self.job_uids.entry(job).or_default();
            uids.insert(pilot.spec.job_uid.clone());
        }
    }

    fn count(&mut self, task: &EndpointTask, change: isize) {
        let array = task.pilot.as_ref().map(|pilot| pilot.spec.job_uid.as_str());
        if task.awaits_capacity() {
            self.waiting.add(array.unwrap_or_default(), change);
            self.waiting_in_namespace.add(task.namespace(), change);
        }
        if array.is_none() || task.status.state.is_terminal() {
            return;
        }
        self.live.add(task.namespace(), change);
        if task.status.state == TaskState::Pending {
            self.pending.add(task.namespace(), change);
        }
    }

    pub(super) fn on_framework(&mut self, change: &ObjectDelta<Framework>) {
        let key = change.latest().key();
        if change.new.as_deref().is_some_and(wants_offers) {
            self.frameworks_wanting_offers.insert(key);
        } else {
            self.frameworks_wanting_offers.remove(&key);
        }
    }

    pub(super) fn set_creating(&mut self, array: &ObjectKey, count: usize) {
        if count == 0 {
            self.creating.remove(array);
        } else {
            self.creating.insert(array.clone(), count);
        }
    }

    pub(super) fn set_demand(&mut self, array: &ObjectKey, demand: Option<&str>) {
        if let Some(old) = self.demands.remove(array) {
            self.demand_counts.add(&old, -1);
        }
        if let Some(new) = demand {
            self.demands.insert(array.clone(), new.to_owned());
            self.demand_counts.add(new, 1);
        }
    }

    /// Whether an array with this demand has a pending pilot.
    pub(super) fn is_awaited(&self, demand: &str) -> bool {
        self.demand_counts.get(demand) > 0
    }

    pub(super) fn pilots<'a>(
        &'a self,
        job_uid: &str,
    ) -> impl Iterator<Item = &'a EndpointTask> + use<'a> {
        let pilots = self.pilots.get(job_uid).into_iter();
        pilots.flat_map(BTreeMap::values).map(Arc::as_ref)
    }

    /// Returns a pilot that may still run indexes of an earlier array of this name.
    pub(super) fn predecessor(&self, job: &ObjectKey, uid: &str) -> Option<&EndpointTask> {
        let earlier = self.job_uids.get(job)?.iter().filter(|other| *other != uid);
        let mut pilots = earlier.flat_map(|other| self.pilots(other));
        pilots.find(|pilot| pilot.status.state.is_active())
    }

    /// Whether other work than this array's might use the capacity of its pilots.
    pub(super) fn do_others_wait(&self, job_uid: &str) -> bool {
        let mut waiting = self.waiting.0.keys();
        waiting.any(|array| array != job_uid) || !self.frameworks_wanting_offers.is_empty()
    }

    /// Whether other work of this array's namespace waits for capacity.
    pub(super) fn do_others_wait_in(&self, namespace: &str, job_uid: &str) -> bool {
        self.waiting_in_namespace.get(namespace) > self.waiting.get(job_uid)
    }

    /// Returns the number of a namespace's pending pilots, with those that are being created.
    pub(super) fn pending_pilots(&self, namespace: &str) -> usize {
        self.pending.get(namespace) + self.being_created(namespace)
    }

    /// Returns the number of a namespace's pilots that have not ended, with those that are being created.
    pub(super) fn live_pilots(&self, namespace: &str) -> usize {
        self.live.get(namespace) + self.being_created(namespace)
    }

    fn being_created(&self, namespace: &str) -> usize {
        let plans = self.creating.iter();
        let own = plans.filter(|(array, _)| array.namespace == namespace);
        own.map(|(_, count)| count).sum()
    }
}

fn wants_offers(framework: &Framework) -> bool {
    let spec = &framework.spec;
    let status = framework.status.as_ref();
    let is_external = spec.scheduler == Scheduler::External || spec.mesos.is_some();
    if !is_external || status.is_some_and(|status| status.ended_at.is_some()) {
        return false;
    }
    spec.demand.as_ref().is_none_or(|demand| !demand.suppressed)
}
