//! Offers: the allocator. In rounds it offers the resources of agents to external frameworks, and binds the tasks
//! of built-in ones. Every offer stays charged until the tasks it launched are seen, and so does every binding.
//!
//! What holds after every step, and `sim/audit.rs` adds up from the objects: on each agent the charges
//! of tasks and offers, and what reservations hold, never exceed what it has.
//!
//! Read `round.rs` first, then `flights.rs` for built-in frameworks, `entry.rs` and `life.rs` for external ones.

mod answers;
mod book;
mod contest;
mod draft;
mod entry;
mod externals;
mod filters;
mod flights;
mod grant;
mod life;
mod observe;
mod round;
mod seat;
mod shared;

use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::Resources;

pub use book::Book;
pub use entry::{Entry, Phase};
pub use filters::{Addressee, Filters};
pub use flights::{Flight, Flights};

use self::externals::Guests;
use crate::fairness::Shares;
use crate::ledger::{Ledger, Payer, Place};
use crate::model::Key;
use crate::queue::Class;

/// The allocator's memory. The next leader rebuilds it from lists.
#[derive(Debug, Default)]
pub struct Allocator {
    /// Agent by agent: what is there, charged, held and free.
    pub ledger: Ledger,
    /// What each framework and pool has, and whose turn it is.
    pub shares: Shares,
    /// The offers, ours and our predecessors'.
    pub book: Book,
    /// Tasks of built-in frameworks on their way to an agent.
    pub flights: Flights,
    /// What was declined of late.
    pub filters: Filters,
    /// Frameworks with schedulers of their own.
    pub externals: BTreeSet<Key>,
    /// Those of them that share their offers.
    sharers: BTreeSet<Key>,
    guests: Guests,
    /// Frameworks whose offers are refused by the server: not before this time.
    resting: BTreeMap<Key, u64>,
    /// Offers that are withdrawn for a built-in framework that starves.
    contested: BTreeMap<Key, Key>,
    /// The class for which such an offer was looked for last, if there are more behind it.
    contender: Option<(Key, Class)>,
    /// Answered offers that the server refused to remove: not again before this time.
    unremoved: BTreeMap<Key, u64>,
    /// Accepted offers whose tasks have changed since the last step.
    changed: BTreeSet<Key>,
    /// Tasks whose binding came to nothing: they wait again.
    pub spared: Vec<Key>,
    /// Limits, guarantees or pools have changed since the last round, or somebody has less than before.
    pub freed: bool,
    /// The state of the ledger in the last round.
    stirred: u64,
    /// What was free on all agents together after it.
    free: Resources,
    /// A round is worth making.
    pub dirty: bool,
    prefix: String,
    sequence: u64,
    offer_timeout_ms: u64,
}

impl Allocator {
    /// An allocator for one run in one term of leadership. Its offers are named after both, so that
    /// no two runs ever make offers of the same name.
    #[must_use]
    pub fn new(epoch: u64, run: u64, offer_timeout_ms: u64) -> Self {
        let prefix = format!("offer-{epoch}-{:x}-", run & 0xffff_ffff);
        Self {
            prefix,
            offer_timeout_ms,
            ..Self::default()
        }
    }

    /// When the next offer, filter or pause ends.
    #[must_use]
    pub fn next_ms(&self) -> Option<u64> {
        let pauses = self.resting.values().chain(self.unremoved.values());
        let paused = pauses.min().copied();
        let times = [
            self.book.next_ms(),
            self.filters.next_ms(),
            self.guests.next_ms(),
            paused,
        ];
        times.into_iter().flatten().min()
    }

    /// True when room has appeared since the last round.
    #[must_use]
    pub fn has_news(&self) -> bool {
        self.freed || self.stirred < self.ledger.stamp()
    }

    fn charge(&mut self, place: &Place, payer: &Payer, amount: &Resources) {
        self.ledger
            .charge(&place.agent, payer, &place.source, amount);
        self.shares.add(place, amount);
    }

    fn release(&mut self, place: &Place, payer: &Payer, amount: &Resources) {
        self.ledger
            .release(&place.agent, payer, &place.source, amount);
        self.shares.sub(place, amount);
        self.freed = true;
    }

    /// An offer is charged for this from now on, and for nothing else.
    fn charge_offer(&mut self, key: &Key, due: &Resources) {
        let Some(entry) = self.book.get_mut(key).filter(|e| e.charged != *due) else {
            return;
        };
        let before = std::mem::replace(&mut entry.charged, due.clone());
        let (place, payer) = (entry.place.clone(), Payer::Offer(key.clone()));
        let freed = self.freed || !due.contains(&before);
        // Most offers are charged once and released once, each time whole.
        if !before.is_zero() {
            self.release(&place, &payer, &before);
        }
        if !due.is_zero() {
            self.charge(&place, &payer, due);
        }
        self.freed = freed;
    }
}
