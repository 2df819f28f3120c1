//! `Round`: progressive filling. Whoever has the least for its weight is given one unit (a task, a
//! gang, a slice of an agent), again and again, until nobody can be given anything.
//!
//! A round costs what it gives away, not what there is: frameworks and classes of tasks that found nothing rest, and
//! come back when room appears, for those agents alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::kinds::Scheduler;

use super::Allocator;
use crate::effect::Write;
use crate::ledger::{Place, Source};
use crate::model::{Framework, Key, Name, Task};
use crate::preempt::Promise;
use crate::queue::{Queue, Unit};
use crate::world::World;

/// Tasks placed in one round: enough for a full transaction, little enough that the first of them
/// is not kept waiting for the last.
const TASKS_MAX: usize = 512;

/// Tasks on their way to an agent at once. Beyond it rounds wait: the log is the bottleneck then.
const FLIGHTS_MAX: usize = 4_096;

/// One round, and what it decides.
pub(super) struct Round<'a> {
    pub(super) world: &'a World,
    pub(super) queue: &'a mut Queue,
    pub(super) allocator: &'a mut Allocator,
    pub(super) now_ms: u64,
    /// Tasks that may still be placed.
    budget: usize,
    /// The offers that may still grow: one for each framework, pool, agent and source.
    pub(super) drafts: BTreeMap<Place, Key>,
    /// All offers of the round, in the order they were begun.
    pub(super) order: Vec<Key>,
    /// Bindings of built-in frameworks.
    pub(super) writes: Vec<Write>,
    /// The agent of which each external framework was given something last, by pool. Those before it had nothing
    /// more for it, and room only shrinks within a round.
    pub(super) reached: BTreeMap<(Key, Name), Name>,
    /// External frameworks take part.
    pub(super) invited: bool,
    /// Agents on which room appeared after a state of the ledger; `None`: too many to name.
    pub(super) news: BTreeMap<u64, Option<BTreeSet<Name>>>,
}

/// An external framework that wants something for one of its pools.
#[derive(Clone, Debug)]
pub(super) struct Contender {
    pub(super) framework: Arc<Framework>,
    pub(super) pool: Name,
}

impl Contender {
    /// What it takes from there is charged to its pool.
    pub(super) fn place(&self, agent: &Name, source: Source) -> Place {
        Place {
            framework: self.framework.key.clone(),
            pool: Some(self.pool.clone()),
            agent: agent.clone(),
            source,
        }
    }

    /// Its name and pool.
    pub(super) fn seat(&self) -> (Key, Name) {
        (self.framework.key.clone(), self.pool.clone())
    }
}

impl Allocator {
    /// Binds tasks and makes offers; returns the writes that publish both.
    pub fn round(
        &mut self,
        world: &World,
        queue: &mut Queue,
        ripe: &[Promise],
        now_ms: u64,
    ) -> Vec<Write> {
        self.shares.resize(self.ledger.total());
        queue.measure(self.ledger.total());
        // More room in all may leave enough for those who were promised some, whichever agent has it.
        if self.freed || self.shares.owes() && !self.free.contains(self.ledger.free()) {
            queue.stir(false);
            self.guests.relent();
        }
        if self.stirred < self.ledger.stamp() {
            queue.stir(true);
        }
        self.dirty = false;
        let budget = TASKS_MAX.min(FLIGHTS_MAX.saturating_sub(self.flights.len()));
        let mut round = Round {
            world,
            queue,
            allocator: self,
            now_ms,
            budget,
            drafts: BTreeMap::new(),
            order: Vec::new(),
            writes: Vec::new(),
            reached: BTreeMap::new(),
            invited: false,
            news: BTreeMap::new(),
        };
        for promise in ripe {
            round.keep(promise);
        }
        round.serve_contested();
        round.fill();
        round.see_off();
        let Round {
            order, mut writes, ..
        } = round;
        // What was tried and taken back in the round gives nobody room.
        self.freed = false;
        self.stirred = self.ledger.stamp();
        self.free.clone_from(self.ledger.free());
        writes.extend(
            order
                .iter()
                .filter_map(|key| self.publish(world, key, now_ms)),
        );
        writes
    }
}

impl Round<'_> {
    /// Fills until nobody can be given anything.
    fn fill(&mut self) {
        let waiting: Vec<Key> = self.queue.contenders().cloned().collect();
        let mut builtin = 0_usize;
        for key in &waiting {
            if let Some((_, pool)) = self.builtin(key) {
                self.allocator.shares.seat(key, &pool);
                builtin += 1;
            } else {
                // Somebody else places its tasks, or nobody does. A change of frameworks or pools brings it back.
                self.queue.dismiss(key);
            }
        }
        self.invite();
        while let Some((key, pool)) = self.allocator.shares.next() {
            let framework = self.world.frameworks.get(&key);
            // It may have left the pool since it took its seat.
            let framework = framework.filter(|of| of.open_pools().any(|open| *open == pool));
            let framework = framework.filter(|of| self.world.usable_pool(of, &pool).is_some());
            // Nor may one be given anything that kept its seat in an earlier round, and must wait by now.
            let framework = framework.filter(|of| self.may_ask(of));
            let framework = framework.cloned();
            let given = match framework {
                // Those who come later have their turn in the next round. Now they would take what this one wants.
                Some(framework)
                    if framework.scheduler == Scheduler::Builtin && self.budget == 0 =>
                {
                    self.allocator.dirty = true;
                    break;
                }
                Some(framework) if framework.scheduler == Scheduler::Builtin => {
                    let given = self.give_tasks(&framework);
                    builtin -= usize::from(!given && builtin > 0);
                    given
                }
                Some(_) if builtin == 0 && self.allocator.guests.roomy.is_empty() => break,
                Some(framework) => {
                    let pool = pool.clone();
                    self.grant(&Contender { framework, pool }, builtin > 0)
                }
                None => false,
            };
            if !given {
                self.allocator.shares.unseat(&key, &pool);
            }
        }
        if self.budget == 0 {
            self.clear(&waiting);
        }
    }

    /// The round ended before all of these had found out whether there is more for them.
    fn clear(&mut self, waiting: &[Key]) {
        for key in waiting {
            if let Some((_, pool)) = self.builtin(key) {
                self.allocator.shares.unseat(key, &pool);
            }
        }
    }

    /// False for frameworks that are going, or whose offers the server refused just now.
    fn may_ask(&self, framework: &Framework) -> bool {
        !framework.meta.deleting && !self.allocator.resting.contains_key(&framework.key)
    }

    /// The framework, if Stoa schedules its tasks and may do so now, and the pool in which it takes its turn.
    fn builtin(&self, key: &Key) -> Option<(Arc<Framework>, Name)> {
        let framework = self.world.frameworks.get(key)?;
        let pool = self.world.home_pool(framework)?;
        let serves = framework.scheduler == Scheduler::Builtin && !framework.meta.deleting;
        serves.then(|| (Arc::clone(framework), pool.name.clone()))
    }

    /// Places the next unit of a built-in framework, whoever's turn it is.
    pub(super) fn serve(&mut self, key: &Key) {
        if let Some((framework, _)) = self.builtin(key) {
            self.give_tasks(&framework);
        }
    }

    /// Places the next unit of a built-in framework. False: none fits, or the round is full.
    fn give_tasks(&mut self, to: &Framework) -> bool {
        if self.budget == 0 {
            self.allocator.dirty = true;
            return false;
        }
        let placed = self.place(to);
        self.budget = self.budget.saturating_sub(placed);
        placed > 0
    }

    /// The victims of a preemption are gone: the unit for which they were stopped has the room before anybody else.
    fn keep(&mut self, promise: &Promise) {
        let Some((framework, _)) = self.builtin(&promise.framework) else {
            return;
        };
        let waits = |task: &Arc<Task>| {
            let now = self
                .world
                .tasks
                .get(&task.key)
                .filter(|now| now.is_waiting());
            now.filter(|now| self.allocator.flights.get(&now.key).is_none())
                .cloned()
        };
        // All of them, or the room is another than what they need by now.
        let tasks: Option<Vec<Arc<Task>>> = promise.unit.tasks.iter().map(waits).collect();
        if let Some(tasks) = tasks {
            let unit = Unit {
                tasks,
                ..promise.unit.clone()
            };
            self.place_on(&framework, &unit, promise.agents.clone());
        }
    }
}
