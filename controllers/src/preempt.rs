//! `Preemptor`: stops tasks so that others which wait for room can run: those of a lower priority, those on borrowed
//! guarantees, and first of all revocable ones.
//!
//! It looks at units that rest because agents are short, never at those that wait for a limit or their turn. Victims
//! are named only if the agent could take the unit without them. Their room is promised: the ledger holds it until the
//! unit is placed. A promise that comes to nothing costs the victims a run, and nobody else anything; the next leader
//! knows of none, and looks anew.

mod deal;
mod hunt;
mod pledge;
mod rights;
mod tell;

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{Preemption, Scheduler};

use crate::budgets::Budgets;
use crate::effect::{Record, Token, Write};
use crate::evict::evict;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{Framework, Key, Name, Pool, plus};
use crate::queue::{Class, Queue, Unit};
use crate::world::World;
use hunt::{Find, Hunt, Plan};
use pledge::{Pledge, Stand};
use rights::{Promised, Rights};

/// Between two looks: what was just placed or has just ended is seen by then.
const EVERY_MS: u64 = 250;

/// Searches in one look. Each goes through a bounded number of agents, so a look takes a few milliseconds.
const SEARCHES_MAX: usize = 16;

/// Tasks that are being stopped at once: enough to free a rack, and few enough that a mistake in a priority can still be
/// taken back.
const VICTIMS_MAX: usize = 128;

/// Promises to one class at once.
const PROMISES_MAX: usize = 16;

/// A class for which nobody can be stopped is looked at again after this, twice as long each time.
const PAUSE_MS: u64 = 1_000;

/// The longest such pause.
const PAUSE_MAX_MS: u64 = 60_000;

/// Room that victims have left, for one unit.
#[derive(Clone, Debug)]
pub struct Promise {
    /// The framework that waits.
    pub framework: Key,
    /// Its tasks, as they were when the room was promised.
    pub unit: Unit,
    /// Where.
    pub agents: BTreeSet<Name>,
}

/// Stops tasks for others, and keeps their room.
#[derive(Debug, Default)]
pub struct Preemptor {
    sequence: u64,
    pledges: BTreeMap<Key, Pledge>,
    /// Classes for which nobody could be stopped.
    vain: BTreeMap<(Key, Class), Vain>,
    /// The framework with which the next look begins.
    from: Option<Key>,
    next_look_ms: u64,
    /// A look is due then, though nothing may happen until then.
    due_ms: Option<u64>,
}

/// A search that found nobody.
#[derive(Debug)]
struct Vain {
    /// How everything stood. While it does, another search finds nobody either.
    print: (u64, u64),
    until_ms: u64,
    pause_ms: u64,
}

/// What a look may still do, and what it has done.
struct Look<'a> {
    world: &'a World,
    shares: &'a Shares,
    queue: &'a Queue,
    now_ms: u64,
    /// Counted when somebody may have to be stopped.
    budgets: Option<Budgets>,
    searches: usize,
    writes: Vec<Write>,
    records: Vec<Record>,
}

/// True for what the ledger holds for a promise and not for a reservation.
#[must_use]
pub fn is_promise(hold: &Key) -> bool {
    hold.namespace.is_empty() && hold.name.starts_with("promise-")
}

impl Preemptor {
    /// Looks for tasks to stop, for units that rest because agents are short. Returns evictions and events.
    pub fn look(
        &mut self,
        world: &World,
        ledger: &mut Ledger,
        shares: &Shares,
        queue: &Queue,
        now_ms: u64,
    ) -> (Vec<Write>, Vec<Record>) {
        if now_ms < self.next_look_ms {
            self.due_ms = Some(self.next_look_ms);
            return (Vec::new(), Vec::new());
        }
        self.next_look_ms = now_ms + EVERY_MS;
        self.due_ms = None;
        self.release_idle(world, ledger, queue);
        let revocable = world.by_rank().next().is_some_and(|(rank, _)| !rank.firm);
        if !revocable && !world.pools.iter().any(|pool| may_stop(pool)) {
            self.vain.clear();
            return (Vec::new(), Vec::new());
        }
        let oldest_ms = now_ms.saturating_sub(PAUSE_MAX_MS);
        self.vain.retain(|_, vain| vain.until_ms > oldest_ms);
        let mut look = Look {
            world,
            shares,
            queue,
            now_ms,
            budgets: None,
            searches: SEARCHES_MAX,
            writes: Vec::new(),
            records: Vec::new(),
        };
        let first = self.from.take().unwrap_or_else(|| Key::new("", ""));
        let later = world.frameworks.since(&first);
        let earlier = world.frameworks.iter().take_while(|f| f.key < first);
        for framework in later.chain(earlier) {
            let known = world.home_pool(framework);
            let pool = known.filter(|pool| {
                let builtin = framework.scheduler == Scheduler::Builtin;
                builtin
                    && (revocable
                        || pool.preemption != Preemption::Never
                        || shares.is_owed(&pool.name))
            });
            if let Some(pool) = pool
                && !self.serve(&mut look, ledger, framework, pool)
            {
                self.from = Some(framework.key.clone());
                self.wake(self.next_look_ms);
                break;
            }
        }
        (look.writes, look.records)
    }

    /// Looks at every class of the framework that is short of agents. False: this look has done enough.
    fn serve(
        &mut self,
        look: &mut Look<'_>,
        ledger: &mut Ledger,
        framework: &Framework,
        pool: &Pool,
    ) -> bool {
        let queue = look.queue;
        for (class, waiting) in queue.short(&framework.key, PROMISES_MAX) {
            let id = (framework.key.clone(), class.clone());
            let print = (ledger.stamp(), look.world.turnover());
            if !self.is_worth_it(&id, print, look.now_ms) {
                continue;
            }
            let Some(unit) = queue.sample(look.world, &framework.key, class) else {
                continue;
            };
            let units = if unit.tasks.len() > 1 { 1 } else { waiting };
            let pledged = self.pledges.values().filter(|pledge| pledge.is_for(&id));
            for _ in pledged.count()..units {
                if look.searches == 0 || self.victims() >= VICTIMS_MAX {
                    return false;
                }
                look.searches -= 1;
                let (stopped, promised) = (self.stopped(), self.promised());
                match search(look, ledger, &stopped, promised, pool, &unit) {
                    Find::Plan(plan) => self.promise(look, ledger, &id, &pool.name, &unit, plan),
                    // It may have to wait a moment, and nobody need be stopped.
                    Find::Coming => {
                        self.wake(look.now_ms + PAUSE_MS);
                        break;
                    }
                    Find::Nobody => {
                        self.give_up(id.clone(), print, look.now_ms);
                        break;
                    }
                }
            }
        }
        true
    }

    /// False while another search would find nobody either, or comes too soon after the last.
    fn is_worth_it(&mut self, id: &(Key, Class), print: (u64, u64), now_ms: u64) -> bool {
        let Some(vain) = self.vain.get(id) else {
            return true;
        };
        if vain.print == print {
            return false;
        }
        let until_ms = vain.until_ms;
        if now_ms < until_ms {
            self.wake(until_ms);
        }
        now_ms >= until_ms
    }

    /// The room was free, and the unit had no place there after all: nobody else is stopped for its class for a while.
    pub fn disappoint(&mut self, promise: &Promise, now_ms: u64) {
        let id = (promise.framework.clone(), promise.unit.class.clone());
        self.give_up(id, (0, 0), now_ms);
    }

    fn give_up(&mut self, id: (Key, Class), print: (u64, u64), now_ms: u64) {
        let last = self.vain.get(&id);
        let pause_ms = last.map_or(PAUSE_MS, |last| (last.pause_ms * 2).min(PAUSE_MAX_MS));
        let vain = Vain {
            print,
            until_ms: now_ms + pause_ms,
            pause_ms,
        };
        self.vain.insert(id, vain);
    }

    /// Stops the victims, and has their room kept.
    fn promise(
        &mut self,
        look: &mut Look<'_>,
        ledger: &mut Ledger,
        id: &(Key, Class),
        pool: &Name,
        unit: &Unit,
        plan: Plan,
    ) {
        self.sequence += 1;
        let hold = Key::new("", &format!("promise-{}", self.sequence));
        let budgets = look.budgets.get_or_insert_with(|| Budgets::of(look.world));
        for (victim, why) in &plan.victims {
            let message = tell::reason(unit, victim, *why);
            let operations = evict(victim, *why, &message, look.now_ms);
            budgets.spend(victim);
            let token = Token::Evict(victim.key.clone());
            look.writes.push(Write::cold(token, operations));
            look.records.push(tell::stopped(victim, *why, &message));
        }
        look.records.extend(tell::waits(unit, &plan));
        let pledge = Pledge::new(id, pool, unit, plan, look.now_ms);
        pledge.hold(&hold, ledger);
        self.pledges.insert(hold, pledge);
    }

    /// Promises whose room is free now. The ledger no longer holds it: whoever places the units does so before anybody
    /// else is given anything.
    pub fn ripe(&mut self, world: &World, ledger: &mut Ledger, now_ms: u64) -> Vec<Promise> {
        let mut ripe = Vec::new();
        self.pledges.retain(|hold, pledge| {
            let stand = pledge.stand(hold, world, ledger, now_ms);
            if stand == Stand::Waits {
                return true;
            }
            pledge.release(hold, ledger);
            ripe.extend((stand == Stand::Ripe).then(|| pledge.promise()));
            false
        });
        ripe
    }

    /// The server has answered an eviction. A victim that has changed meanwhile runs on, and the promise is void.
    pub fn settled(&mut self, token: &Token, ok: bool) {
        if let Token::Evict(victim) = token
            && !ok
        {
            for pledge in self.pledges.values_mut() {
                pledge.miss(victim);
            }
        }
    }

    /// When a look is due, or a promise ends, though nothing may happen until then.
    #[must_use]
    pub fn next_ms(&self) -> Option<u64> {
        let ends = self.pledges.values().map(Pledge::next_ms);
        ends.chain(self.due_ms).min()
    }

    /// True if time alone has brought something to do.
    #[must_use]
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.next_ms().is_some_and(|at| at <= now_ms)
    }

    /// Tasks that are being stopped for this class: its explanation names them.
    pub fn victims_of(&self, framework: &Key, class: &Class) -> impl Iterator<Item = &Key> {
        let pledges = self.pledges.values();
        let own = pledges.filter(move |pledge| pledge.is_of(framework, class));
        own.flat_map(Pledge::victims)
    }

    /// Gives room back for which nobody waits any more.
    fn release_idle(&mut self, world: &World, ledger: &mut Ledger, queue: &Queue) {
        self.pledges.retain(|hold, pledge| {
            let waits = pledge.waits(world, queue);
            if !waits {
                pledge.release(hold, ledger);
            }
            waits
        });
    }

    fn stopped(&self) -> BTreeSet<Key> {
        let victims = self.pledges.values().flat_map(Pledge::victims);
        victims.cloned().collect()
    }

    /// What is promised, by pool.
    fn promised(&self) -> Promised {
        let mut promised = Promised::new();
        for pledge in self.pledges.values() {
            let sum = promised.entry(pledge.pool.clone()).or_default();
            *sum = plus(sum, &pledge.amount());
        }
        promised
    }

    fn victims(&self) -> usize {
        self.pledges.values().map(|p| p.victims().count()).sum()
    }

    fn wake(&mut self, at_ms: u64) {
        let earliest = self.due_ms.map_or(at_ms, |due| due.min(at_ms));
        self.due_ms = Some(earliest);
    }
}

/// Whether tasks may be stopped for those of this pool, at some time.
fn may_stop(pool: &Pool) -> bool {
    pool.preemption != Preemption::Never || !pool.guarantees.is_zero()
}

fn search(
    look: &mut Look<'_>,
    ledger: &Ledger,
    stopped: &BTreeSet<Key>,
    promised: Promised,
    pool: &Pool,
    unit: &Unit,
) -> Find {
    let Some(rights) = Rights::of(look.world, look.shares, pool, unit, promised) else {
        return Find::Nobody;
    };
    let (world, now_ms) = (look.world, look.now_ms);
    let budgets = look.budgets.get_or_insert_with(|| Budgets::of(world));
    Hunt::new(world, ledger, budgets, rights, stopped, now_ms).run(unit)
}
