//! The life of an offer: opened, accepted or declined or withdrawn, settled, removed.

use std::collections::BTreeMap;

use manifests::kinds::{Launched, OfferPhase};
use manifests::resources::Resources;

use super::{Allocator, Entry, Phase};
use crate::effect::{Token, Write};
use crate::ledger::Place;
use crate::model::{Key, Offer};
use crate::ops;
use crate::world::{Delta, World};

/// An offer nobody used is not made again at once, so that others have their turn, and a framework that
/// declines everything does not keep the cluster busy. In Mesos too a filter lasts for a second at least.
pub(super) const UNUSED_MS: u64 = 1_000;

impl Allocator {
    /// An offer changed in the world.
    pub fn observe_offer(
        &mut self,
        world: &World,
        delta: &Delta<Offer>,
        now_ms: u64,
    ) -> Vec<Write> {
        match (&delta.new, &delta.old) {
            (Some(offer), _) => self.seen(world, offer, now_ms),
            (None, Some(offer)) => self.vanished(world, &offer.key),
            (None, None) => Vec::new(),
        }
    }

    fn seen(&mut self, world: &World, offer: &Offer, now_ms: u64) -> Vec<Write> {
        if self.book.get(&offer.key).is_none() {
            if offer.key.name.starts_with(&self.prefix) {
                // One of ours that is over; the stream of offers is behind.
                return Vec::new();
            }
            self.inherit(offer);
        }
        let Some(entry) = self.book.get_mut(&offer.key) else {
            return Vec::new();
        };
        entry.uid.clone_from(&offer.meta.uid);
        entry.version = entry.version.max(offer.meta.version);
        let mut writes = match (offer.phase, entry.may_be_accepted()) {
            (OfferPhase::Open, true) => self.opened(&offer.key),
            (OfferPhase::Accepted, true) => match &offer.accepted_with {
                Some(whole) => self.merged(world, offer, whole),
                None => {
                    entry.resources.clone_from(&offer.resources);
                    entry.accepted_by.clone_from(&offer.accepted_by);
                    let (launched, version) = (&offer.launched, offer.meta.version);
                    self.accepted(
                        world,
                        &offer.key,
                        launched,
                        version,
                        offer.refuse_ms,
                        now_ms,
                    )
                }
            },
            (OfferPhase::Declined, true) => self.declined(offer, now_ms),
            // Already settled or on its way out: an older event, or news we had from the answer.
            (OfferPhase::Open | OfferPhase::Accepted | OfferPhase::Declined, false) => Vec::new(),
        };
        writes.extend(self.recharge(world, &offer.key));
        self.reopen(world, &offer.agent);
        writes
    }

    /// An offer of an earlier term: charged in full, and withdrawn before its agent is used.
    fn inherit(&mut self, offer: &Offer) {
        let place = Place {
            framework: offer.framework.clone(),
            pool: Some(offer.pool.clone()),
            agent: offer.agent.clone(),
            source: offer.reservation.clone(),
        };
        self.book.insert(Entry {
            uid: offer.meta.uid.clone(),
            version: offer.meta.version,
            shared_with: offer.shared_with.clone(),
            resources: offer.resources.clone(),
            phase: Phase::Open,
            ours: false,
            doomed: true,
            ..Entry::new(offer.key.clone(), place, offer.pool.clone())
        });
    }

    /// Proposed → Open; withdrawn, if it is not wanted any more.
    pub(super) fn opened(&mut self, key: &Key) -> Vec<Write> {
        let Some(entry) = self.book.get_mut(key) else {
            return Vec::new();
        };
        if entry.phase == Phase::Proposed {
            entry.phase = Phase::Open;
        }
        if !entry.doomed {
            return Vec::new();
        }
        self.withdraw(key).into_iter().collect()
    }

    /// Open or Withdrawing → Accepted.
    pub(super) fn accepted(
        &mut self,
        world: &World,
        key: &Key,
        launched: &[Launched],
        version: u64,
        refuse_ms: u64,
        now_ms: u64,
    ) -> Vec<Write> {
        let touched = self.book.accept(key, version, launched);
        if let Some(entry) = self.book.get(key) {
            let least_ms = if launched.is_empty() { UNUSED_MS } else { 0 };
            let until = now_ms.saturating_add(refuse_ms.max(least_ms));
            let taker = entry.addressee();
            if !launched.is_empty() {
                self.filters.accept(&taker.0, &entry.pool);
            }
            self.filters.refuse(taker, entry.remainder(world), until);
        }
        touched
            .iter()
            .filter_map(|offer| self.recharge(world, offer))
            .collect()
    }

    /// Open or Withdrawing → Gone. The acceptance of another offer took this one too: that one is charged for
    /// both until its tasks were seen.
    fn merged(&mut self, world: &World, offer: &Offer, whole: &Key) -> Vec<Write> {
        self.book.merge(&offer.key, whole);
        let writes = [self.discard(&offer.key), self.recharge(world, whole)];
        writes.into_iter().flatten().collect()
    }

    /// Open or Withdrawing → Gone.
    fn declined(&mut self, offer: &Offer, now_ms: u64) -> Vec<Write> {
        if let Some(entry) = self.book.get(&offer.key) {
            let refuse_ms = offer.refuse_ms.max(UNUSED_MS);
            let refuse_ms = self
                .filters
                .decline(&entry.place.framework, &entry.pool, refuse_ms);
            let until = now_ms.saturating_add(refuse_ms);
            self.filters
                .refuse(entry.addressee(), offer.resources.clone(), until);
        }
        self.discard(&offer.key).into_iter().collect()
    }

    /// Ends an offer that was answered, and removes its object.
    fn discard(&mut self, key: &Key) -> Option<Write> {
        self.end(key);
        self.finish(key)
    }

    /// Any → Gone: charged no more.
    pub(super) fn end(&mut self, key: &Key) {
        if self.book.close(key).is_some() {
            self.charge_offer(key, &Resources::default());
        }
    }

    /// Answered, and every task that it launched was seen: the object has done its duty.
    pub(super) fn finish(&mut self, key: &Key) -> Option<Write> {
        let entry = self.book.get_mut(key).filter(|entry| !entry.removing)?;
        entry.removing = true;
        Some(removal(entry))
    }

    /// Asks again for the removals that were refused, once their pause is over.
    fn insist(&mut self, now_ms: u64) -> Vec<Write> {
        let unremoved = std::mem::take(&mut self.unremoved).into_iter();
        let (due, later): (BTreeMap<_, _>, _) = unremoved.partition(|(_, at_ms)| *at_ms <= now_ms);
        self.unremoved = later;
        let left = due.keys().filter_map(|key| self.book.get(key));
        left.map(removal).collect()
    }

    /// The watch says that the object is gone.
    fn vanished(&mut self, world: &World, key: &Key) -> Vec<Write> {
        let Some(entry) = self.book.get_mut(key) else {
            return Vec::new();
        };
        let unsettled = matches!(entry.phase, Phase::Accepted(_)) && !entry.due(world).1;
        if unsettled {
            // Somebody else deleted it: it stays charged, by its own rule, until settled.
            entry.uid = String::new();
            return Vec::new();
        }
        let agent = entry.place.agent.clone();
        self.end(key);
        self.strike(key);
        self.reopen(world, &agent);
        Vec::new()
    }

    pub(super) fn strike(&mut self, key: &Key) {
        self.book.remove(key);
    }

    /// Marks these offers as not wanted and withdraws those that stand.
    pub(super) fn doom(&mut self, unwanted: Vec<Key>) -> Vec<Write> {
        let mut writes = Vec::new();
        for key in unwanted {
            if let Some(entry) = self.book.get_mut(&key).filter(|e| e.may_be_accepted()) {
                entry.doomed = true;
                writes.extend(self.withdraw(&key));
            }
        }
        writes
    }

    /// Open → Withdrawing: deleted if it is still as we know it.
    pub(super) fn withdraw(&mut self, key: &Key) -> Option<Write> {
        let entry = self
            .book
            .get_mut(key)
            .filter(|entry| entry.phase == Phase::Open)?;
        entry.phase = Phase::Withdrawing;
        let version = Some(entry.version).filter(|version| *version > 0);
        let operation = ops::delete("offers", key, &entry.uid, version);
        Some(Write::cold(Token::Withdraw(key.clone()), vec![operation]))
    }

    /// Withdraws what has expired, and what is inherited; removes what could not be removed before.
    pub fn expire(&mut self, now_ms: u64) -> Vec<Write> {
        let mut over = Vec::new();
        for key in self.book.ended(now_ms) {
            let Some(entry) = self.book.get(&key) else {
                continue;
            };
            match entry.phase {
                Phase::Open => {
                    if entry.ours && !entry.doomed {
                        let until = now_ms + UNUSED_MS;
                        self.filters
                            .refuse(entry.addressee(), entry.resources.clone(), until);
                    }
                    over.push(key);
                }
                // Its creation is not answered yet.
                Phase::Proposed => self.book.extend(&key, now_ms + UNUSED_MS),
                Phase::Accepted(_) | Phase::Withdrawing | Phase::Gone => {}
            }
        }
        // Such an agent is news again. Nobody has to look at all the others.
        for (_, _, agent) in self.filters.expire(now_ms) {
            self.ledger.stir(&agent);
            self.dirty = true;
        }
        let resting = self.resting.len();
        self.resting.retain(|_, until| *until > now_ms);
        if self.resting.len() < resting {
            self.guests.revive_all();
            self.dirty = true;
        }
        // Without a round nobody would be asked, and the time that is over would wake the core again and again.
        self.dirty |= self.guests.is_rested(now_ms);
        let mut writes = self.insist(now_ms);
        writes.extend(over.iter().filter_map(|key| self.withdraw(key)));
        writes
    }

    /// A list of offers is complete: what we thought to be on its way out and is not there, is out.
    pub fn offers_listed(&mut self, world: &World) {
        let out = |e: &&Entry| e.phase == Phase::Gone && world.offers.get(&e.key).is_none();
        let out: Vec<Key> = self
            .book
            .iter()
            .filter(out)
            .map(|e| e.key.clone())
            .collect();
        for key in &out {
            self.strike(key);
        }
    }
}

fn removal(entry: &Entry) -> Write {
    let operation = ops::delete("offers", &entry.key, &entry.uid, None);
    Write::cold(Token::Remove(entry.key.clone()), vec![operation])
}
