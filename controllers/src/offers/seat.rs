//! Seats for the tasks of built-in frameworks: one at a time, and those of a gang all or none.

use std::collections::BTreeSet;
use std::sync::Arc;

use manifests::ports::Wish;
use manifests::resources::{Ranges, Resources};

use super::round::Round;
use crate::effect::{Lane, Token, Write};
use crate::ledger::{Place, Source, is_within};
use crate::model::{Framework, Key, Name, Task};
use crate::ops;
use crate::placement::{Ask, choose};
use crate::queue::{Queue, Unit};

/// Why a unit has no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lack {
    /// No agent has room: only those on which some appears are worth another look.
    Room,
    /// A limit or a guarantee is in the way.
    Right,
}

/// For whom a place is looked for.
struct Buyer<'a> {
    framework: &'a Framework,
    pool: Name,
    /// Only these agents are worth a look; `None`: all.
    among: Option<BTreeSet<Name>>,
}

impl Round<'_> {
    /// Places the next unit of the framework that fits; returns how many tasks that were.
    pub(super) fn place(&mut self, framework: &Framework) -> usize {
        while let Some(unit) = self.queue.head(self.world, &framework.key) {
            let tried = self.queue.tried(&framework.key, &unit.class);
            let ledger = &self.allocator.ledger;
            // One agent with new room may complete a gang that needs several.
            let tried = tried.filter(|_| unit.tasks.len() == 1 || unit.together);
            let among = tried.and_then(|tried| ledger.roomier_since(tried));
            let among = among.map(|agents| agents.cloned().collect());
            match self.seat_unit(framework, &unit, among) {
                Ok(()) => return unit.tasks.len(),
                Err(lack) => {
                    // Those of its tasks that had a place have given it back by now.
                    let stamp = self.allocator.ledger.stamp();
                    let (key, class) = (&framework.key, &unit.class);
                    self.queue.rest(key, class, stamp, lack == Lack::Room);
                }
            }
        }
        0
    }

    /// Places the unit on these agents if it fits there.
    pub(super) fn place_on(
        &mut self,
        framework: &Framework,
        unit: &Unit,
        agents: BTreeSet<Name>,
    ) -> bool {
        self.seat_unit(framework, unit, Some(agents)).is_ok()
    }

    /// Seats the whole unit, charged to the first of its framework's pools that may pay.
    fn seat_unit(
        &mut self,
        framework: &Framework,
        unit: &Unit,
        among: Option<BTreeSet<Name>>,
    ) -> Result<(), Lack> {
        if unit.tasks.iter().any(|task| task.fault.is_some()) {
            return Err(Lack::Right);
        }
        let (shares, total) = (&self.allocator.shares, self.allocator.ledger.total());
        let purses = Queue::purses(self.world, shares, total, framework, unit);
        let mut lack = Lack::Right;
        let mut buyer = Buyer {
            framework,
            pool: framework.pool.clone(),
            among,
        };
        for pool in purses {
            buyer.pool = pool;
            let seated = if unit.together {
                self.seat_together(&buyer, unit)
            } else {
                self.seat_each(&buyer, unit)
            };
            match seated {
                Ok(()) => {
                    self.launch(&unit.tasks);
                    return Ok(());
                }
                Err(Lack::Room) => lack = Lack::Room,
                Err(Lack::Right) => {}
            }
        }
        Err(lack)
    }

    /// Each task finds a place of its own. One that finds none sends all others back.
    fn seat_each(&mut self, buyer: &Buyer<'_>, unit: &Unit) -> Result<(), Lack> {
        let kept = named(&unit.tasks);
        for (index, task) in unit.tasks.iter().enumerate() {
            let shape = &*task.shape;
            let ask = Ask {
                shapes: vec![shape],
                resources: &shape.resources,
                ports: &shape.ports,
                pool: &buyer.pool,
                pin: unit.pin.as_ref(),
                strategy: self.strategy(&buyer.pool),
                expected_ms: task.expected_ms,
            };
            match self.find(buyer, &ask) {
                Ok(place) => self.sit(task, place, &kept),
                Err(lack) => {
                    for seated in unit.tasks.iter().take(index) {
                        self.allocator.land(&seated.key);
                    }
                    return Err(lack);
                }
            }
        }
        Ok(())
    }

    /// All tasks go to one agent.
    fn seat_together(&mut self, buyer: &Buyer<'_>, unit: &Unit) -> Result<(), Lack> {
        let (mut resources, mut ports) = (Resources::default(), Wish::default());
        for task in &unit.tasks {
            let shape = &task.shape;
            resources = resources
                .checked_add(&shape.resources)
                .map_err(|_reason| Lack::Right)?;
            if !ports.named.intersection(&shape.ports.named).is_empty() {
                return Err(Lack::Right);
            }
            ports = ports.and(&shape.ports);
        }
        let lasts = unit.tasks.iter().map(|task| task.expected_ms);
        let ask = Ask {
            shapes: unit.tasks.iter().map(|task| &*task.shape).collect(),
            resources: &resources,
            ports: &ports,
            pool: &buyer.pool,
            pin: unit.pin.as_ref(),
            strategy: self.strategy(&buyer.pool),
            expected_ms: lasts.max().flatten(),
        };
        let place = self.find(buyer, &ask)?;
        let kept = named(&unit.tasks);
        for task in &unit.tasks {
            self.sit(task, place.clone(), &kept);
        }
        Ok(())
    }

    /// The best place, if limits allow it and no guarantee keeps it free.
    fn find(&self, buyer: &Buyer<'_>, ask: &Ask<'_>) -> Result<Place, Lack> {
        let allocator = &self.allocator;
        // Limits first: they cost less than a look at agents.
        let allowed = allocator.shares.within_limits(ask.pool, ask.resources);
        allowed.map_err(|_reason| Lack::Right)?;
        let among = buyer.among.as_ref();
        let found = choose(self.world, &allocator.ledger, ask, among, self.now_ms);
        let found =
            Some(found.ok_or(Lack::Room)?).filter(|found| self.is_within_limits(ask, found));
        let (agent, source) = found
            .or_else(|| self.find_exclusive(ask))
            .ok_or(Lack::Right)?;
        if !allocator.may_have(ask, &source) {
            return Err(Lack::Right);
        }
        Ok(Place {
            framework: buyer.framework.key.clone(),
            pool: Some(buyer.pool.clone()),
            agent,
            source,
        })
    }

    /// Whether the limits allow the place beside what the pool's reservations hold elsewhere.
    fn is_within_limits(&self, ask: &Ask<'_>, (agent, source): &(Name, Source)) -> bool {
        let (ledger, shares) = (&self.allocator.ledger, &self.allocator.shares);
        let reserved_for = ledger.account(agent).reserved_for(source);
        let within =
            shares.within_limits_with_reserved(ledger, ask.pool, reserved_for, ask.resources);
        within.is_ok()
    }

    /// A place on an agent that is reserved whole, and so counts against the limits already.
    fn find_exclusive(&self, ask: &Ask<'_>) -> Option<(Name, Source)> {
        let reservations = self.world.reservations.iter();
        let own = reservations.filter(|of| of.exclusive && is_within(ask.pool, &of.pool));
        let agents = own.flat_map(|of| &of.status.agents);
        let agents: BTreeSet<Name> = agents.map(|agent| agent.as_str().into()).collect();
        let found = choose(
            self.world,
            &self.allocator.ledger,
            ask,
            Some(&agents),
            self.now_ms,
        );
        found.filter(|found| self.is_within_limits(ask, found))
    }

    /// The task is on its way, and charged for its resources and the ports that it will get. `kept` are those
    /// that its gang asks for by number.
    fn sit(&mut self, task: &Arc<Task>, place: Place, kept: &Ranges) {
        let account = self.allocator.ledger.account(&place.agent);
        let amount = account.sized(&place.source, &task.shape, kept);
        self.allocator.depart(task, place, amount);
    }

    /// Writes the bindings of seated tasks: of a gang in one transaction.
    fn launch(&mut self, tasks: &[Arc<Task>]) {
        let mut operations = Vec::with_capacity(tasks.len());
        for task in tasks {
            self.queue.claim(task);
            if let Some(flight) = self.allocator.flights.get(&task.key) {
                let seat = ops::Seat {
                    agent: &flight.place.agent,
                    pool: flight.place.pool.as_ref(),
                    reservation: flight.place.source.as_ref(),
                    ports: flight.amount.ports(),
                };
                operations.push(ops::bind(task, seat));
            }
        }
        let keys: Vec<Key> = tasks.iter().map(|task| task.key.clone()).collect();
        self.writes.push(Write {
            token: Token::Bind(keys),
            lane: Lane::Bind,
            operations,
        });
    }

    fn strategy(&self, pool: &str) -> manifests::kinds::Strategy {
        let pool = self.world.pools.get(pool);
        pool.map(|pool| pool.placement).unwrap_or_default()
    }
}

/// Ports that these tasks ask for by number. The server gives none of them to one that takes any.
fn named<'a>(tasks: impl IntoIterator<Item = &'a Arc<Task>>) -> Ranges {
    let none = Ranges::default();
    tasks.into_iter().fold(none, |all, task| {
        let shape = &task.shape;
        if shape.ports.named.is_empty() && shape.resources.ports().is_empty() {
            return all;
        }
        all.union(&shape.ports.named).union(shape.resources.ports())
    })
}
