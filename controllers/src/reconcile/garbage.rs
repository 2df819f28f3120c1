//! Owner references: dependents of what is gone go too; a foreground deletion waits for them, an
//! orphaning one sets them free. What holds such a deletion up is told as an event.
//!
//! The kinds of the world are known in full. Of all others only the heads are followed, and only
//! those kept that have owners or are held by a finalizer. That an owner is gone is never concluded
//! from not having seen it: either its deletion was seen, or the server was asked for its uid.

mod heads;
mod release;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use manifests::bundle::Operation;

use release::Told;

use super::{Agenda, Cluster, Reconciler, Tended, Write};
use crate::effect::{Effect, Outcome, Refusal};
use crate::event::Event;
use crate::model::{FOREGROUND_FINALIZER, Head, Key, Meta, Owner, Sort, Thing, group};
use crate::world::{Change, SORTS, Shelf, World};

/// Owners asked for at once.
const ASKS_MAX: usize = 256;

/// Who depends on whom.
#[derive(Debug, Default)]
pub(super) struct Garbage {
    agenda: Agenda<Thing>,
    /// By uid of the owner.
    dependents: BTreeMap<String, BTreeSet<Thing>>,
    /// What discovery names; empty until it was heard.
    sorts: Vec<Arc<Sort>>,
    heads: BTreeMap<Arc<Sort>, Shelf<Head>>,
    /// Uids of owners that are known to be gone; a uid never comes back.
    gone: BTreeSet<String>,
    /// By uid, where the server does not have an owner. That says nothing of other places: anybody may name the uid of
    /// an object of another namespace.
    absent: BTreeMap<String, BTreeSet<Thing>>,
    /// Uids of owners outside the world that the server was asked for and has.
    alive: BTreeMap<String, Arc<Sort>>,
    /// Being asked for.
    asked: BTreeSet<String>,
    asks: Vec<Owner>,
    /// Held until the heads of all kinds are known.
    held: BTreeSet<Thing>,
    told: Told,
}

/// What is known of an owner.
enum Fate {
    Gone,
    /// Or of a kind that nobody knows: taken to exist.
    Alive,
    /// It is being deleted, and waits for its dependents to go first.
    Waits,
    Unknown(Owner),
}

impl Reconciler for Garbage {
    /// The object, its owners and its dependents are looked at again.
    fn observe(&mut self, change: &Change, _world: &World, _now_ms: u64) {
        let (old, new) = change.metas();
        self.note(|| change.thing(), old, new);
    }

    fn hear(&mut self, event: &Event, _world: &World, now_ms: u64) {
        if let Event::Head(sort, seen) = event {
            self.head(sort, seen);
        } else if let Event::Sorts(sorts) = event {
            self.sorts(sorts.clone());
        } else if let Event::Verified(answers) = event {
            self.verified(answers, now_ms);
        }
    }

    fn tend(&mut self, cluster: Cluster<'_>, now_ms: u64) -> Tended {
        let mut tended = Tended::default();
        self.complain(now_ms);
        // A look at one may call for a look at its owners.
        let mut things = self.agenda.take(now_ms);
        while !things.is_empty() {
            for thing in things {
                let writes = self.look(cluster.world, &thing, now_ms);
                self.send(writes, &mut tended);
            }
            things = self.agenda.take(now_ms);
        }
        let events = self.tell(cluster.world, now_ms);
        self.send(events, &mut tended);
        while !self.asks.is_empty() {
            let count = self.asks.len().min(ASKS_MAX);
            let some = self.asks.drain(..count).collect();
            tended.effects.push(Effect::Verify(some));
        }
        let times = [self.agenda.next_ms(), self.told.next_ms()];
        tended.wake_ms = times.into_iter().flatten().min();
        tended
    }

    fn settled(&mut self, about: &Thing, outcome: &Outcome, now_ms: u64) {
        self.told.settled(about, outcome);
        // What is gone needs nothing more.
        let gone = |refusal: &Refusal| refusal.code == 404;
        let well = outcome.as_ref().err().is_none_or(gone);
        self.agenda.settled(about, well, now_ms);
    }
}

impl Garbage {
    fn send(&mut self, writes: Vec<Write>, tended: &mut Tended) {
        for write in &writes {
            self.agenda.sent(write.about.clone());
        }
        tended.writes.extend(writes);
    }

    fn note(&mut self, this: impl Fn() -> Thing, old: Option<&Meta>, new: Option<&Meta>) {
        let same = old
            .zip(new)
            .is_some_and(|(old, new)| old.uid == new.uid && old.owners == new.owners);
        if let Some(old) = old.filter(|_| !same) {
            for owner in &old.owners {
                self.forget(owner, &this());
            }
            if new.is_none_or(|new| new.uid != old.uid) {
                self.departed(&old.uid);
            }
        }
        let Some(new) = new else { return };
        for owner in new.owners.iter().filter(|_| !same) {
            let dependents = self.dependents.entry(owner.uid.clone()).or_default();
            dependents.insert(this());
        }
        let held = new.deleting && !new.finalizers.is_empty();
        if held || (!same && !new.owners.is_empty()) {
            self.agenda.mark(this());
        }
        // Its owners may wait for it, and it for them.
        if held {
            let owners = new.owners.iter();
            let owners: Vec<_> = owners.filter_map(|o| self.resolve(o, &this())).collect();
            owners.into_iter().for_each(|owner| self.agenda.mark(owner));
        }
    }

    fn departed(&mut self, uid: &str) {
        if let Some(dependents) = self.dependents.get(uid) {
            for dependent in dependents {
                self.agenda.mark(dependent.clone());
            }
            self.gone.insert(uid.to_owned());
        }
        self.alive.remove(uid);
        self.told.forget(uid);
    }

    fn forget(&mut self, owner: &OwnerReference, dependent: &Thing) {
        if let Some(set) = self.dependents.get_mut(&owner.uid) {
            set.remove(dependent);
            if set.is_empty() {
                self.dependents.remove(&owner.uid);
                self.gone.remove(&owner.uid);
                self.absent.remove(&owner.uid);
                self.alive.remove(&owner.uid);
            }
        }
        // A foreground deletion may have waited for this one.
        if let Some(owner) = self.resolve(owner, dependent) {
            self.agenda.mark(owner);
        }
    }

    /// Where the owner of this dependent is to be found; none for a kind that nobody knows.
    fn resolve(&self, owner: &OwnerReference, dependent: &Thing) -> Option<Thing> {
        let of = |sort: &&Arc<Sort>| {
            sort.kind == owner.kind && sort.group() == group(&owner.api_version)
        };
        let sort = SORTS.iter().chain(&self.sorts).find(of)?;
        let key = if sort.namespaced {
            dependent.key.sibling(&owner.name)
        } else {
            Key::new("", &owner.name)
        };
        // What is in no namespace cannot depend on what is in one.
        let possible = !sort.namespaced || dependent.sort.namespaced;
        let sort = Arc::clone(sort);
        possible.then_some(Thing { sort, key })
    }

    /// Takes in what the server said of owners.
    fn verified(&mut self, answers: &[(Owner, Option<bool>)], now_ms: u64) {
        for (Owner { uid, thing }, there) in answers {
            self.asked.remove(uid);
            let Some(dependents) = self.dependents.get(uid) else {
                continue;
            };
            let usable = match there {
                Some(false) => {
                    self.absent
                        .entry(uid.clone())
                        .or_default()
                        .insert(thing.clone());
                    true
                }
                Some(true) if !SORTS.contains(&thing.sort) => {
                    self.alive.insert(uid.clone(), Arc::clone(&thing.sort));
                    true
                }
                // An object of the world that is there is about to be seen, or is gone again by
                // then.
                Some(true) | None => false,
            };
            for dependent in dependents {
                if usable {
                    self.agenda.mark(dependent.clone());
                } else {
                    self.agenda.postpone(dependent.clone(), now_ms);
                }
            }
        }
    }

    /// What has to be deleted or set free because of the state this object is in.
    fn look(&mut self, world: &World, thing: &Thing, now_ms: u64) -> Vec<Write> {
        let Some(meta) = self.meta(world, thing).cloned() else {
            return Vec::new();
        };
        if meta.deleting {
            return self.release(world, thing, &meta, now_ms);
        }
        let waiting =
            |owner: &&OwnerReference| matches!(self.fate(world, thing, owner), Fate::Waits);
        let waiting = meta.owners.iter().filter(waiting);
        let waiting: Vec<_> = waiting.filter_map(|o| self.resolve(o, thing)).collect();
        if waiting.is_empty() {
            let operation = self.judge(world, thing, &meta);
            return operation.map(|o| write(thing, o)).into_iter().collect();
        }
        // An owner that waits sends its dependents before it, all at once.
        waiting
            .into_iter()
            .for_each(|owner| self.agenda.mark(owner));
        Vec::new()
    }

    /// What its owners mean for an object: it goes when none is left. One that waits for its dependents is
    /// as good as gone, and is not to wait for an object that somebody else still owns.
    fn judge(&mut self, world: &World, thing: &Thing, meta: &Meta) -> Option<Operation> {
        let (mut owned, mut waiting, mut unknown) = (false, Vec::new(), Vec::new());
        for owner in &meta.owners {
            match self.fate(world, thing, owner) {
                Fate::Alive => owned = true,
                Fate::Waits => waiting.push(&*owner.uid),
                Fate::Unknown(owner) => unknown.push(owner),
                Fate::Gone => {}
            }
        }
        if owned {
            return (!waiting.is_empty()).then(|| writes::set_free(thing, meta, &waiting));
        }
        if unknown.is_empty() && !meta.owners.is_empty() {
            let first = !waiting.is_empty() && self.dependents.contains_key(&meta.uid);
            return Some(writes::remove(thing, meta, first));
        }
        for owner in unknown {
            if self.asked.insert(owner.uid.clone()) {
                self.asks.push(owner);
            }
        }
        None
    }

    fn fate(&self, world: &World, dependent: &Thing, owner: &OwnerReference) -> Fate {
        if self.gone.contains(&owner.uid) {
            return Fate::Gone;
        }
        let Some(thing) = self.resolve(owner, dependent) else {
            return Fate::Alive;
        };
        if self
            .absent
            .get(&owner.uid)
            .is_some_and(|places| places.contains(&thing))
        {
            return Fate::Gone;
        }
        let seen = self.meta(world, &thing);
        match seen.filter(|meta| meta.uid == owner.uid) {
            Some(meta) if waits(meta) => Fate::Waits,
            Some(_) => Fate::Alive,
            None if self.alive.contains_key(&owner.uid) => Fate::Alive,
            None => Fate::Unknown(Owner {
                uid: owner.uid.clone(),
                thing,
            }),
        }
    }

    fn meta<'a>(&'a self, world: &'a World, thing: &Thing) -> Option<&'a Meta> {
        if SORTS.contains(&thing.sort) {
            return world.meta(thing);
        }
        let head = self.heads.get(&thing.sort)?.get(&thing.key)?;
        Some(&head.meta)
    }
}

/// True for an object that goes after its dependents.
fn waits(meta: &Meta) -> bool {
    meta.deleting && meta.finalizers.iter().any(|f| f == FOREGROUND_FINALIZER)
}

/// `about` is the object whose state calls for the write, which may be the owner of the one that is
/// written: after a refusal that one is looked at again.
fn write(about: &Thing, operation: Operation) -> Write {
    Write {
        about: about.clone(),
        operations: vec![operation],
    }
}
