//! Whether one agent can hold a reservation, and what is in the way.

use std::sync::Arc;

use manifests::kinds::AgentPhase;
use manifests::resources::{Resources, Short, amount_text};

use super::cut::Origin;
use crate::fairness::LimitHit;
use crate::ledger::{Account, Ledger, is_within};
use crate::model::{Agent, Key, Name, Reservation, Task, plus};
use crate::reconcile::asked::moves;
use crate::world::World;

/// Why an agent does not hold a reservation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It is not heard from: what runs there may still use the reservation.
    Silent,
    /// It has not been heard from yet, or not lately.
    NotReady,
    /// It is cordoned.
    Cordoned,
    /// Its disk is nearly full.
    Pressed,
    /// It lacks an attribute.
    Attribute(String, String),
    /// Another reservation has it whole.
    Held(Key),
    /// The reservation would not be alone.
    Shared(Key),
    /// Offers of it stand.
    Offered,
    /// A task of another pool is there.
    Runs(Key),
    /// It has too little, even without tasks.
    Small(Short),
    /// Too little is free.
    Short(Short),
    /// The reservation out of which this one is cut is not there.
    Outside(Key),
    /// That one has too little left there.
    Cut(Key, Short),
    /// With it, a pool would have more than its limit.
    Limit(LimitHit),
}

impl Obstacle {
    /// The same of several agents.
    pub(super) fn of_many(&self) -> &'static str {
        match self {
            Self::Silent => "are not heard from",
            Self::NotReady => "are not ready",
            Self::Cordoned => "are cordoned",
            Self::Pressed => "have a disk that is nearly full",
            Self::Attribute(..) => "have not the attributes",
            Self::Held(_) => "are held by other reservations",
            Self::Shared(..) => "are shared with other reservations",
            Self::Offered => "have offers standing",
            Self::Runs(_) => "still run tasks of other pools",
            Self::Small(_) => "are too small",
            Self::Short(_) => "have too little free",
            Self::Outside(_) => "are not held by the reservation out of which this one is cut",
            Self::Cut(..) => "have too little left of the reservation out of which this one is cut",
            Self::Limit(_) => "would exceed the limit of a pool",
        }
    }

    /// What follows the agent's name in a message that is read in `namespace`.
    pub(super) fn text(&self, namespace: &str) -> String {
        let reservation = |key: &Key| key.describe("reservation", namespace);
        match self {
            Self::Silent => "is not heard from".to_owned(),
            Self::NotReady => "is not ready".to_owned(),
            Self::Cordoned => "is cordoned".to_owned(),
            Self::Pressed => "has a disk that is nearly full".to_owned(),
            Self::Attribute(name, value) => format!("has not the attribute {name}={value}"),
            Self::Held(other) | Self::Shared(other) if other.namespace.is_empty() => {
                // Not a Reservation: the agent's own flag, or capacity that is kept for a task.
                "keeps resources for a pool".to_owned()
            }
            Self::Held(other) => format!("is held by {}", reservation(other)),
            Self::Shared(other) => format!("is shared with {}", reservation(other)),
            Self::Offered => "has offers standing".to_owned(),
            Self::Runs(task) => format!("still runs {}", task.describe("task", namespace)),
            Self::Small(s) => format!("needs {} {}, {} in all", s.need, s.resource, s.have),
            Self::Short(short) => short.to_string(),
            Self::Outside(outer) => format!("is not held by {}", reservation(outer)),
            Self::Cut(outer, s) => format!(
                "needs {} {}, of which {} has {} left there",
                s.need,
                s.resource,
                reservation(outer),
                s.have
            ),
            Self::Limit(hit) => {
                let [more, has, limit] =
                    [hit.more, hit.has, hit.limit].map(|amount| amount_text(&hit.resource, amount));
                format!(
                    "would add {more} {} to pool {}, which uses or reserves {has} of its limit of {limit}",
                    hit.resource, hit.pool
                )
            }
        }
    }
}

/// Why an agent that was chosen does not hold all that is asked for now.
pub(super) enum Lack {
    /// It never will.
    Never(Obstacle),
    /// It is not heard from: what runs there may still use the reservation.
    Silent,
    /// Others are there, and will end.
    Now(Obstacle),
}

/// Whether an agent that was chosen holds what the reservation asks for now.
pub(super) fn holds(
    world: &World,
    ledger: &Ledger,
    of: &Reservation,
    origin: &Origin<'_>,
    agent: &Agent,
) -> Result<(), Lack> {
    match agent.phase {
        AgentPhase::Ready => {}
        // What it has may not be known yet.
        AgentPhase::Registering => return Ok(()),
        AgentPhase::Unreachable => return Err(Lack::Silent),
    }
    matches(of, agent).map_err(Lack::Never)?;
    origin.allows(world, of, &agent.name).map_err(Lack::Never)?;
    let Some(account) = ledger.get(&agent.name) else {
        return Ok(());
    };
    fits(&of.resources, account.total(), Obstacle::Small).map_err(Lack::Never)?;
    if of.exclusive {
        undivided(world, account, of, &agent.name).map_err(Lack::Now)?;
    }
    fits(&of.resources, &account.room_for(&of.key), Obstacle::Short).map_err(Lack::Now)?;
    Ok(())
}

/// Whether an agent that was not chosen can hold the reservation.
pub(super) fn suits(
    world: &World,
    ledger: &Ledger,
    of: &Reservation,
    origin: &Origin<'_>,
    agent: &Agent,
) -> Result<(), Obstacle> {
    if agent.phase != AgentPhase::Ready {
        return Err(Obstacle::NotReady);
    }
    if agent.unschedulable {
        return Err(Obstacle::Cordoned);
    }
    if agent.is_pressed() {
        return Err(Obstacle::Pressed);
    }
    matches(of, agent)?;
    origin.allows(world, of, &agent.name)?;
    let account = ledger.get(&agent.name).ok_or(Obstacle::NotReady)?;
    if let Some((other, _)) = account.closed_to(&of.pool) {
        return Err(Obstacle::Held(other.clone()));
    }
    if of.exclusive {
        undivided(world, account, of, &agent.name)?;
        let tasks = world.tasks_on(&agent.name);
        let taken = tasks.fold(Resources::default(), |sum, task| plus(&sum, task.taken()));
        if account.charged_in_all() != taken {
            return Err(Obstacle::Offered);
        }
    }
    let source = origin.outer().map(|outer| outer.key.clone());
    fits(&of.resources, &account.free(&source), Obstacle::Short)
}

fn fits(
    wanted: &Resources,
    room: &Resources,
    obstacle: fn(Short) -> Obstacle,
) -> Result<(), Obstacle> {
    let shorts = wanted.fits_in(room).err().unwrap_or_default();
    shorts
        .into_iter()
        .next()
        .map_or(Ok(()), |short| Err(obstacle(short)))
}

/// Whether the agent has the attributes that are asked for. As in constraints, `agent` is its own name.
fn matches(of: &Reservation, agent: &Agent) -> Result<(), Obstacle> {
    let has = |name: &str| match name {
        "agent" => Some(&*agent.name),
        name => agent.attributes.get(name).map(String::as_str),
    };
    let mut wanted = of.attributes.iter();
    match wanted.find(|(name, value)| has(name) != Some(value.as_str())) {
        Some((name, value)) => Err(Obstacle::Attribute(name.clone(), value.clone())),
        None => Ok(()),
    }
}

/// Tasks on the agent that are not of the reservation's pool.
pub(super) fn foreigners<'a>(
    world: &'a World,
    of: &'a Reservation,
    agent: &str,
) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
    let tasks: Vec<&Arc<Task>> = world.tasks_on(agent).collect();
    tasks.into_iter().filter(move |task| {
        let framework = world.frameworks.get(&task.framework);
        let home = framework.map(|framework| &framework.pool);
        // A framework may have several pools, and the task says which of them pays.
        let pool = task.pool.as_ref().or(home);
        pool.is_none_or(|pool| !is_within(pool, &of.pool))
    })
}

/// Whether neither tasks of other pools nor other reservations are there.
fn undivided(
    world: &World,
    account: &Account,
    of: &Reservation,
    agent: &str,
) -> Result<(), Obstacle> {
    if let Some(task) = foreigners(world, of, agent).next() {
        return Err(Obstacle::Runs(task.key.clone()));
    }
    sole(account, of)
}

/// Whether no other reservation is there but the one out of which this one is cut.
fn sole(account: &Account, of: &Reservation) -> Result<(), Obstacle> {
    let mut holds = account.holds().iter();
    let other = holds.find(|(key, _)| **key != of.key && Some(*key) != of.from.as_ref());
    match other {
        Some((other, _)) => Err(Obstacle::Shared(other.clone())),
        None => Ok(()),
    }
}

/// How many tasks have to leave the agent so that the reservation has it alone; `None`: some would not go, or there would
/// be too little room even so.
pub(super) fn movable(
    world: &World,
    ledger: &Ledger,
    of: &Reservation,
    agent: &Name,
) -> Option<usize> {
    let account = ledger.get(agent)?;
    sole(account, of).ok()?;
    let (mut count, mut freed) = (0, account.idle());
    for task in foreigners(world, of, agent) {
        if !moves(task) {
            return None;
        }
        count += 1;
        freed = plus(&freed, task.taken());
    }
    freed.contains(&of.resources).then_some(count)
}
