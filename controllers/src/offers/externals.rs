//! Which external frameworks may be offered something, and of which agents. A framework that found nothing looks again
//! only at agents on which room has appeared since, unless it asks anew.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::round::{Contender, Round};
use crate::ledger::Ledger;
use crate::model::{Key, Name};
use crate::world::World;

/// After a round in which external frameworks wanted nothing of what there was, they are left alone for a millisecond
/// for each so many of them. There may be thousands, and each task that ends leaves some room.
const ASKED_A_MS: usize = 40;

/// What external frameworks have looked at.
#[derive(Debug, Default)]
pub(super) struct Guests {
    /// Agents that may have something worth offering.
    pub(super) roomy: BTreeSet<Name>,
    /// The state of the ledger that `roomy` knows.
    stamp: Option<u64>,
    /// By framework and pool, the state of the ledger in which nothing was found.
    looked: BTreeMap<(Key, Name), u64>,
    /// Those from whom a limit, a guarantee or their own demand kept something: on agents where no room need appear
    /// before they may have it.
    pub(super) withheld: BTreeSet<(Key, Name)>,
    /// None is asked before this.
    rest_ms: Option<u64>,
}

impl Guests {
    /// Takes in on which agents room has appeared.
    fn gather(&mut self, world: &World, ledger: &Ledger) {
        let stamp = ledger.stamp();
        if self.stamp == Some(stamp) {
            return;
        }
        match self.stamp.and_then(|stamp| ledger.roomier_since(stamp)) {
            Some(agents) => self.roomy.extend(agents.cloned()),
            None => {
                let agents = world.agents.iter();
                self.roomy.extend(agents.map(|agent| agent.name.clone()));
            }
        }
        self.stamp = Some(stamp);
    }

    /// The framework may be offered something again, whatever it found before.
    pub(super) fn revive(&mut self, framework: &Key) {
        let seats = self.looked.range((framework.clone(), Name::from(""))..);
        let own = seats
            .map(|(seat, _)| seat)
            .take_while(|(of, _)| of == framework);
        for seat in own.cloned().collect::<Vec<_>>() {
            self.looked.remove(&seat);
        }
        self.rest_ms = None;
    }

    /// So may all.
    pub(super) fn revive_all(&mut self) {
        self.looked.clear();
        self.rest_ms = None;
    }

    /// Limits, guarantees or demands may allow more by now.
    pub(super) fn relent(&mut self) {
        for seat in std::mem::take(&mut self.withheld) {
            self.looked.remove(&seat);
        }
    }

    /// True once, when the time has come to ask again.
    pub(super) fn is_rested(&mut self, now_ms: u64) -> bool {
        self.rest_ms.take_if(|rest| *rest <= now_ms).is_some()
    }

    /// When to ask again.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.rest_ms
    }
}

impl Round<'_> {
    /// Lets external frameworks take part that want something and have not looked in vain at all there is.
    pub(super) fn invite(&mut self) {
        let (world, now_ms) = (self.world, self.now_ms);
        let allocator = &mut *self.allocator;
        let guests = &mut allocator.guests;
        if allocator.externals.is_empty() || guests.rest_ms.is_some_and(|rest| rest > now_ms) {
            return;
        }
        guests.rest_ms = None;
        guests.gather(world, &allocator.ledger);
        if guests.roomy.is_empty() {
            return;
        }
        let stamp = allocator.ledger.stamp();
        for key in &allocator.externals {
            let Some(framework) = world.frameworks.get(key) else {
                continue;
            };
            if framework.meta.deleting || allocator.resting.contains_key(key) {
                continue;
            }
            for pool in framework.open_pools() {
                let looked = guests.looked.get(&(key.clone(), pool.clone()));
                if world.usable_pool(framework, pool).is_some()
                    && looked.is_none_or(|looked| *looked < stamp)
                {
                    allocator.shares.seat(key, pool);
                    self.invited = true;
                }
            }
        }
    }

    /// The next agent that may have something for the framework.
    pub(super) fn prospect(&mut self, seat: &(Key, Name), from: Bound<&Name>) -> Option<Name> {
        let guests = &self.allocator.guests;
        let range = (from, Bound::Unbounded);
        let Some(stamp) = guests.looked.get(seat).copied() else {
            return guests.roomy.range::<Name, _>(range).next().cloned();
        };
        // Most frameworks looked last in the same round, so that this is put together once for all of them.
        let ledger = &self.allocator.ledger;
        let news = self.news.entry(stamp).or_insert_with(|| {
            let agents = ledger.roomier_since(stamp)?;
            Some(agents.cloned().collect())
        });
        let agents: &BTreeSet<Name> = news.as_ref().unwrap_or(&guests.roomy);
        let mut agents = agents.range::<Name, _>(range);
        agents.find(|name| guests.roomy.contains(*name)).cloned()
    }

    /// The framework found nothing.
    pub(super) fn turn_away(&mut self, to: &Contender) {
        let stamp = self.allocator.ledger.stamp();
        self.allocator.guests.looked.insert(to.seat(), stamp);
    }

    /// Nobody took anything: external frameworks are left alone for a moment.
    pub(super) fn see_off(&mut self) {
        let pause_ms = self.allocator.externals.len() / ASKED_A_MS;
        if self.invited && self.order.is_empty() && pause_ms > 0 {
            let until_ms = u64::try_from(pause_ms).unwrap_or(u64::MAX);
            self.allocator.guests.rest_ms = Some(self.now_ms.saturating_add(until_ms));
        }
    }
}
