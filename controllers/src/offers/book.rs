//! `Book`: every offer that stands, or stood and is not settled yet.
//!
//! Kinds are watched on separate streams, so an offer's acceptance and the binding of its tasks
//! are seen in either order. An offer therefore stays charged for each task it launched until that
//! very run was seen on the task stream; and a task that is seen bound before its offer is seen
//! accepted (it is *early*) is taken out of the offer's charge, so that nothing counts twice.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::Launched;
use manifests::resources::Resources;

use super::entry::{Entry, Phase};
use crate::ledger::Place;
use crate::model::{Key, Name, plus};

/// Every offer that is not settled.
#[derive(Debug, Default)]
pub struct Book {
    entries: BTreeMap<Key, Entry>,
    launched: BTreeMap<String, Key>,
    early: BTreeMap<String, Key>,
    agents: BTreeMap<Name, BTreeSet<Key>>,
    frameworks: BTreeMap<Key, BTreeSet<Key>>,
    /// When each of those ends that stand.
    ends: BTreeSet<(u64, Key)>,
}

impl Book {
    /// The offer of this name.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// The offer of this name, to change it; its place never changes.
    pub fn get_mut(&mut self, key: &Key) -> Option<&mut Entry> {
        self.entries.get_mut(key)
    }

    /// All of them, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// True when no offer is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Those of an agent.
    pub fn on(&self, agent: &str) -> impl Iterator<Item = &Entry> {
        let keys = self.agents.get(agent);
        keys.into_iter()
            .flatten()
            .filter_map(|key| self.entries.get(key))
    }

    /// Those of a framework.
    pub fn of(&self, framework: &Key) -> impl Iterator<Item = &Entry> {
        let keys = self.frameworks.get(framework);
        keys.into_iter()
            .flatten()
            .filter_map(|key| self.entries.get(key))
    }

    /// Enters an offer.
    pub fn insert(&mut self, entry: Entry) {
        let same_agent = self.agents.entry(entry.place.agent.clone()).or_default();
        same_agent.insert(entry.key.clone());
        let same_framework = self.frameworks.entry(entry.place.framework.clone());
        same_framework.or_default().insert(entry.key.clone());
        self.ends.insert((entry.expires_ms, entry.key.clone()));
        self.entries.insert(entry.key.clone(), entry);
    }

    /// The offer stands until then.
    pub fn extend(&mut self, key: &Key, until_ms: u64) {
        if let Some(entry) = self.entries.get_mut(key) {
            self.ends.remove(&(entry.expires_ms, key.clone()));
            entry.expires_ms = until_ms;
            self.ends.insert((until_ms, key.clone()));
        }
    }

    /// Takes out, and names, those whose time was over by then; each once.
    pub fn ended(&mut self, now_ms: u64) -> Vec<Key> {
        let mut ended = Vec::new();
        while let Some((at, _)) = self.ends.first()
            && *at <= now_ms
        {
            ended.extend(self.ends.pop_first().map(|(_, key)| key));
        }
        ended
    }

    /// Any → Gone. The offer has nothing to do with the tasks that it launched any more.
    pub fn close(&mut self, key: &Key) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(key)?;
        self.ends.remove(&(entry.expires_ms, key.clone()));
        if let Phase::Accepted(launched) = std::mem::replace(&mut entry.phase, Phase::Gone) {
            for task in launched {
                // The next run of the task may come from another offer already.
                if self.launched.get(&task.uid) == Some(key) {
                    self.launched.remove(&task.uid);
                }
            }
        }
        Some(entry)
    }

    /// Strikes an offer out.
    pub fn remove(&mut self, key: &Key) -> Option<Entry> {
        self.close(key)?;
        let entry = self.entries.remove(key)?;
        unlink(&mut self.agents, &entry.place.agent, key);
        unlink(&mut self.frameworks, &entry.place.framework, key);
        for uid in entry.early.keys() {
            self.early.remove(uid);
        }
        Some(entry)
    }

    /// The accepted offer that launched the task.
    #[must_use]
    pub fn launcher(&self, uid: &str) -> Option<&Key> {
        self.launched.get(uid)
    }

    /// The offer is accepted with these. Returns the offers, this one included, whose charge has
    /// to be reckoned anew.
    pub fn accept(&mut self, key: &Key, version: u64, launched: &[Launched]) -> BTreeSet<Key> {
        let mut touched = BTreeSet::from([key.clone()]);
        for task in launched {
            if let Some(presumed) = self.early.remove(&task.uid) {
                if let Some(entry) = self.entries.get_mut(&presumed) {
                    entry.early.remove(&task.uid);
                }
                touched.insert(presumed);
            }
            self.launched.insert(task.uid.clone(), key.clone());
        }
        if let Some(entry) = self.entries.get_mut(key) {
            entry.phase = Phase::Accepted(launched.to_vec());
            entry.version = version;
        }
        touched
    }

    /// One acceptance took `part` and `whole`, and names its tasks in `whole` alone: that one stands for all
    /// that was accepted from now on, if it is still to be seen accepted.
    pub fn merge(&mut self, part: &Key, whole: &Key) {
        let Some(entry) = self.entries.get_mut(part) else {
            return;
        };
        let (early, resources) = (std::mem::take(&mut entry.early), entry.resources.clone());
        for uid in early.keys() {
            self.early.remove(uid);
        }
        let Some(entry) = self
            .entries
            .get_mut(whole)
            .filter(|whole| whole.may_be_accepted())
        else {
            return;
        };
        entry.resources = plus(&entry.resources, &resources);
        for uid in early.keys() {
            self.early.insert(uid.clone(), whole.clone());
        }
        entry.early.extend(early);
    }

    /// A task is seen bound that no accepted offer is known to have launched: it is presumed to
    /// come from a standing offer of the same framework, pool, agent and source. Returns that offer.
    pub fn presume(&mut self, place: &Place, uid: &str, resources: &Resources) -> Option<Key> {
        let is_source = |entry: &&Entry| {
            let is_shared = entry.shared_with.contains(&place.framework);
            entry.place == *place || is_shared && entry.place.source == place.source
        };
        let fits = |entry: &&Entry| {
            entry.ours && entry.may_be_accepted() && entry.charged.contains(resources)
        };
        let offer = self.on(&place.agent).filter(is_source).find(fits)?;
        let offer = offer.key.clone();
        self.early.insert(uid.to_owned(), offer.clone());
        if let Some(entry) = self.entries.get_mut(&offer) {
            entry.early.insert(uid.to_owned(), resources.clone());
        }
        Some(offer)
    }

    /// A task is gone: an acceptance still to be seen may name it. `place`: where it was bound last,
    /// if it still was; else the offer it was presumed to come from is all there is to go by.
    pub fn bury(&mut self, place: Option<&Place>, uid: &str) {
        let mut standing = place.map_or_else(BTreeSet::new, |place| self.beside(place));
        standing.extend(self.early.get(uid).cloned());
        for key in standing {
            if let Some(entry) = self
                .entries
                .get_mut(&key)
                .filter(|e| e.phase != Phase::Gone)
            {
                entry.buried.insert(uid.to_owned());
            }
        }
    }

    /// The offers of a place, whatever the pool: a task that an earlier release bound may name none.
    fn beside(&self, place: &Place) -> BTreeSet<Key> {
        let same =
            |entry: &&Entry| entry.is_for(&place.framework) && entry.place.source == place.source;
        let beside = self.on(&place.agent).filter(same);
        beside.map(|entry| entry.key.clone()).collect()
    }

    /// When the next one ends.
    #[must_use]
    pub fn next_ms(&self) -> Option<u64> {
        self.ends.first().map(|(at, _)| *at)
    }
}

fn unlink<K: Ord>(index: &mut BTreeMap<K, BTreeSet<Key>>, at: &K, key: &Key) {
    let Some(keys) = index.get_mut(at) else {
        return;
    };
    keys.remove(key);
    if keys.is_empty() {
        index.remove(at);
    }
}
