//! When a built-in framework starves beside standing offers, the offer of somebody who has more than
//! its share is withdrawn rather than left to expire. The framework is then served first, so that
//! every withdrawal places a task and nothing is offered and withdrawn for ever.

use manifests::resources::Resources;

use super::round::Round;
use super::{Allocator, Entry, Phase};
use crate::effect::Write;
use crate::ledger::{Payer, Source};
use crate::model::{Key, Name, plus};
use crate::placement::{Ask, judge};
use crate::queue::{Class, Queue, Unit};
use crate::world::World;

/// Classes of tasks for which an offer is looked for in one step. The others have their turn in the next ones.
const LOOKS_MAX: usize = 16;

/// Offers without which a task would fit, of which one may have to go.
const JUDGED_MAX: usize = 8;

impl Allocator {
    /// Withdraws one external offer for each built-in framework that waits for what it holds.
    pub fn contest(&mut self, world: &World, queue: &Queue, now_ms: u64) -> Vec<Write> {
        if self.externals.is_empty() || self.book.is_empty() {
            return Vec::new();
        }
        let mut writes = Vec::new();
        let last = self.contender.take();
        let resting = queue.waiting().filter(|(_, _, rests, _)| *rests);
        let resting = resting.map(|(framework, class, ..)| (framework, class));
        let later = resting.filter(|one| {
            let last = last.as_ref();
            last.is_none_or(|(framework, class)| *one > (framework, class))
        });
        let later = later.map(|(framework, class)| (framework.clone(), class.clone()));
        let looks: Vec<(Key, Class)> = later.take(LOOKS_MAX).collect();
        if looks.len() == LOOKS_MAX {
            self.contender = looks.last().cloned();
        }
        for (framework, class) in looks {
            if self.contested.values().any(|served| *served == framework) {
                continue;
            }
            let unit = queue.sample(world, &framework, &class);
            let offer = unit.and_then(|unit| self.hoarded(world, &framework, &unit, now_ms));
            if let Some(offer) = offer {
                writes.extend(self.withdraw(&offer));
                self.contested.insert(offer, framework);
            }
        }
        writes
    }

    /// An open external offer without which the task would have a place, and whose framework has
    /// more for its weight than the task's.
    fn hoarded(&mut self, world: &World, framework: &Key, unit: &Unit, now_ms: u64) -> Option<Key> {
        let [task] = unit.tasks.as_slice() else {
            return None;
        };
        let home = world.home_pool(world.frameworks.get(framework)?)?;
        let (pool, strategy) = (&home.name, home.placement);
        if task.fault.is_some() {
            return None;
        }
        let ask = Ask {
            shapes: vec![&*task.shape],
            resources: &task.shape.resources,
            ports: &task.shape.ports,
            pool,
            pin: unit.pin.as_ref(),
            strategy,
            expected_ms: task.expected_ms,
        };
        let open = |e: &&Entry| e.phase == Phase::Open && e.ours && e.place.source.is_none();
        let offers = self.book.iter().filter(open);
        let fitting = offers.filter(|offer| {
            self.shares
                .goes_before((framework, pool), (&offer.place.framework, &offer.pool))
                && self.fits_without(world, offer, &ask, now_ms)
        });
        let fitting = fitting.take(JUDGED_MAX).map(|offer| offer.key.clone());
        let mut fitting = fitting.collect::<Vec<_>>().into_iter();
        fitting.find(|offer| self.is_allowed_without(offer, &ask))
    }

    /// Whether limits and guarantees would let the task have the room of an offer. Without it, its framework's pool may
    /// be owed that very room: then the offer would only be made again.
    fn is_allowed_without(&mut self, offer: &Key, ask: &Ask<'_>) -> bool {
        let Some(offer) = self.book.get(offer) else {
            return false;
        };
        self.shares.sub(&offer.place, &offer.charged);
        let free = plus(self.ledger.free(), &offer.charged.without_ports());
        let reserved_for = self.ledger.account(&offer.place.agent).reserved_for(&None);
        let within = self
            .shares
            .within_limits_with_reserved(&self.ledger, ask.pool, reserved_for, ask.resources)
            .is_ok();
        let kept =
            self.shares.owes() && self.shares.keeper(ask.pool, &free, ask.resources).is_some();
        self.shares.add(&offer.place, &offer.charged);
        within && !kept
    }

    /// Whether the agent of an offer could take the task if the offer were gone.
    fn fits_without(&self, world: &World, offer: &Entry, ask: &Ask<'_>, now_ms: u64) -> bool {
        let (agent, place) = (&offer.place.agent, &offer.place);
        let found = world.agents.get(agent).zip(self.ledger.get(agent));
        let Some((agent, account)) = found else {
            return false;
        };
        let room: Resources = plus(&account.free(&None), &offer.charged);
        // Most offers are of agents that would not do, and cost no more than this.
        if !room
            .without_ports()
            .contains(&ask.resources.without_ports())
        {
            return false;
        }
        let payer = Payer::Offer(offer.key.clone());
        let account = account.relieved(&payer, &place.source, &offer.charged);
        judge(world, agent, &account, ask, now_ms).is_ok()
    }

    /// Whether no guarantee keeps it free for others.
    pub(super) fn may_have(&self, ask: &Ask<'_>, source: &Source) -> bool {
        let keeper = |free: &Resources| -> Option<Name> {
            self.shares.keeper(ask.pool, free, ask.resources)
        };
        source.is_some() || !self.shares.owes() || keeper(self.ledger.free()).is_none()
    }
}

impl Round<'_> {
    /// Frameworks for which an offer was withdrawn get their task before anybody else.
    pub(super) fn serve_contested(&mut self) {
        let contested = std::mem::take(&mut self.allocator.contested);
        for (offer, framework) in contested {
            match self.allocator.book.get(&offer).map(|entry| &entry.phase) {
                Some(Phase::Withdrawing) => _ = self.allocator.contested.insert(offer, framework),
                None | Some(Phase::Gone) => self.serve(&framework),
                // The framework answered the offer before it was withdrawn.
                Some(Phase::Proposed | Phase::Open | Phase::Accepted(_)) => {}
            }
        }
    }
}
