//! Tasks whose agent is unreachable, or was removed by an operator: their status says so, and their
//! deletion does not wait for the agent.
//!
//! | task | agent | |
//! |---|---|---|
//! | active | unreachable | becomes Unreachable |
//! | active | removed | becomes GoneByOperator |
//! | Unreachable, being deleted | unreachable | is let go |
//!
//! `lost.rs` says for how long a task stays Unreachable. The message of its status tells that, and follows when
//! the task is told to wait for another time.
//!
//! A deleted task may still run on a machine that is only cut off. Its agent stops it when it is back:
//! a run is a task's uid and an attempt, so no later task of the name is taken for it.

use std::sync::Arc;

use manifests::kinds::AgentPhase;
use manifests::lifecycle::{TaskState, outcome};
use serde_json::{Value, json};

use super::lost::outlook;
use super::tasks::let_go;
use super::{Agenda, Cluster, Reconciler, Tended, Write};
use crate::effect::{Outcome, Record};
use crate::model::{AGENT_FINALIZER, Agent, Key, Task, Thing};
use crate::ops;
use crate::world::{Change, World, thing};

/// An agent that is back may report its tasks before its heartbeat is heard. The report stands unless the
/// agent is still unreachable after this, which is several heartbeats.
const RETURN_MS: u64 = 20_000;

/// Tasks whose agent is unreachable or gone.
#[derive(Debug)]
pub(super) struct Stranded {
    agenda: Agenda<Key>,
    /// Tasks that an unreachable agent has reported.
    reported: Agenda<Key>,
}

impl Default for Stranded {
    fn default() -> Self {
        Self {
            agenda: Agenda::default(),
            reported: Agenda::with_pause(RETURN_MS),
        }
    }
}

impl Reconciler for Stranded {
    fn observe(&mut self, change: &Change, world: &World, now_ms: u64) {
        if let Change::Agent(delta) = change {
            let lost = |agent: &Agent| agent.phase == AgentPhase::Unreachable;
            // A returning agent may register before its heartbeat is heard: its tasks were marked
            // when it was lost.
            let known = delta.old.as_deref().is_some_and(lost);
            let turned = |agent: &Agent| lost(agent) && !known;
            if delta.new.as_deref().is_none_or(turned) {
                let tasks = world.tasks_on(&delta.latest().name);
                tasks.for_each(|task| self.agenda.mark(task.key.clone()));
            }
        } else if let Change::Task(delta) = change
            && let Some(task) = &delta.new
            && task.is_active()
        {
            let was_there = |old: &Arc<Task>| old.agent == task.agent && old.is_active();
            match fate(world, task) {
                Fate::Served => {}
                Fate::Unreachable(_) if task.state == TaskState::Unreachable => {
                    let other = |old: &Arc<Task>| old.patience != task.patience;
                    if is_held(task) || delta.old.as_ref().is_some_and(other) {
                        self.agenda.mark(task.key.clone());
                    }
                }
                // The task was marked when its agent was lost. What changed since then is a report of
                // the agent, perhaps not the first.
                Fate::Unreachable(_) if delta.old.as_ref().is_some_and(was_there) => {
                    self.reported.postpone(task.key.clone(), now_ms);
                }
                // An agent that was not listed yet is not known: it is looked up again later.
                Fate::Unreachable(_) | Fate::Gone => self.agenda.mark(task.key.clone()),
            }
        }
    }

    fn tend(&mut self, cluster: Cluster<'_>, now_ms: u64) -> Tended {
        let mut tended = Tended::default();
        for key in self.reported.take(now_ms) {
            self.agenda.mark(key);
        }
        for key in self.agenda.take(now_ms) {
            let Some(task) = cluster.world.tasks.get(&key) else {
                continue;
            };
            if let Some(write) = write(cluster.world, task, now_ms) {
                tended.records.extend(records(cluster.world, task));
                tended.writes.push(write);
                self.agenda.sent(key);
            }
        }
        let times = [self.agenda.next_ms(), self.reported.next_ms()];
        tended.wake_ms = times.into_iter().flatten().min();
        tended
    }

    fn settled(&mut self, about: &Thing, outcome: &Outcome, now_ms: u64) {
        self.agenda.settled(&about.key, outcome.is_ok(), now_ms);
    }
}

/// What became of a task's agent.
enum Fate<'a> {
    Served,
    Unreachable(&'a Agent),
    Gone,
}

fn fate<'a>(world: &'a World, task: &Task) -> Fate<'a> {
    let agent = task
        .agent
        .as_deref()
        .and_then(|name| world.agents.get(name));
    let Some(agent) = agent else {
        return Fate::Gone;
    };
    match agent.phase {
        AgentPhase::Ready | AgentPhase::Registering => Fate::Served,
        AgentPhase::Unreachable => Fate::Unreachable(agent),
    }
}

/// True for a task that waits to be deleted until its agent speaks.
fn is_held(task: &Task) -> bool {
    task.meta.deleting && task.meta.finalizers.iter().any(|f| f == AGENT_FINALIZER)
}

fn write(world: &World, task: &Arc<Task>, now_ms: u64) -> Option<Write> {
    if !task.is_active() {
        return None;
    }
    let status = match fate(world, task) {
        Fate::Served => return None,
        Fate::Unreachable(_) if task.state == TaskState::Unreachable && is_held(task) => {
            return Some(Write {
                about: thing(&**task),
                operations: vec![let_go(task)],
            });
        }
        Fate::Unreachable(agent) => silenced(world, agent, task)?,
        Fate::Gone => gone(task.agent.as_deref().unwrap_or_default(), now_ms),
    };
    Some(Write::status_if_unchanged(&**task, &status))
}

/// The status of a task whose agent is silent; `None` if it says so already.
fn silenced(world: &World, agent: &Agent, task: &Arc<Task>) -> Option<Value> {
    let message = outlook(world, agent, task);
    let told = task.state == TaskState::Unreachable && task.said.as_ref() == Some(&message);
    (!told).then(|| {
        json!({
            "state": TaskState::Unreachable,
            "source": "Controller",
            "reason": "AgentUnreachable",
            "message": message,
        })
    })
}

/// The end of a task whose agent an operator has removed. Its work was not done.
fn gone(agent: &str, now_ms: u64) -> Value {
    const REASON: &str = "AgentRemoved";
    let state = TaskState::GoneByOperator;
    let message = format!("agent {agent} was removed by an operator");
    json!({
        "state": state,
        "source": "Controller",
        "reason": REASON,
        "message": message,
        "finishedAt": ops::micro_time(now_ms),
        "conditions": outcome(state, Some(REASON), Some(&message), Some(&ops::moment(now_ms))),
    })
}

/// Tells people where a deleted task may still run: of the task, and of its agent, which outlives it.
fn records(world: &World, task: &Task) -> Vec<Record> {
    let agent = task.agent.as_ref().and_then(|name| world.agents.get(name));
    let lost = |agent: &&Arc<Agent>| agent.phase == AgentPhase::Unreachable;
    let Some(agent) = agent.filter(lost) else {
        return Vec::new();
    };
    if !is_held(task) || task.state != TaskState::Unreachable {
        return Vec::new();
    }
    let (name, key) = (&agent.name, &task.key);
    let record = |kind, namespace: &str, name: &str, uid: &str, message| Record {
        kind,
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        framework: None,
        warning: true,
        reason: "DeletedUnreachable",
        message,
    };
    let of_task = format!(
        "deleted while agent {name} is not heard from: the process may still run there, and is stopped \
         when the agent is back"
    );
    // Events about agents are kept in the namespace `default`.
    let deleted = key.describe("task", "default");
    let of_agent = format!(
        "{deleted} was deleted while the agent is not heard from, and may still run here until it is back"
    );
    vec![
        record("Task", &key.namespace, &key.name, &task.meta.uid, of_task),
        record("Agent", "", name, &agent.meta.uid, of_agent),
    ]
}
