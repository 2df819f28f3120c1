//! Placement: whether an agent can take what is asked, from which reservation, and which agent is
//! best. It changes nothing, and knows neither queues nor shares.

mod choose;
mod taste;

use k8s_openapi::api::core::v1::{Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::kinds::{Ability, AgentPhase, Constraint, Strategy};
use manifests::ports::Wish;
use manifests::resources::{PORTS, Ranges, Resources, Short};

pub use choose::choose;

use crate::ledger::{Account, Bar, Source, is_within};
use crate::model::{Agent, Key, Name, Shape};
use crate::select::{includes, required, tolerates};
use crate::world::World;

/// What is asked of an agent.
#[derive(Clone, Debug)]
pub struct Ask<'a> {
    /// The shapes of the tasks that go to one agent together; one as a rule. What they want of the place all holds.
    pub shapes: Vec<&'a Shape>,
    /// How much they ask for together.
    pub resources: &'a Resources,
    /// Which ports in addition.
    pub ports: &'a Wish,
    /// For whom.
    pub pool: &'a str,
    /// On no other agent.
    pub pin: Option<&'a Name>,
    /// Which of the agents with room.
    pub strategy: Strategy,
    /// How long it is expected to stay; `None`: nobody knows.
    pub expected_ms: Option<u64>,
}

impl<'a> Ask<'a> {
    fn constraints(&self) -> impl Iterator<Item = &'a Constraint> {
        let shapes = self.shapes.iter().copied();
        shapes.flat_map(|shape| &shape.constraints)
    }

    /// Whether this holds what is asked for. Ports that are named need not be among those that an agent offers.
    fn fits(&self, room: &Resources) -> bool {
        room.contains(self.resources)
            && (self.ports.any == 0 || self.spare(room.ports()) >= self.ports.any)
    }

    /// How many of these ports may be given to it as any.
    fn spare(&self, free: &Ranges) -> u32 {
        let named = self.resources.ports().union(&self.ports.named);
        free.difference(&named).count()
    }

    /// Everything of which this room has too little.
    #[must_use]
    pub fn shorts(&self, room: &Resources) -> Vec<Short> {
        let mut shorts = self.resources.fits_in(room).err().unwrap_or_default();
        let spare = self.spare(room.ports());
        if spare < self.ports.any {
            shorts.push(Short {
                resource: PORTS.to_owned(),
                need: self.ports.any.to_string(),
                have: spare.to_string(),
            });
        }
        shorts
    }
}

/// Why an agent cannot take it. The order is that of the checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Not heard from.
    NotReady,
    /// Its disk is nearly full.
    Pressed,
    /// Cordoned, or its offers are being settled after a change of leader.
    Closed,
    /// The rest of the group is on another agent.
    Elsewhere,
    /// A constraint does not hold.
    Constraint(Constraint),
    /// The agent cannot do what it needs.
    Unable(Ability),
    /// None of the terms of its node affinity holds.
    Affinity,
    /// A taint keeps it away, as `key=value:effect`.
    Tainted(String),
    /// The machine is away now, or will be before the task is expected to end; in words.
    Maintenance(String),
    /// Even empty it could not.
    TooLarge,
    /// Another task, or an offer, has these ports, which are asked for by number.
    PortTaken(Ranges),
    /// A reservation keeps it for another pool.
    Reserved(Key, Name),
    /// Others use it.
    Insufficient,
    /// It has to be near to or far from other tasks, or they from it.
    Company(Bar),
}

impl Obstacle {
    /// What is to be said of the agent, for what placement alone knows: `has the taint gpu:NoSchedule, which it does
    /// not tolerate`. `None` where amounts, reservations or the state of the agent are in the way.
    #[must_use]
    pub fn told(&self) -> Option<String> {
        match self {
            Self::Unable(ability) => Some(format!("cannot {ability}")),
            Self::Affinity => Some("meets none of the terms of its node affinity".to_owned()),
            Self::Tainted(taint) => {
                Some(format!("has the taint {taint}, which it does not tolerate"))
            }
            Self::Maintenance(when) => Some(when.clone()),
            Self::Company(bar) => Some(bar.to_string()),
            Self::NotReady
            | Self::Pressed
            | Self::Closed
            | Self::Elsewhere
            | Self::Constraint(_)
            | Self::TooLarge
            | Self::PortTaken(_)
            | Self::Reserved(..)
            | Self::Insufficient => None,
        }
    }
}

/// Whether the agent can take it, and from which source: a reservation of the pool first, so that
/// what is held is used before what is common.
///
/// # Errors
/// What stands in the way.
pub fn judge(
    world: &World,
    agent: &Agent,
    account: &Account,
    ask: &Ask<'_>,
    now_ms: u64,
) -> Result<Source, Obstacle> {
    if agent.phase != AgentPhase::Ready {
        return Err(Obstacle::NotReady);
    }
    if !account.is_open() {
        let pressed = agent.is_pressed();
        return Err(if pressed {
            Obstacle::Pressed
        } else {
            Obstacle::Closed
        });
    }
    if ask.pin.is_some_and(|pin| *pin != agent.name) {
        return Err(Obstacle::Elsewhere);
    }
    suits(agent, ask)?;
    if let Some(when) = absence(agent, ask.expected_ms, now_ms) {
        return Err(Obstacle::Maintenance(when));
    }
    if !ask.fits(account.total()) {
        return Err(Obstacle::TooLarge);
    }
    let taken = account.taken(&ask.ports.named);
    if !taken.is_empty() {
        return Err(Obstacle::PortTaken(taken));
    }
    if let Some((reservation, pool)) = account.closed_to(ask.pool) {
        return Err(Obstacle::Reserved(reservation.clone(), pool.clone()));
    }
    let source = room(account, ask)?;
    // Last, because it costs most.
    for shape in &ask.shapes {
        let admitted = account.consult(world, shape, |census| census.admits(agent));
        admitted.unwrap_or(Ok(())).map_err(Obstacle::Company)?;
    }
    Ok(source)
}

/// Whether the machine itself will do, whoever is there.
fn suits(agent: &Agent, ask: &Ask<'_>) -> Result<(), Obstacle> {
    let mut constraints = ask.constraints();
    if let Some(broken) = constraints.find(|one| !one.holds(&agent.name, &agent.attributes)) {
        return Err(Obstacle::Constraint(broken.clone()));
    }
    for shape in &ask.shapes {
        if let Some(ability) = shape.needs.beyond(agent.abilities) {
            return Err(Obstacle::Unable(ability));
        }
        let terms = shape.wishes.as_deref().and_then(required);
        if terms.is_some_and(|terms| !terms.iter().any(|term| includes(term, agent))) {
            return Err(Obstacle::Affinity);
        }
        let mut taints = agent.taints.iter();
        let keeps =
            |taint: &&Taint| taint.effect != taste::PREFER && !tolerates(tolerations(shape), taint);
        if let Some(taint) = taints.find(keeps) {
            return Err(Obstacle::Tainted(text(taint)));
        }
    }
    Ok(())
}

fn tolerations(shape: &Shape) -> &[Toleration] {
    let wishes = shape.wishes.as_deref();
    let tolerations = wishes.map(|wishes| wishes.tolerations.as_slice());
    tolerations.unwrap_or_default()
}

/// A taint as kubectl writes it.
fn text(taint: &Taint) -> String {
    let Taint {
        key, value, effect, ..
    } = taint;
    match value.as_deref() {
        None | Some("") => format!("{key}:{effect}"),
        Some(value) => format!("{key}={value}:{effect}"),
    }
}

/// Why the machine's maintenance keeps it from a task, if it does. A task of which nobody knows how long it stays may
/// come until the machine goes.
fn absence(agent: &Agent, expected_ms: Option<u64>, now_ms: u64) -> Option<String> {
    let ms = |time: &Time| u64::try_from(time.0.as_millisecond()).unwrap_or(0);
    agent.maintenance.iter().find_map(|window| {
        let from = window.from.as_ref().map_or(0, ms);
        let until = window.until.as_ref().map_or(u64::MAX, ms);
        if until <= now_ms {
            return None;
        }
        if from <= now_ms {
            return Some(match &window.until {
                Some(until) => format!("is away for maintenance until {}", until.0),
                None => "is away for maintenance".to_owned(),
            });
        }
        let stays = expected_ms.is_some_and(|stay| now_ms.saturating_add(stay) > from);
        let from = window.from.as_ref().filter(|_| stays)?;
        let from = from.0;
        Some(format!(
            "will be away for maintenance from {from} on, before the task is expected to end"
        ))
    })
}

fn room(account: &Account, ask: &Ask<'_>) -> Result<Source, Obstacle> {
    let within = |pool: &str| is_within(ask.pool, pool);
    let own: Vec<Key> = account
        .holds()
        .iter()
        .filter(|(_, held)| within(&held.pool))
        .map(|(key, _)| key.clone())
        .collect();
    for source in own.into_iter().map(Some).chain([None]) {
        if ask.fits(&account.open_to(&source, ask.ports)) {
            return Ok(source);
        }
    }
    // Would it fit if others' reservations were not there?
    let others = account.holds().iter().find(|(_, held)| !within(&held.pool));
    if let Some((reservation, held)) = others
        && ask.fits(&account.idle())
    {
        return Err(Obstacle::Reserved(reservation.clone(), held.pool.clone()));
    }
    Err(Obstacle::Insufficient)
}

#[cfg(test)]
mod tests;
