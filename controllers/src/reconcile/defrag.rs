//! Moves tasks so that a larger one fits, where their pools allow it (`defragment`).
//!
//! One plan is carried out at a time. The room is held for nobody until all who left it have another place; then the
//! task that waits finds it.

use std::collections::BTreeMap;

use manifests::resources::Resources;

use super::asked::Asked;
use super::{Cluster, Reconciler, Tended};
use crate::defrag::{Plan, Search};
use crate::effect::Outcome;
use crate::evict::Why;
use crate::ledger::Ledger;
use crate::model::{Held, Key, Name, Task, Thing};
use crate::world::{Change, World};

/// From one look to the next. By then a task that just came has found its place, if there is one.
const EVERY_MS: u64 = 10_000;

/// The room is given back after this, whoever still runs there.
const GRACE_MS: u64 = 120_000;

/// A task that was helped, and waits all the same, is not helped again before this.
const PAUSE_MS: u64 = 600_000;

/// Moves tasks.
#[derive(Debug, Default)]
pub(super) struct Defragment {
    asked: Asked,
    /// Something has changed since the last look.
    dirty: bool,
    /// When the next look may be; `None` before the first.
    next_ms: Option<u64>,
    under_way: Option<UnderWay>,
    /// Tasks that were helped, and until when they are not helped again.
    helped: BTreeMap<Key, u64>,
    sequence: u64,
}

/// A plan that is carried out.
#[derive(Debug)]
struct UnderWay {
    hold: Key,
    agent: Name,
    /// The tasks that move, each with the run that is stopped.
    moved: Vec<(Key, u32)>,
    until_ms: u64,
}

impl UnderWay {
    /// True once everybody has another place, or needs none.
    fn is_over(&self, world: &World, now_ms: u64) -> bool {
        let moves = |(key, attempt): &(Key, u32)| {
            let task = world.tasks.get(key);
            task.is_some_and(|task| {
                let stays = task.is_active() && task.attempt == *attempt;
                stays || task.is_waiting() || task.retry_at_ms.is_some()
            })
        };
        now_ms >= self.until_ms || !self.moved.iter().any(moves)
    }
}

impl Reconciler for Defragment {
    fn observe(&mut self, change: &Change, _world: &World, _now_ms: u64) {
        if let Change::Task(delta) = change {
            self.asked.observe(delta);
        }
        self.dirty |= matches!(
            change,
            Change::Task(_) | Change::Agent(_) | Change::Pool(_) | Change::Budget(_)
        );
    }

    fn tend(&mut self, cluster: Cluster<'_>, now_ms: u64) -> Tended {
        let mut tended = Tended::default();
        let world = cluster.world;
        if let Some(plan) = self.under_way.take() {
            if !plan.is_over(world, now_ms) {
                tended.wake_ms = Some(plan.until_ms);
                self.under_way = Some(plan);
                return tended;
            }
            cluster.ledger.hold(&plan.agent, &plan.hold, None);
            // Whoever waits for the room is to hear of it at once.
            tended.wake_ms = Some(now_ms);
            return tended;
        }
        if !self.dirty || !world.pools.iter().any(|pool| pool.defragments) {
            return tended;
        }
        let next_ms = *self.next_ms.get_or_insert(now_ms + EVERY_MS);
        if now_ms < next_ms {
            tended.wake_ms = Some(next_ms);
            return tended;
        }
        self.next_ms = Some(now_ms + EVERY_MS);
        self.dirty = false;
        self.helped.retain(|_, until_ms| *until_ms > now_ms);
        let search = Search::new(world, cluster.ledger, cluster.usage, false, now_ms);
        let plan = search
            .plans()
            .find(|plan| !self.helped.contains_key(&plan.waiting.key));
        if let Some(plan) = plan {
            self.begin(&plan, cluster.ledger, &mut tended, now_ms);
        }
        tended
    }

    /// A task that was not stopped stays, and the plan is void.
    fn settled(&mut self, about: &Thing, outcome: &Outcome, _now_ms: u64) {
        if outcome.is_err() {
            self.asked.forget(&about.key);
            if let Some(plan) = &mut self.under_way {
                plan.until_ms = 0;
            }
        }
    }
}

impl Defragment {
    fn begin(&mut self, plan: &Plan, ledger: &mut Ledger, tended: &mut Tended, now_ms: u64) {
        self.sequence += 1;
        let waiting = &plan.waiting;
        // The name is that of a promise: others are told that the room is kept for a task.
        let hold = Key::new("", &format!("promise-move-{}", self.sequence));
        let held = Held {
            pool: "".into(),
            resources: room(waiting),
            exclusive: false,
        };
        ledger.hold(&plan.agent, &hold, Some(held));
        for one in &plan.moves {
            let task = waiting.key.describe("task", &one.task.key.namespace);
            let message = format!("it moves so that {task} fits on agent {}", plan.agent);
            let asked = self.asked.ask(&one.task, Why::Moved, message, now_ms);
            tended.writes.push(asked.0);
            tended.records.push(asked.1);
        }
        let moved = plan.moves.iter();
        let under_way = UnderWay {
            hold,
            agent: plan.agent.clone(),
            moved: moved
                .map(|one| (one.task.key.clone(), one.task.attempt))
                .collect(),
            until_ms: now_ms + GRACE_MS,
        };
        tended.wake_ms = Some(under_way.until_ms);
        self.under_way = Some(under_way);
        self.helped.insert(waiting.key.clone(), now_ms + PAUSE_MS);
    }
}

/// What has to be kept free: ports by number are, those of which any will do are found again.
fn room(task: &Task) -> Resources {
    let mut room = task.shape.resources.clone();
    room.set_ports(room.ports().union(&task.shape.ports.named));
    room
}
