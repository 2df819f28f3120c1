//! The parsed objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use manifests::condition::Condition;
use manifests::kinds::agent::DISK_PRESSURE;
use manifests::kinds::{
    AgentPhase, Drain, Eviction, GroupPlacement, Launched, Maintenance, OfferPhase, Preemption,
    QueuePolicy, ReservationStatus, Strategy, TaskGroupSpec, TaskGroupStatus,
};
use manifests::lifecycle::{Patience, TaskState};
use manifests::resources::Resources;

use super::{Key, Name, Object, Shape};

/// Reason of an agent's condition `Ready` by which its process says that it stops, and its tasks with it.
const STOPPED: &str = "Stopped";

/// What every object has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Meta {
    /// Identity.
    pub uid: String,
    /// `resourceVersion`: our server's are one ascending counter.
    pub version: u64,
    /// Creation, ms since 1970.
    pub created_ms: u64,
    /// True once a deletion was asked for.
    pub deleting: bool,
    /// Who has to let go before the object may vanish.
    pub finalizers: Vec<String>,
    /// On whom it depends.
    pub owners: Vec<OwnerReference>,
}

impl Meta {
    /// True when the object of this uid is one of its owners.
    #[must_use]
    pub fn is_owned_by(&self, uid: &str) -> bool {
        self.owners.iter().any(|owner| owner.uid == uid)
    }
}

/// A parsed ResourcePool.
#[derive(Clone, Debug, PartialEq)]
pub struct Pool {
    /// Dotted name.
    pub name: Name,
    /// Common part.
    pub meta: Meta,
    /// Weight in thousandths.
    pub weight_milli: u64,
    /// Tie-break among equally entitled siblings.
    pub priority: i32,
    /// Order of the queue.
    pub policy: QueuePolicy,
    /// How much waiting makes up for a place further back; `None`: it counts for nothing.
    pub ageing_ms: Option<u64>,
    /// The least bid, in a pool of bidders.
    pub reserve_price: f64,
    /// Which of the agents with room.
    pub placement: Strategy,
    /// Whose tasks may be stopped.
    pub preemption: Preemption,
    /// Its tasks, and those of pools below it, may be moved so that larger ones fit.
    pub defragments: bool,
    /// Others may use what it is promised and does not use.
    pub lends: bool,
    /// Promised resources.
    pub guarantees: Resources,
    /// Ceilings by resource, thousandths; a zero is a ceiling too.
    pub limits: BTreeMap<String, i64>,
    /// The namespaces that may use it and the pools below it; empty: it names none.
    pub namespaces: Vec<String>,
    /// Status as stored.
    pub status: manifests::kinds::ResourcePoolStatus,
}

/// A parsed Task.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// Name.
    pub key: Key,
    /// Common part.
    pub meta: Meta,
    /// Its framework.
    pub framework: Key,
    /// What placement looks at; the world makes it shared.
    pub shape: Arc<Shape>,
    /// What its present or last run is charged for, where the spec asks for something else by now.
    pub bound: Option<Resources>,
    /// Leaves a Priority queue first.
    pub priority: i32,
    /// What it pays for its resources.
    pub bid: f64,
    /// How long a run takes; `None`: nobody said.
    pub expected_ms: Option<u64>,
    /// By which others choose it: disruption budgets, and tasks that want to be near or far.
    pub labels: Arc<BTreeMap<String, String>>,
    /// Whether another run follows an end that was no failure of the task.
    pub restarts: bool,
    /// Its status notes what the present or last run was made from, and what that is charged for.
    pub noted: bool,
    /// Ready for requests, as far as anybody has said.
    pub ready: bool,
    /// Why its run is being stopped, or was, though nothing is wrong with it.
    pub eviction: Option<Eviction>,
    /// The group it starts with.
    pub group: Option<Key>,
    /// Where it is bound.
    pub agent: Option<Name>,
    /// The reservation it uses.
    pub reservation: Option<Key>,
    /// The pool that is charged. `None`, while it waits or if an earlier release bound it: its framework's first.
    pub pool: Option<Name>,
    /// Where in its life.
    pub state: TaskState,
    /// Runs begun before this one.
    pub attempt: u32,
    /// Not to be placed earlier.
    pub not_before_ms: u64,
    /// It pauses longer than its spec asks for: the pause should end at this time.
    pub overlong_ms: Option<u64>,
    /// Its last run was made from another spec than the present one.
    pub outdated: bool,
    /// Asked to stop.
    pub killed: bool,
    /// The run is over and another follows at this time.
    pub retry_at_ms: Option<u64>,
    /// How long it waits for an agent that is silent.
    pub patience: Patience,
    /// Its last run was given up with its agent: the next is the first that `retry` counts.
    pub counts_from: Option<u32>,
    /// The run has just ended and another follows at once: what it had is kept until it waits again.
    pub returns: bool,
    /// The mark of the explanation that was written last: why it waits.
    pub waiting: Option<u64>,
    /// Its resources cannot be read.
    pub fault: Option<String>,
    /// What its status says of the present or last run: a sentence, or a word.
    pub said: Option<String>,
    /// Exit code of the last run.
    pub exit_code: Option<i32>,
    /// For a task of a Mesos framework: what that has to do with its end.
    pub mesos: Option<Heard>,
}

/// What a Mesos framework knows of one of its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heard {
    /// It has acknowledged every update.
    pub all: bool,
    /// When the task ended, ms since 1970; 0 where nobody said.
    pub finished_ms: u64,
}

impl Task {
    /// True while it holds resources of an agent.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.agent.is_some() && self.state.is_active()
    }

    /// What it holds of its agent: a change of the spec shapes the next run, not this one.
    #[must_use]
    pub fn taken(&self) -> &Resources {
        self.bound.as_ref().unwrap_or(&self.shape.resources)
    }

    /// True when it could be placed, were there room.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.state == TaskState::Pending && !self.meta.deleting && !self.killed
    }
}

/// A parsed TaskGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// Name.
    pub key: Key,
    /// Common part.
    pub meta: Meta,
    /// Together or anywhere.
    pub placement: GroupPlacement,
    /// As written: the members are made from it.
    pub spec: TaskGroupSpec,
    /// Counts the changes of the spec.
    pub generation: Option<i64>,
    /// Status as stored.
    pub status: TaskGroupStatus,
}

impl Group {
    /// True once any member was placed: from then on, each starts alone.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        let phase = self.status.phase.as_deref();
        phase.is_some_and(|phase| phase != "Pending")
    }

    /// How many members start together. Those that were killed or deleted before are left out.
    #[must_use]
    pub fn starters(&self) -> usize {
        let members = self.status.members.iter();
        let ended: Vec<&str> = members
            .filter(|member| member.ended.is_some())
            .map(|member| &*member.name)
            .collect();
        let entries = self.spec.tasks.iter();
        entries
            .filter(|entry| !ended.contains(&&*entry.name))
            .count()
    }
}

/// A parsed Reservation.
#[derive(Clone, Debug, PartialEq)]
pub struct Reservation {
    /// Name.
    pub key: Key,
    /// Common part.
    pub meta: Meta,
    /// Who may use it.
    pub pool: Name,
    /// On how many agents.
    pub count: usize,
    /// Nobody else on these agents.
    pub exclusive: bool,
    /// Those who are there already are moved away.
    pub drain: bool,
    /// The reservation out of which it is cut.
    pub from: Option<Key>,
    /// When it ends, ms since 1970.
    pub expires_ms: Option<u64>,
    /// Attributes an agent must have.
    pub attributes: BTreeMap<String, String>,
    /// Held on each agent.
    pub resources: Resources,
    /// Status as stored; `agents` is where it holds.
    pub status: ReservationStatus,
}

impl Reservation {
    /// True if the agent was chosen for it.
    #[must_use]
    pub fn is_on(&self, agent: &str) -> bool {
        self.status.agents.iter().any(|name| name == agent)
    }
}

/// What a reservation holds on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// For whom.
    pub pool: Name,
    /// How much.
    pub resources: Resources,
    /// The rest of the agent too.
    pub exclusive: bool,
}

/// A parsed Offer.
#[derive(Clone, Debug, PartialEq)]
pub struct Offer {
    /// Name.
    pub key: Key,
    /// Common part.
    pub meta: Meta,
    /// To whom.
    pub framework: Key,
    /// Other frameworks that may accept it.
    pub shared_with: Vec<Key>,
    /// The one of those that did.
    pub accepted_by: Option<Key>,
    /// Who is charged.
    pub pool: Name,
    /// Whose resources.
    pub agent: Name,
    /// What; once it is accepted with others, all that was accepted.
    pub resources: Resources,
    /// From which reservation.
    pub reservation: Option<Key>,
    /// When it ends, ms since 1970; `None`: never.
    pub expires_ms: Option<u64>,
    /// What became of it.
    pub phase: OfferPhase,
    /// Tasks launched with it.
    pub launched: Vec<Launched>,
    /// The offer whose acceptance took this one too.
    pub accepted_with: Option<Key>,
    /// How long not to offer the like again, ms.
    pub refuse_ms: u64,
}

/// A parsed Agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Agent {
    /// Name.
    pub name: Name,
    /// Common part.
    pub meta: Meta,
    /// Whether it is heard from.
    pub phase: AgentPhase,
    /// Since when, ms since 1970. Never later than when it was seen so: a clock may have been ahead.
    pub since_ms: u64,
    /// The process that registered last.
    pub boot_id: Option<String>,
    /// Cordoned.
    pub unschedulable: bool,
    /// Attributes.
    pub attributes: BTreeMap<String, String>,
    /// What it can do for tasks.
    pub abilities: manifests::kinds::AbilitySet,
    /// Whom it keeps away.
    pub taints: Vec<Taint>,
    /// It is being emptied.
    pub drain: Option<Drain>,
    /// When it will be away.
    pub maintenance: Vec<Maintenance>,
    /// Held for pools by the agent's own word.
    pub reserved: Vec<(Name, Resources)>,
    /// What tasks may use.
    pub allocatable: Resources,
    /// Conditions as stored.
    pub conditions: Vec<Condition>,
    /// The cluster to which it has told all its runs.
    pub cluster: Option<String>,
}

impl Agent {
    /// True if it takes tasks, as far as its object says.
    #[must_use]
    pub fn is_schedulable(&self) -> bool {
        self.phase == AgentPhase::Ready && !self.unschedulable && !self.meta.deleting
    }

    /// True while its disk is nearly full, so that it takes no new tasks.
    #[must_use]
    pub fn is_pressed(&self) -> bool {
        let pressed = |c: &Condition| c.kind == DISK_PRESSURE && c.status == "True";
        self.conditions.iter().any(pressed)
    }

    /// True once its process has said that it stops, until the next one is heard.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let stopped = |c: &Condition| {
            c.kind == "Ready" && c.status == "False" && c.reason.as_deref() == Some(STOPPED)
        };
        self.conditions.iter().any(stopped)
    }
}

macro_rules! objects {
    ($($Kind:ident by $key:ident: $Key:ty),* $(,)?) => {$(
        impl Object for $Kind {
            type Key = $Key;

            fn key(&self) -> &$Key {
                &self.$key
            }

            fn meta(&self) -> &Meta {
                &self.meta
            }
        }
    )*};
}

objects!(
    Pool by name: Name,
    Task by key: Key,
    Group by key: Key,
    Reservation by key: Key,
    Offer by key: Key,
    Agent by name: Name,
);
