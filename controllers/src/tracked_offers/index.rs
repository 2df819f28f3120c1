//! `OfferIndex`: all offers that are outstanding or not yet settled.
//!
//! Offers and tasks arrive on separate watches, so an acceptance and the binding of its tasks may
//! be observed in either order. An offer therefore stays charged for each task it launched until
//! that task's attempt appears on the task watch. An *early* task is one whose binding is observed
//! before the acceptance. Its resources are subtracted from the offer's charge, so that nothing is
//! counted twice.

use std::collections::BTreeSet;

use foldhash::HashMap;
use stoa_manifests::kinds::Launched;
use stoa_manifests::resources::Resources;

use super::entry::{OfferState, TrackedOffer};
use crate::ledger::ChargeTarget;
use crate::model::InternedMap;
use crate::model::{ObjectKey, ObjectName};
use crate::time::{TimerQueue, UnixMillis};

/// All unsettled offers, indexed by agent, framework and launched task.
#[derive(Debug, Default)]
pub struct OfferIndex {
    entries: InternedMap<ObjectKey, TrackedOffer>,
    launched: HashMap<String, ObjectKey>,
    early_tasks: HashMap<String, ObjectKey>,
    /// Sorted. Most agents have one offer, for which a set would take ten times the memory.
    agents: HashMap<ObjectName, Vec<ObjectKey>>,
    frameworks: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The offers to frameworks without a scheduler.
    unattended: BTreeSet<ObjectKey>,
    /// Expiry times of the outstanding offers.
    expiries: TimerQueue<ObjectKey>,
}

impl OfferIndex {
    /// Returns the offer with this key.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<&TrackedOffer> {
        self.entries.get(key)
    }

    /// Returns the offer for modification. Its framework and agent must not be changed.
    pub fn get_mut(&mut self, key: &ObjectKey) -> Option<&mut TrackedOffer> {
        self.entries.get_mut(key)
    }

    /// Returns all offers, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = &TrackedOffer> {
        self.entries.values()
    }

    /// Returns the offers that have not expired, those that expire first at the front.
    pub(crate) fn by_expiry(&self) -> impl Iterator<Item = &TrackedOffer> {
        self.expiries.keys().filter_map(|key| self.entries.get(key))
    }

    /// Returns the offers that were made to frameworks without a scheduler.
    pub(crate) fn unattended(&self) -> impl Iterator<Item = &TrackedOffer> {
        let keys = self.unattended.iter();
        keys.filter_map(|key| self.entries.get(key))
    }

    /// Whether there are no offers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the offers of an agent.
    pub fn on_agent(&self, agent: &str) -> impl Iterator<Item = &TrackedOffer> {
        let keys = self.agents.get(agent);
        keys.into_iter()
            .flatten()
            .filter_map(|key| self.entries.get(key))
    }

    /// Returns the offers made to a framework.
    pub fn for_framework(&self, framework: &ObjectKey) -> impl Iterator<Item = &TrackedOffer> {
        let keys = self.frameworks.get(framework);
        keys.into_iter()
            .flatten()
            .filter_map(|key| self.entries.get(key))
    }

    /// Adds an offer.
    pub fn insert(&mut self, entry: TrackedOffer) {
        let same_agent = self.agents.entry(entry.target.agent.clone());
        let same_agent = same_agent.or_insert_with(|| Vec::with_capacity(1));
        if let Err(at) = same_agent.binary_search(&entry.key) {
            same_agent.insert(at, entry.key.clone());
        }
        let same_framework = self.frameworks.entry(entry.target.framework.clone());
        same_framework.or_default().insert(entry.key.clone());
        if entry.is_unattended {
            self.unattended.insert(entry.key.clone());
        }
        self.expiries.insert(entry.expires_at, entry.key.clone());
        self.entries.insert(&entry.key.clone(), entry);
    }

    /// Sets an offer's expiry time.
    pub fn set_expiry(&mut self, key: &ObjectKey, until: UnixMillis) {
        if let Some(entry) = self.entries.get_mut(key) {
            self.expiries.remove(entry.expires_at, key.clone());
            entry.expires_at = until;
            self.expiries.insert(until, key.clone());
        }
    }

    /// Returns the offers that have expired by `now`. Each is returned only once.
    pub(crate) fn pop_expired(&mut self, now: UnixMillis) -> Vec<ObjectKey> {
        std::iter::from_fn(|| self.expiries.pop_due(now)).collect()
    }

    /// Any phase → Closed. Unlinks the offer from the tasks it launched.
    pub fn close(&mut self, key: &ObjectKey) -> Option<&mut TrackedOffer> {
        let entry = self.entries.get_mut(key)?;
        self.expiries.remove(entry.expires_at, key.clone());
        if let OfferState::Accepted(launched) =
            std::mem::replace(&mut entry.phase, OfferState::Closed)
        {
            for task in launched {
                // The task's next attempt may already belong to another offer.
                if self.launched.get(&task.uid) == Some(key) {
                    self.launched.remove(&task.uid);
                }
            }
        }
        Some(entry)
    }

    /// Removes an offer from the index.
    pub fn remove(&mut self, key: &ObjectKey) -> Option<TrackedOffer> {
        self.close(key)?;
        let entry = self.entries.remove(key)?;
        self.unattended.remove(key);
        if let Some(keys) = self.agents.get_mut(&entry.target.agent) {
            keys.retain(|other| other != key);
            if keys.is_empty() {
                self.agents.remove(&entry.target.agent);
            }
        }
        if let Some(keys) = self.frameworks.get_mut(&entry.target.framework) {
            keys.remove(key);
            if keys.is_empty() {
                self.frameworks.remove(&entry.target.framework);
            }
        }
        for uid in entry.early_tasks.keys() {
            self.early_tasks.remove(uid);
        }
        Some(entry)
    }

    /// The accepted offer that launched the task.
    #[must_use]
    pub fn launching_offer(&self, uid: &str) -> Option<&ObjectKey> {
        self.launched.get(uid)
    }

    /// Marks the offer as accepted with these tasks. Returns the offers whose charge must be
    /// recomputed, including this one.
    pub fn accept(
        &mut self,
        key: &ObjectKey,
        version: u64,
        launched: &[Launched],
    ) -> BTreeSet<ObjectKey> {
        let mut touched = BTreeSet::from([key.clone()]);
        for task in launched {
            if let Some(presumed) = self.early_tasks.remove(&task.uid) {
                if let Some(entry) = self.entries.get_mut(&presumed) {
                    entry.early_tasks.remove(&task.uid);
                }
                touched.insert(presumed);
            }
            self.launched.insert(task.uid.clone(), key.clone());
        }
        if let Some(entry) = self.entries.get_mut(key) {
            entry.phase = OfferState::Accepted(launched.to_vec());
            entry.version = version;
        }
        touched
    }

    /// Merges the offer `part` into the offer `main` after both were accepted together. Only `main`
    /// lists the launched tasks, so `main` takes over the resources of `part`. Nothing is
    /// transferred if the acceptance of `main` was already observed.
    pub fn merge(&mut self, part: &ObjectKey, main: &ObjectKey) {
        let Some(entry) = self.entries.get_mut(part) else {
            return;
        };
        let early = std::mem::take(&mut entry.early_tasks);
        let resources = entry.resources.clone();
        let reserved = entry.reserved.clone();
        let volumes = std::mem::take(&mut entry.volumes);
        for uid in early.keys() {
            self.early_tasks.remove(uid);
        }
        let Some(entry) = self
            .entries
            .get_mut(main)
            .filter(|main| main.may_be_accepted())
        else {
            return;
        };
        entry.resources = entry.resources.saturating_add(&resources);
        entry.add_reserved(&reserved);
        entry.volumes.extend(volumes);
        for uid in early.keys() {
            self.early_tasks.insert(uid.clone(), main.clone());
        }
        entry.early_tasks.extend(early);
    }

    /// Handles a task that is bound to an agent although no observed acceptance launched it.
    /// Attributes the task to an outstanding offer with the same framework, pool, agent and source,
    /// and returns that offer.
    pub(crate) fn attribute_early_task(
        &mut self,
        target: &ChargeTarget,
        uid: &str,
        resources: &Resources,
    ) -> Option<ObjectKey> {
        let is_source = |entry: &&TrackedOffer| {
            let is_shared = entry.shared_with.contains(&target.framework);
            entry.target == *target || is_shared && entry.target.source == target.source
        };
        let fits = |entry: &&TrackedOffer| {
            entry.is_current_term && entry.may_be_accepted() && entry.charged.contains(resources)
        };
        let offer = self.on_agent(&target.agent).filter(is_source).find(fits)?;
        let offer = offer.key.clone();
        self.early_tasks.insert(uid.to_owned(), offer.clone());
        if let Some(entry) = self.entries.get_mut(&offer) {
            entry.early_tasks.insert(uid.to_owned(), resources.clone());
        }
        Some(offer)
    }

    /// Records a task's deletion on the offers that may have launched it, because an acceptance
    /// that has not been observed yet may list the task. `target` is the task's charge target if it
    /// was bound to an agent. Without a target, only the offer that the task was attributed to is
    /// updated.
    pub(crate) fn record_deleted_task(&mut self, target: Option<&ChargeTarget>, uid: &str) {
        let mut outstanding =
            target.map_or_else(BTreeSet::new, |target| self.matching_offers(target));
        outstanding.extend(self.early_tasks.get(uid).cloned());
        for key in outstanding {
            if let Some(entry) = self
                .entries
                .get_mut(&key)
                .filter(|e| e.phase != OfferState::Closed)
            {
                entry.deleted_tasks.insert(uid.to_owned());
            }
        }
    }

    /// Returns the offers with the target's framework and agent. The task may have taken from several sources.
    fn matching_offers(&self, target: &ChargeTarget) -> BTreeSet<ObjectKey> {
        let same = |entry: &&TrackedOffer| entry.is_for(&target.framework);
        let beside = self.on_agent(&target.agent).filter(same);
        beside.map(|entry| entry.key.clone()).collect()
    }

    /// Returns the time at which the next offer expires.
    #[must_use]
    pub fn next_wake(&self) -> Option<UnixMillis> {
        self.expiries.next_wake()
    }
}
