//! The ledger: what each agent has and what is charged there, what all of them have together, and which of them are
//! least loaded. It knows amounts, and neither offers nor whose turn it is.
//!
//! Everything is kept as accounts change, so that reading it costs no walk over the agents.

mod account;
mod census;
mod crowd;
mod journal;
mod order;
mod reserved;
mod sum;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::resources::{Ratio, Resources};

pub use account::{Account, Payer};
pub use census::Bar;
pub(crate) use census::Census;
pub(crate) use order::Level;

pub use crate::model::is_within;
pub(crate) use crate::model::lineage;

use crate::model::{Held, Key, Name, Shape, Task};
use crate::world::World;
use crowd::Crowd;
use journal::Journal;
use order::Order;
use reserved::Reserved;
use sum::Sum;

/// Where resources are taken from: a reservation, or what nobody reserved.
pub type Source = Option<Key>;

/// Who takes what from where.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The framework that is charged.
    pub framework: Key,
    /// The pool that is charged; `None`: the framework's first.
    pub pool: Option<Name>,
    /// The agent that has the resources.
    pub agent: Name,
    /// The reservation they are taken from.
    pub source: Source,
}

/// The accounts of all agents.
#[derive(Debug, Default)]
pub struct Ledger {
    accounts: BTreeMap<Name, Account>,
    total: Sum,
    free: Sum,
    reserved: Reserved,
    order: Order,
    journal: Journal,
    crowd: Arc<Crowd>,
    /// That of every agent that has nothing and is charged for nothing: none is kept for those that are gone.
    blank: Account,
}

impl Ledger {
    /// The account of an agent, for reading.
    #[must_use]
    pub fn get(&self, agent: &str) -> Option<&Account> {
        self.accounts.get(agent)
    }

    /// The account of an agent; an empty and closed one when there is none, because a task or an offer may be seen
    /// before its agent.
    #[must_use]
    pub fn account(&self, agent: &Name) -> &Account {
        self.accounts.get(agent).unwrap_or(&self.blank)
    }

    /// All accounts, by agent.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Account)> {
        self.accounts.iter()
    }

    /// Scalars of all agents together: what shares are fractions of.
    #[must_use]
    pub fn total(&self) -> &Resources {
        self.total.shown()
    }

    /// Scalars free on all open agents together, reserved ones left out.
    #[must_use]
    pub fn free(&self) -> &Resources {
        self.free.shown()
    }

    /// Sets what an agent has. Also says that the agent has changed, so that those who wait look at it again: it may
    /// have other attributes or taints by now.
    pub fn resize(&mut self, agent: &Name, total: Resources) {
        let known = self.accounts.get(agent);
        let none = Resources::default();
        self.total
            .exchange(known.map_or(&none, Account::total), &total);
        self.change(agent, true, |account| account.resize(total));
    }

    /// Charges a payer. A payer with ports is charged at most once at a time.
    pub fn charge(&mut self, agent: &Name, payer: &Payer, source: &Source, amount: &Resources) {
        self.change(agent, false, |account| {
            account.charge(payer, source, amount);
        });
    }

    /// Takes a charge back.
    pub fn release(&mut self, agent: &Name, payer: &Payer, source: &Source, amount: &Resources) {
        self.change(agent, true, |account| {
            account.release(payer, source, amount);
        });
    }

    /// A reservation holds this on the agent from now on; `None`: nothing any more. What an agent holds for a pool by
    /// its own word has a key without a namespace, which no Reservation has.
    pub fn hold(&mut self, agent: &Name, reservation: &Key, held: Option<Held>) {
        let known = self.accounts.get(agent);
        if known.and_then(|account| account.holds().get(reservation)) != held.as_ref() {
            self.change(agent, true, |account| account.hold(reservation, held));
        }
    }

    /// Opens or closes an agent for tasks and offers.
    pub fn open(&mut self, agent: &Name, open: bool) {
        if self.account(agent).is_open() != open {
            self.change(agent, open, |account| account.open(open));
        }
    }

    /// Changes an account, and all that is kept of it. `gives`: somebody may have room by it.
    fn change(&mut self, agent: &Name, gives: bool, act: impl FnOnce(&mut Account)) {
        let crowd = &self.crowd;
        let entry = self.accounts.entry(agent.clone());
        let account = entry.or_insert_with(|| Account::among(Arc::clone(crowd)));
        let was_open = account.is_open();
        let mut loose = None;
        if was_open {
            loose = self.order.leave(agent, account.load, &account.lenders());
        }
        self.reserved.remove(account);
        act(account);
        let before = account.settle();
        self.reserved.add(account);
        let none = Resources::default();
        let old = if was_open { &before } else { &none };
        let new = if account.is_open() {
            account.common_left()
        } else {
            &none
        };
        self.free.exchange(old, new);
        if account.is_open() {
            let (brim, pools) = (account.brim(), account.lenders());
            self.order.enter(agent, account.load, &brim, &pools);
        }
        if gives && account.is_open() {
            account.noted = self.journal.note(agent, account.noted);
        }
        let is_blank = account.is_blank();
        if let Some(percent) = loose {
            self.order.measure(percent, &self.accounts);
        }
        if is_blank && let Some(gone) = self.accounts.remove(agent) {
            self.journal.forget(gone.noted);
        }
    }

    /// Grows with every change that may give somebody room.
    #[must_use]
    pub fn stamp(&self) -> u64 {
        self.journal.stamp()
    }

    /// Agents on which room may have appeared after that stamp, each once; `None`: too many to name, look at all.
    #[must_use]
    pub fn roomier_since(&self, stamp: u64) -> Option<impl Iterator<Item = &Name>> {
        self.journal.since(stamp)
    }

    /// Open agents from the least loaded on, by the largest share of a resource that is charged or held there. Of
    /// those equally loaded, the first by name is first.
    pub fn by_load(&self) -> impl DoubleEndedIterator<Item = (Ratio, &Name)> {
        let ranks = self.order.levels().flat_map(Level::rising);
        ranks.map(|(load, agent)| (*load, agent))
    }

    /// The same in steps of a percent, the least loaded first.
    pub(crate) fn levels(&self) -> impl DoubleEndedIterator<Item = &Level> {
        self.order.levels()
    }

    /// Open agents where reservations for exactly this pool have something left, from the least or the most loaded on.
    pub(crate) fn lenders(&self, pool: &str, least_first: bool) -> impl Iterator<Item = &Name> {
        let ranks = self.order.lenders(pool, least_first);
        ranks.map(|(_, agent)| agent)
    }

    /// A task has its place on this agent, or will have: it counts for those who want to be near to or far from it.
    /// To say it twice changes nothing.
    pub fn guest(&mut self, agent: &Name, task: &Task) {
        if self.crowd.arrive(agent, task) {
            self.stir(agent);
        }
    }

    /// The task of this uid is no longer there.
    pub fn leave(&mut self, agent: &Name, uid: &str) {
        if self.crowd.leave(agent, uid) {
            self.stir(agent);
        }
    }

    /// Looks at who is where, as far as it matters to the shape; `None` if nobody does.
    pub(crate) fn consult<R>(
        &self,
        world: &World,
        shape: &Shape,
        look: impl FnOnce(&Census) -> R,
    ) -> Option<R> {
        self.crowd.consult(world, shape, look)
    }

    /// Somebody may have a place on the agent by now, though it has no more room. Those who want company, or none, look
    /// at all agents then.
    pub(crate) fn stir(&mut self, agent: &Name) {
        let last = self.account(agent).noted;
        let noted = self.journal.note(agent, last);
        if let Some(account) = self.accounts.get_mut(agent) {
            account.noted = noted;
        }
    }
}

#[cfg(test)]
mod tests;
