//! Objects that are being deleted and wait for the garbage collector: after their dependents, or after
//! these were set free. None waits without a word.

use std::collections::{BTreeMap, BTreeSet};

use super::{Garbage, waits, write, writes};
use crate::effect::Outcome;
use crate::model::{
    AGENT_FINALIZER, FOREGROUND_FINALIZER, Key, Meta, ORPHAN_FINALIZER, Sort, Thing,
};
use crate::reconcile::{Agenda, Write};
use crate::world::World;

/// Every kind is listed within moments of a new leader. One that is not after this cannot be.
const PATIENCE_MS: u64 = 30_000;

/// What people were told of deletions that wait.
#[derive(Debug)]
pub(super) struct Told {
    /// To be told.
    news: BTreeMap<Thing, String>,
    /// The last message about an object, by uid.
    last: BTreeMap<String, String>,
    /// Deletions that wait until every kind was listed.
    unlisted: Agenda<Thing>,
    waiting: BTreeSet<Thing>,
}

impl Default for Told {
    fn default() -> Self {
        Self {
            news: BTreeMap::new(),
            last: BTreeMap::new(),
            unlisted: Agenda::with_pause(PATIENCE_MS),
            waiting: BTreeSet::new(),
        }
    }
}

impl Told {
    /// A write was answered. One that was refused for good is what a deletion waits for.
    pub(super) fn settled(&mut self, about: &Thing, outcome: &Outcome) {
        if let Err(refusal) = outcome
            && matches!(refusal.code, 400 | 403 | 413 | 422)
            && about.sort.kind != "Event"
        {
            let text = format!(
                "the server refuses what has to come first: {}",
                refusal.message
            );
            self.news.insert(about.clone(), text);
        }
    }

    /// The object is gone.
    pub(super) fn forget(&mut self, uid: &str) {
        self.last.remove(uid);
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.unlisted.next_ms()
    }
}

impl Garbage {
    /// What lets the object go, or brings that nearer.
    pub(super) fn release(
        &mut self,
        world: &World,
        thing: &Thing,
        meta: &Meta,
        now_ms: u64,
    ) -> Vec<Write> {
        let orphans = meta.finalizers.iter().any(|f| f == ORPHAN_FINALIZER);
        if !waits(meta) && !orphans {
            return Vec::new();
        }
        if !self.is_whole() {
            self.held.insert(thing.clone());
            if self.told.waiting.insert(thing.clone()) {
                self.told.unlisted.postpone(thing.clone(), now_ms);
            }
            return Vec::new();
        }
        if waits(meta) {
            self.outlast(world, thing, meta)
        } else {
            self.orphan(world, thing, meta)
        }
    }

    /// Foreground: the object goes after the dependents that ask for it.
    fn outlast(&mut self, world: &World, thing: &Thing, meta: &Meta) -> Vec<Write> {
        let blocking = self.blocking(world, thing, meta);
        if blocking.is_empty() {
            let free = writes::unfinalize(thing, meta, FOREGROUND_FINALIZER);
            return vec![write(thing, free)];
        }
        let mut writes = Vec::new();
        for (one, dependent) in blocking {
            if !dependent.deleting {
                let operation = self.judge(world, &one, &dependent);
                writes.extend(operation.map(|operation| write(thing, operation)));
            } else if let Some(finalizer) = foreign(&dependent) {
                let (kind, name) = (&one.sort.kind, &one.key.name);
                // Events about an owner without a namespace are kept in `default`.
                let is_near =
                    thing.sort.namespaced || ["", "default"].contains(&&*one.key.namespace);
                let text = if is_near {
                    format!(
                        "waits for {kind} {name}, which the finalizer {finalizer} keeps: whoever set it has to \
                         take it off"
                    )
                } else {
                    format!(
                        "waits for a {kind} of another namespace (uid {}), which a finalizer keeps",
                        dependent.uid
                    )
                };
                self.told.news.insert(thing.clone(), text);
            }
        }
        writes
    }

    fn orphan(&self, world: &World, thing: &Thing, meta: &Meta) -> Vec<Write> {
        // An object of another namespace that names this uid is no dependent.
        let is_near =
            |one: &&Thing| !thing.sort.namespaced || one.key.namespace == thing.key.namespace;
        let dependents = self.dependents.get(&meta.uid).into_iter().flatten();
        let mut dependents = dependents.filter(is_near).peekable();
        if dependents.peek().is_none() {
            let free = writes::unfinalize(thing, meta, ORPHAN_FINALIZER);
            return vec![write(thing, free)];
        }
        let each = dependents.filter_map(|one| {
            let dependent = self.meta(world, one)?;
            Some(writes::set_free(one, dependent, &[&meta.uid]))
        });
        each.map(|operation| write(thing, operation)).collect()
    }

    /// The dependents that have to go first. One that waits for this object itself does not: in a circle
    /// of owners nobody would ever go.
    fn blocking(&self, world: &World, thing: &Thing, meta: &Meta) -> Vec<(Thing, Meta)> {
        let dependents = self.dependents.get(&meta.uid).into_iter().flatten();
        let known = dependents.filter_map(|one| Some((one, self.meta(world, one)?)));
        let blocks = |(one, dependent): &(&Thing, &Meta)| {
            let mut owners = dependent.owners.iter();
            let asks = owners.any(|owner| {
                owner.uid == meta.uid
                    && owner.block_owner_deletion == Some(true)
                    && self.resolve(owner, one).as_ref() == Some(thing)
            });
            asks && !self.waits_for(world, one, &meta.uid)
        };
        let blocking = known.filter(blocks);
        blocking
            .map(|(one, dependent)| (one.clone(), dependent.clone()))
            .collect()
    }

    /// True if `thing` is the object of this uid, or goes after it, perhaps after others between them.
    fn waits_for(&self, world: &World, thing: &Thing, uid: &str) -> bool {
        let (mut open, mut known) = (vec![thing], BTreeSet::new());
        while let Some(thing) = open.pop() {
            let Some(meta) = self.meta(world, thing) else {
                continue;
            };
            if meta.uid == uid {
                return true;
            }
            if waits(meta) && known.insert(&*meta.uid) {
                open.extend(self.dependents.get(&meta.uid).into_iter().flatten());
            }
        }
        false
    }

    /// Notes the deletions that have waited long for a kind whose objects cannot be listed.
    pub(super) fn complain(&mut self, now_ms: u64) {
        for thing in self.told.unlisted.take(now_ms) {
            self.told.waiting.remove(&thing);
            if let Some(sort) = self.unlisted().filter(|_| self.held.contains(&thing)) {
                let text = format!(
                    "waits until all {} can be listed, which may depend on it",
                    resource(sort)
                );
                self.told.news.insert(thing, text);
            }
        }
    }

    /// The last message about an object.
    #[cfg(test)]
    pub(super) fn told_of(&self, uid: &str) -> Option<&String> {
        self.told.last.get(uid)
    }

    /// Events with what there is to tell.
    pub(super) fn tell(&mut self, world: &World, now_ms: u64) -> Vec<Write> {
        let mut writes = Vec::new();
        for (thing, text) in std::mem::take(&mut self.told.news) {
            let Some(meta) = self.meta(world, &thing).filter(|meta| meta.deleting) else {
                continue;
            };
            let uid = meta.uid.clone();
            if self.told.last.get(&uid) == Some(&text) {
                continue;
            }
            let operation = writes::event(&thing, &uid, &text, now_ms);
            let about = Thing {
                sort: Sort {
                    api_version: "v1".to_owned(),
                    kind: "Event".to_owned(),
                    plural: "events".to_owned(),
                    namespaced: true,
                }
                .into(),
                key: Key::new("", &operation.target.name),
            };
            writes.push(write(&about, operation));
            self.told.last.insert(uid, text);
        }
        writes
    }
}

/// A finalizer that nobody here takes off.
fn foreign(meta: &Meta) -> Option<&String> {
    let ours = [FOREGROUND_FINALIZER, ORPHAN_FINALIZER, AGENT_FINALIZER];
    let mut finalizers = meta.finalizers.iter();
    finalizers.find(|finalizer| !ours.contains(&finalizer.as_str()))
}

/// `tasks.stoa.dev`.
fn resource(sort: &Sort) -> String {
    match sort.group() {
        "" => sort.plural.clone(),
        group => format!("{}.{group}", sort.plural),
    }
}
