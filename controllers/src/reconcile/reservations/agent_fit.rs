//! Checks whether one agent can hold a reservation, and why not.

use std::sync::Arc;

use manifests::kinds::AgentPhase;
use manifests::resources::{ResourceShortfall, Resources, amount_text};

use super::nested::ReservationOrigin;
use crate::fairness::LimitExceeded;
use crate::ledger::{AgentAccount, Ledger, is_within};
use crate::model::{CachedAgent, CachedReservation, CachedTask, ObjectKey, ObjectName, plus};
use crate::object_cache::ObjectCache;
use crate::reconcile::pending_evictions::moves;

/// Why an agent cannot hold a reservation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReservationObstacle {
    /// The agent is unreachable. Its tasks may still use the reservation.
    Unreachable,
    /// The agent is registering or unreachable.
    NotReady,
    /// The agent is cordoned.
    Cordoned,
    /// The agent is under disk pressure.
    DiskPressure,
    /// The agent lacks a required attribute.
    Attribute(String, String),
    /// Another reservation holds the agent exclusively.
    Held(ObjectKey),
    /// The reservation is exclusive, but another one is on the agent.
    Shared(ObjectKey),
    /// The agent has outstanding offers.
    Offered,
    /// A task of another pool runs on the agent.
    ForeignTask(ObjectKey),
    /// The agent's total capacity is too small.
    Small(ResourceShortfall),
    /// The agent has too little free capacity.
    Short(ResourceShortfall),
    /// The parent reservation is not on the agent.
    ParentAbsent(ObjectKey),
    /// The parent reservation has too little left on the agent.
    ParentExhausted(ObjectKey, ResourceShortfall),
    /// A pool's limit would be exceeded.
    Limit(LimitExceeded),
}

impl ReservationObstacle {
    /// Returns the plural phrase, for a count of agents.
    pub(super) fn of_many(&self) -> &'static str {
        match self {
            Self::Unreachable => "are unreachable",
            Self::NotReady => "are not ready",
            Self::Cordoned => "are cordoned",
            Self::DiskPressure => "have a disk that is nearly full",
            Self::Attribute(..) => "lack the required attributes",
            Self::Held(_) => "are held by other reservations",
            Self::Shared(..) => "are shared with other reservations",
            Self::Offered => "have outstanding offers",
            Self::ForeignTask(_) => "still run tasks of other pools",
            Self::Small(_) => "are too small",
            Self::Short(_) => "have too little free capacity",
            Self::ParentAbsent(_) => "are not held by the parent reservation",
            Self::ParentExhausted(..) => "have too little left in the parent reservation",
            Self::Limit(_) => "would exceed the limit of a pool",
        }
    }

    /// Returns the phrase that follows the agent's name, for readers in `namespace`.
    pub(super) fn text(&self, namespace: &str) -> String {
        let reservation = |key: &ObjectKey| key.describe("reservation", namespace);
        match self {
            Self::Unreachable => "is unreachable".to_owned(),
            Self::NotReady => "is not ready".to_owned(),
            Self::Cordoned => "is cordoned".to_owned(),
            Self::DiskPressure => "has a disk that is nearly full".to_owned(),
            Self::Attribute(name, value) => format!("lacks the attribute {name}={value}"),
            Self::Held(other) | Self::Shared(other) if other.namespace.is_empty() => {
                // Not a Reservation object: a static reservation or a preemption nomination.
                "holds resources for a pool".to_owned()
            }
            Self::Held(other) => format!("is held by {}", reservation(other)),
            Self::Shared(other) => format!("is shared with {}", reservation(other)),
            Self::Offered => "has outstanding offers".to_owned(),
            Self::ForeignTask(task) => format!("still runs {}", task.describe("task", namespace)),
            Self::Small(s) => format!("needs {} {}, {} in total", s.need, s.resource, s.have),
            Self::Short(short) => short.to_string(),
            Self::ParentAbsent(outer) => format!("is not held by {}", reservation(outer)),
            Self::ParentExhausted(outer, s) => format!(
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

/// Why a chosen agent does not satisfy the reservation's current spec.
pub(super) enum ReservationShortfall {
    /// It never will.
    Permanent(ReservationObstacle),
    /// The agent is unreachable. Its tasks may still use the reservation.
    Unreachable,
    /// Other tasks are in the way, but will end.
    Temporary(ReservationObstacle),
}

/// Checks whether a chosen agent satisfies the reservation's current spec.
pub(super) fn holds(
    cache: &ObjectCache,
    ledger: &Ledger,
    of: &CachedReservation,
    origin: &ReservationOrigin<'_>,
    agent: &CachedAgent,
) -> Result<(), ReservationShortfall> {
    match agent.phase {
        AgentPhase::Ready => {}
        // Its capacity may not be known yet.
        AgentPhase::Registering => return Ok(()),
        AgentPhase::Unreachable => return Err(ReservationShortfall::Unreachable),
    }
    matches(of, agent).map_err(ReservationShortfall::Permanent)?;
    origin
        .allows(cache, of, &agent.name)
        .map_err(ReservationShortfall::Permanent)?;
    let Some(account) = ledger.get(&agent.name) else {
        return Ok(());
    };
    fits(&of.resources, account.total(), ReservationObstacle::Small)
        .map_err(ReservationShortfall::Permanent)?;
    if of.exclusive {
        check_exclusive(cache, account, of, &agent.name)
            .map_err(ReservationShortfall::Temporary)?;
    }
    fits(
        &of.resources,
        &account.reservable(&of.key),
        ReservationObstacle::Short,
    )
    .map_err(ReservationShortfall::Temporary)?;
    Ok(())
}

/// Checks whether a new agent can hold the reservation.
pub(super) fn suits(
    cache: &ObjectCache,
    ledger: &Ledger,
    of: &CachedReservation,
    origin: &ReservationOrigin<'_>,
    agent: &CachedAgent,
) -> Result<(), ReservationObstacle> {
    if agent.phase != AgentPhase::Ready {
        return Err(ReservationObstacle::NotReady);
    }
    if agent.unschedulable {
        return Err(ReservationObstacle::Cordoned);
    }
    if agent.has_disk_pressure() {
        return Err(ReservationObstacle::DiskPressure);
    }
    matches(of, agent)?;
    origin.allows(cache, of, &agent.name)?;
    let account = ledger
        .get(&agent.name)
        .ok_or(ReservationObstacle::NotReady)?;
    if let Some((other, _)) = account.closed_to(&of.pool) {
        return Err(ReservationObstacle::Held(other.clone()));
    }
    if of.exclusive {
        check_exclusive(cache, account, of, &agent.name)?;
        let tasks = cache.tasks_on(&agent.name);
        let taken = tasks.fold(Resources::default(), |sum, task| {
            plus(&sum, task.charged_resources())
        });
        if account.total_charged() != taken {
            return Err(ReservationObstacle::Offered);
        }
    }
    let source = origin.outer().map(|outer| outer.key.clone());
    fits(
        &of.resources,
        &account.free(&source),
        ReservationObstacle::Short,
    )
}

fn fits(
    wanted: &Resources,
    capacity: &Resources,
    obstacle: fn(ResourceShortfall) -> ReservationObstacle,
) -> Result<(), ReservationObstacle> {
    let shorts = wanted.fits_in(capacity).err().unwrap_or_default();
    shorts
        .into_iter()
        .next()
        .map_or(Ok(()), |short| Err(obstacle(short)))
}

/// Checks the required attributes. As in constraints, `agent` means the agent's name.
fn matches(of: &CachedReservation, agent: &CachedAgent) -> Result<(), ReservationObstacle> {
    let has = |name: &str| match name {
        "agent" => Some(&*agent.name),
        name => agent.attributes.get(name).map(String::as_str),
    };
    let mut wanted = of.attributes.iter();
    match wanted.find(|(name, value)| has(name) != Some(value.as_str())) {
        Some((name, value)) => Err(ReservationObstacle::Attribute(name.clone(), value.clone())),
        None => Ok(()),
    }
}

/// Returns the tasks on the agent that are outside the reservation's pool.
pub(super) fn foreign_tasks<'a>(
    cache: &'a ObjectCache,
    of: &'a CachedReservation,
    agent: &str,
) -> impl Iterator<Item = &'a Arc<CachedTask>> + use<'a> {
    let tasks: Vec<&Arc<CachedTask>> = cache.tasks_on(agent).collect();
    tasks.into_iter().filter(move |task| {
        let framework = cache.frameworks.get(&task.framework);
        let home = framework.map(|framework| &framework.pool);
        // A framework may have several pools, so use the one that the task is charged to.
        let pool = task.pool.as_ref().or(home);
        pool.is_none_or(|pool| !is_within(pool, &of.pool))
    })
}

/// Checks that the agent has no tasks of other pools and no other reservations.
fn check_exclusive(
    cache: &ObjectCache,
    account: &AgentAccount,
    of: &CachedReservation,
    agent: &str,
) -> Result<(), ReservationObstacle> {
    if let Some(task) = foreign_tasks(cache, of, agent).next() {
        return Err(ReservationObstacle::ForeignTask(task.key.clone()));
    }
    sole(account, of)
}

/// Checks that the agent has no other reservation except this one's parent.
fn sole(account: &AgentAccount, of: &CachedReservation) -> Result<(), ReservationObstacle> {
    let mut holds = account.holds().iter();
    let other = holds.find(|(key, _)| **key != of.key && Some(*key) != of.from.as_ref());
    match other {
        Some((other, _)) => Err(ReservationObstacle::Shared(other.clone())),
        None => Ok(()),
    }
}

/// Returns how many tasks must be evicted for exclusive use of the agent. `None` if some cannot be
/// moved, or the capacity would still be too small.
pub(super) fn movable(
    cache: &ObjectCache,
    ledger: &Ledger,
    of: &CachedReservation,
    agent: &ObjectName,
) -> Option<usize> {
    let account = ledger.get(agent)?;
    sole(account, of).ok()?;
    let (mut count, mut freed) = (0, account.idle());
    for task in foreign_tasks(cache, of, agent) {
        if !moves(task) {
            return None;
        }
        count += 1;
        freed = plus(&freed, task.charged_resources());
    }
    freed.contains(&of.resources).then_some(count)
}
