//! `Survey`: what is in the way on each agent, judged by the checks that place tasks. Of many agents it looks at some at a
//! time, and goes on where it stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::explain::{Cause, Refused};
use manifests::ports::Wish;
use manifests::resources::{Milli, Resources, Short};

use super::words::words;
use crate::model::{Agent, Name, Task, plus};
use crate::offers::Allocator;
use crate::placement::{Ask, Obstacle, judge};
use crate::queue::Unit;
use crate::world::World;

/// Names given for each class of agents.
const EXAMPLES_MAX: usize = 3;

/// Reasons that are told one by one. Beyond them, those of one cause are told as one: constraints on the places of other tasks
/// may read differently on every agent.
const REASONS_MAX: usize = 12;

/// What an agent has too little of: all that it has, or what is free.
const ALL: (Cause, &str) = (Cause::TooLarge, "in all");
const FREE: (Cause, &str) = (Cause::Insufficient, "free");

/// What is asked of the agents.
#[derive(Clone, Debug)]
pub(super) struct Question {
    /// The tasks.
    pub(super) unit: Unit,
    /// The pool that would pay.
    pub(super) pool: Name,
    /// What the pool would pay for: all tasks of the unit, wherever they go.
    pub(super) whole: Resources,
    /// What one agent has to have.
    resources: Resources,
    ports: Wish,
}

impl Question {
    /// Whether there is a place for the unit; the pool may change.
    pub(super) fn new(unit: Unit, pool: Name) -> Self {
        let none = (Resources::default(), Wish::default());
        let (resources, ports) = together(&unit).fold(none, |(sum, ports), task| {
            let shape = &task.shape;
            (plus(&sum, &shape.resources), ports.and(&shape.ports))
        });
        let each = unit.tasks.iter().map(|task| &task.shape.resources);
        let whole = each.fold(Resources::default(), |sum, one| {
            plus(&sum, &one.without_ports())
        });
        Self {
            whole,
            unit,
            pool,
            resources,
            ports,
        }
    }

    /// The namespace in which the explanation is read.
    pub(super) fn namespace(&self) -> &str {
        let first = self.unit.tasks.first();
        first.map_or("", |task| &task.key.namespace)
    }

    fn ask(&self, world: &World) -> Ask<'_> {
        let pool = world.pools.get(&self.pool);
        Ask {
            shapes: together(&self.unit).map(|task| &*task.shape).collect(),
            resources: &self.resources,
            ports: &self.ports,
            pool: &self.pool,
            pin: self.unit.pin.as_ref(),
            strategy: pool.map(|pool| pool.placement).unwrap_or_default(),
            expected_ms: together(&self.unit)
                .filter_map(|task| task.expected_ms)
                .max(),
        }
    }

    /// What is asked for, in words: `cpus 1, 2 free ports`.
    pub(super) fn wanted(&self) -> String {
        let mut resources = self.resources.clone();
        resources.set_ports(resources.ports().union(&self.ports.named));
        let any = match self.ports.any {
            0 => return resources.to_string(),
            1 => "a free port".to_owned(),
            any => format!("{any} free ports"),
        };
        if resources.is_zero() {
            any
        } else {
            format!("{resources}, {any}")
        }
    }
}

/// The tasks of the unit that one agent has to take. Of a group whose members may be anywhere it is the first.
fn together(unit: &Unit) -> impl Iterator<Item = &Arc<Task>> {
    let count = if unit.together { unit.tasks.len() } else { 1 };
    unit.tasks.iter().take(count)
}

/// A look at all agents that may be interrupted.
#[derive(Debug)]
pub(super) struct Survey {
    question: Question,
    /// The agent to go on with.
    next: Name,
    tally: Tally,
}

/// Agents by what was found there.
#[derive(Debug, Default)]
struct Tally {
    fits: u32,
    reasons: BTreeMap<(Cause, String), Reason>,
}

/// Agents that refuse for the same reason.
#[derive(Debug, Default)]
struct Reason {
    agents: u32,
    examples: Vec<String>,
    lacks: Vec<Lack>,
}

/// A resource of which the agents have too little.
#[derive(Debug)]
struct Lack {
    short: Short,
    /// How much the best of them has.
    most: Milli,
    varies: bool,
}

impl Survey {
    pub(super) fn new(question: Question) -> Self {
        Self {
            question,
            next: "".into(),
            tally: Tally::default(),
        }
    }

    /// Looks at as many agents as `budget` allows, and takes them off it. True once all have been looked at.
    pub(super) fn go_on(
        &mut self,
        world: &World,
        allocator: &Allocator,
        budget: &mut usize,
        now_ms: u64,
    ) -> bool {
        let (ask, first) = (self.question.ask(world), self.next.clone());
        for agent in world.agents.since(&first) {
            if *budget == 0 {
                self.next = agent.name.clone();
                return false;
            }
            *budget -= 1;
            let account = allocator.ledger.account(&agent.name);
            let Err(obstacle) = judge(world, agent, account, &ask, now_ms) else {
                self.tally.fits = self.tally.fits.saturating_add(1);
                continue;
            };
            if obstacle == Obstacle::TooLarge {
                self.tally.lack(agent, &ask, account.total(), ALL);
            } else if obstacle == Obstacle::Insufficient {
                self.tally.lack(agent, &ask, &account.free(&None), FREE);
            } else {
                let (cause, detail) = words(world, self.question.namespace(), &obstacle, agent);
                self.tally.refuse(agent, cause, detail);
            }
        }
        true
    }

    /// On how many agents there was room, and why not on the others, the largest class of them first.
    pub(super) fn end(self) -> (Question, u32, Vec<Refused>) {
        let reasons = self.tally.reasons.into_iter();
        let refused = reasons.map(|((cause, detail), reason)| Refused {
            agents: reason.agents,
            cause,
            detail: if reason.lacks.is_empty() {
                detail
            } else {
                let of = if cause == ALL.0 { ALL.1 } else { FREE.1 };
                let lacks = reason.lacks.iter().map(|lack| lack.words(of));
                lacks.collect::<Vec<_>>().join("; ")
            },
            examples: reason.examples,
        });
        let mut refused: Vec<Refused> = refused.collect();
        refused.sort_by_key(|refused| std::cmp::Reverse(refused.agents));
        (self.question, self.tally.fits, refused)
    }
}

impl Tally {
    /// The agent has too little. Those that lack the same resources are one class, though each has another amount.
    fn lack(&mut self, agent: &Agent, ask: &Ask<'_>, room: &Resources, of: (Cause, &str)) {
        let shorts = ask.shorts(room);
        let names: Vec<&str> = shorts.iter().map(|short| &*short.resource).collect();
        // It is not told: the words are made of the amounts.
        let name = names.join(" ");
        let reason = self.reason(agent, (of.0, name));
        if reason.agents == 1 {
            let lacks = shorts.into_iter().map(|short| Lack {
                most: room.get(&short.resource),
                short,
                varies: false,
            });
            reason.lacks = lacks.collect();
            return;
        }
        for (lack, short) in reason.lacks.iter_mut().zip(shorts) {
            let has = room.get(&short.resource);
            lack.varies |= has != lack.most;
            if has > lack.most {
                (lack.most, lack.short) = (has, short);
            }
        }
    }

    fn refuse(&mut self, agent: &Agent, cause: Cause, detail: String) {
        let mut key = (cause, detail);
        if self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&key) {
            key.1 = "has other reasons of this kind".to_owned();
        }
        self.reason(agent, key);
    }

    fn reason(&mut self, agent: &Agent, key: (Cause, String)) -> &mut Reason {
        let reason = self.reasons.entry(key).or_default();
        reason.agents = reason.agents.saturating_add(1);
        if reason.examples.len() < EXAMPLES_MAX {
            reason.examples.push(agent.name.to_string());
        }
        reason
    }
}

impl Lack {
    /// `needs 4 cpus, at most 1.5 free`
    fn words(&self, of: &str) -> String {
        let Short {
            resource,
            need,
            have,
        } = &self.short;
        let most = if self.varies { "at most " } else { "" };
        format!("needs {need} {resource}, {most}{have} {of}")
    }
}
