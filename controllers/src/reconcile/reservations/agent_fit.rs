//! Checks whether one agent can hold a reservation, and gives the reason if it cannot.

use std::sync::Arc;

use manifests::kinds::AgentPhase;
use manifests::resources::{ResourceShortfall, Resources, amount_text};

use super::nested::ReservationOrigin;
use crate::demand::{reservation_hold, reservation_owner};
use crate::fairness::LimitExceeded;
use crate::ledger::{AgentAccount, Ledger, is_within};
use crate::model::{CachedAgent, CachedReservation, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::HoldBypass;
use crate::reconcile::pending_evictions::restarts_elsewhere;
use crate::select::is_critical_daemon;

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
    /// The agent runs in another cluster, which may take it back.
    Borrowed,
    /// The agent lacks a required attribute.
    Attribute(String, String),
    /// Another reservation holds the agent exclusively.
    HeldExclusively(ObjectKey),
    /// The reservation is exclusive, but another reservation is already on the agent.
    Shared(ObjectKey),
    /// The agent has outstanding offers.
    Offered,
    /// A task from outside the reservation's pool runs on the agent.
    ForeignTask(ObjectKey),
    /// The agent's total capacity is too small.
    TooSmall(ResourceShortfall),
    /// The agent has too little free capacity.
    Insufficient(ResourceShortfall),
    /// The rest of the cluster would not cover the guarantees of other pools.
    Guaranteed,
    /// The free capacity is kept for a guarantee or a starved task.
    Held,
    /// The parent reservation is not on the agent.
    ParentAbsent(ObjectKey),
    /// The parent reservation has too few resources left on the agent.
    ParentExhausted(ObjectKey, ResourceShortfall),
    /// A pool's limit would be exceeded.
    Limit(LimitExceeded),
}

impl ReservationObstacle {
    /// Returns the phrase that follows a number of agents, such as "are cordoned".
    pub(super) fn describe_plural(&self) -> &'static str {
        match self {
            Self::Unreachable => "are unreachable",
            Self::NotReady => "are not ready",
            Self::Cordoned => "are cordoned",
            Self::Borrowed => "are borrowed from another cluster",
            Self::DiskPressure => "have a disk that is nearly full",
            Self::Attribute(..) => "lack the required attributes",
            Self::HeldExclusively(_) => "are held by other reservations",
            Self::Shared(..) => "are shared with other reservations",
            Self::Offered => "have outstanding offers",
            Self::ForeignTask(_) => "still run tasks of other pools",
            Self::TooSmall(_) => "are too small",
            Self::Insufficient(_) => "have too little free capacity",
            Self::Guaranteed => "are needed for the guarantees of other pools",
            Self::Held => "keep their free capacity for a guarantee or a waiting task",
            Self::ParentAbsent(_) => "are not held by the parent reservation",
            Self::ParentExhausted(..) => "have too little left in the parent reservation",
            Self::Limit(_) => "would exceed the limit of a pool",
        }
    }

    /// Returns the phrase that follows the agent's name, such as "is cordoned". `namespace` is the
    /// namespace whose users read the message.
    pub(super) fn describe(&self, namespace: &str) -> String {
        let reservation = |key: &ObjectKey| key.describe("reservation", namespace);
        match self {
            Self::Unreachable => "is unreachable".to_owned(),
            Self::NotReady => "is not ready".to_owned(),
            Self::Cordoned => "is cordoned".to_owned(),
            Self::Borrowed => "is borrowed from another cluster".to_owned(),
            Self::DiskPressure => "has a disk that is nearly full".to_owned(),
            Self::Attribute(name, value) => format!("lacks the attribute {name}={value}"),
            Self::HeldExclusively(other) | Self::Shared(other) if other.namespace.is_empty() => {
                // The other holder is not a Reservation object. It is a static reservation or a
                // preemption nomination.
                "holds resources for a pool".to_owned()
            }
            Self::HeldExclusively(other) => format!("is held by {}", reservation(other)),
            Self::Shared(other) => format!("is shared with {}", reservation(other)),
            Self::Offered => "has outstanding offers".to_owned(),
            Self::ForeignTask(task) => format!("still runs {}", task.describe("task", namespace)),
            Self::TooSmall(s) => format!("needs {} {}, {} in total", s.need, s.resource, s.have),
            Self::Insufficient(short) => short.to_string(),
            Self::Guaranteed => "is needed for the guarantees of other pools".to_owned(),
            Self::Held => "keeps its free capacity for a guarantee or a waiting task".to_owned(),
            Self::ParentAbsent(parent) => format!("is not held by {}", reservation(parent)),
            Self::ParentExhausted(parent, s) => format!(
                "needs {} {}, of which {} has {} left there",
                s.need,
                s.resource,
                reservation(parent),
                s.have
            ),
            Self::Limit(hit) => {
                let [more, has, limit] = [hit.requested, hit.used, hit.limit]
                    .map(|amount| amount_text(&hit.resource, amount));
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
    /// Waiting will not make the agent satisfy the spec.
    Permanent(ReservationObstacle),
    /// The agent is unreachable. Its tasks may still use the reservation.
    Unreachable,
    /// Other tasks on the agent block the reservation until they end.
    Temporary(ReservationObstacle),
}

/// Checks whether a chosen agent satisfies the reservation's current spec.
pub(super) fn check_chosen(
    cache: &ObjectCache,
    ledger: &Ledger,
    reservation: &CachedReservation,
    origin: &ReservationOrigin<'_>,
    agent: &CachedAgent,
) -> Result<(), ReservationShortfall> {
    match agent.phase {
        AgentPhase::Ready => {}
        // A registering agent may not have reported its capacity yet.
        AgentPhase::Registering => return Ok(()),
        AgentPhase::Unreachable => return Err(ReservationShortfall::Unreachable),
    }
    check_attributes(reservation, agent).map_err(ReservationShortfall::Permanent)?;
    origin
        .check_parent(cache, reservation, &agent.name)
        .map_err(ReservationShortfall::Permanent)?;
    let Some(account) = ledger.get(&agent.name) else {
        return Ok(());
    };
    fits(
        &reservation.resources,
        account.total(),
        ReservationObstacle::TooSmall,
    )
    .map_err(ReservationShortfall::Permanent)?;
    if reservation.exclusive {
        check_exclusive(cache, account, reservation, &agent.name)
            .map_err(ReservationShortfall::Temporary)?;
    }
    fits(
        &reservation.resources,
        &reservable(cache, account, reservation, &agent.name),
        ReservationObstacle::Insufficient,
    )
    .map_err(ReservationShortfall::Temporary)?;
    Ok(())
}

/// Checks whether an agent that has not been chosen yet can hold the reservation.
pub(super) fn check_candidate(
    cache: &ObjectCache,
    ledger: &Ledger,
    reservation: &CachedReservation,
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
    if agent.is_borrowed() {
        return Err(ReservationObstacle::Borrowed);
    }
    // Its group is about to remove it.
    if agent.member.is_some() && !ledger.account(&agent.name).is_open() {
        return Err(ReservationObstacle::NotReady);
    }
    check_attributes(reservation, agent)?;
    origin.check_parent(cache, reservation, &agent.name)?;
    let account = ledger
        .get(&agent.name)
        .ok_or(ReservationObstacle::NotReady)?;
    // The allocator may have kept capacity for the reservation, in its turn.
    let own = reservation_hold(&reservation_owner(&reservation.key));
    let without_own = account
        .holds()
        .contains_key(&own)
        .then(|| account.with_hold(&own, None));
    let account = without_own.as_ref().unwrap_or(account);
    if let Some((other, _)) = account.excluding_reservation(&reservation.pool) {
        return Err(ReservationObstacle::HeldExclusively(other.clone()));
    }
    if reservation.exclusive {
        check_exclusive(cache, account, reservation, &agent.name)?;
        let settled = account.with_only(cache.tasks_on(&agent.name).map(Arc::as_ref));
        if account.total_charged() != settled.total_charged() {
            return Err(ReservationObstacle::Offered);
        }
    }
    let source = origin.parent().map(|parent| parent.key.clone());
    let capacity = match reservation.mesos.is_empty() {
        true => account.free(&source).into_owned(),
        false => reservable(cache, account, reservation, &agent.name),
    };
    fits(
        &reservation.resources,
        &capacity,
        ReservationObstacle::Insufficient,
    )?;
    if without_own.is_some() || source.is_some() || !reservation.mesos.is_empty() {
        return Ok(());
    }
    let left = HoldBypass::NONE.leave(account, &reservation.pool, &capacity);
    let wanted = if reservation.exclusive {
        &capacity
    } else {
        &reservation.resources
    };
    left.contains(wanted)
        .then_some(())
        .ok_or(ReservationObstacle::Held)
}

/// Returns the most that the reservation can hold on the agent. As in Mesos, a reservation of the
/// Mesos API takes offered resources too, and the allocator rescinds those offers.
fn reservable(
    cache: &ObjectCache,
    account: &AgentAccount,
    reservation: &CachedReservation,
    agent: &str,
) -> Resources {
    if reservation.mesos.is_empty() {
        return account.reservable(&reservation.key);
    }
    let mut settled = account.with_only(cache.tasks_on(agent).map(Arc::as_ref));
    for (key, held) in account
        .holds()
        .iter()
        .filter(|_| reservation.refines_static())
    {
        if key.namespace.is_empty() && is_within(&reservation.pool, &held.pool) {
            settled = settled.with_hold(key, None);
        }
    }
    settled.reservable(&reservation.key)
}

fn fits(
    wanted: &Resources,
    capacity: &Resources,
    obstacle: fn(ResourceShortfall) -> ReservationObstacle,
) -> Result<(), ReservationObstacle> {
    let shortfalls = wanted.fits_in(capacity).err().unwrap_or_default();
    shortfalls
        .into_iter()
        .next()
        .map_or(Ok(()), |short| Err(obstacle(short)))
}

/// Checks the required attributes. As in constraints, `agent` means the agent's name.
fn check_attributes(
    reservation: &CachedReservation,
    agent: &CachedAgent,
) -> Result<(), ReservationObstacle> {
    let has = |name: &str| match name {
        "agent" => Some(&*agent.name),
        name => agent.attributes.get(name).map(String::as_str),
    };
    let mut wanted = reservation.attributes.iter();
    match wanted.find(|(name, value)| has(name) != Some(value.as_str())) {
        Some((name, value)) => Err(ReservationObstacle::Attribute(name.clone(), value.clone())),
        None => Ok(()),
    }
}

/// Returns the tasks on the agent that are outside the reservation's pool, except critical daemons.
pub(super) fn foreign_tasks<'a>(
    cache: &'a ObjectCache,
    reservation: &'a CachedReservation,
    agent: &str,
) -> impl Iterator<Item = &'a Arc<CachedTask>> + use<'a> {
    let tasks: Vec<&Arc<CachedTask>> = cache.tasks_on(agent).collect();
    tasks.into_iter().filter(move |task| {
        let framework = cache.frameworks.get(&task.framework);
        let home = framework.map(|framework| &framework.pool);
        // A framework may have several pools, so use the one that the task is charged to.
        let pool = task.pool.as_ref().or(home);
        pool.is_none_or(|pool| !is_within(pool, &reservation.pool))
            && !is_critical_daemon(&task.shape)
    })
}

/// Checks that the agent has no tasks from outside the reservation's pool, and no other
/// reservations.
fn check_exclusive(
    cache: &ObjectCache,
    account: &AgentAccount,
    reservation: &CachedReservation,
    agent: &str,
) -> Result<(), ReservationObstacle> {
    if let Some(task) = foreign_tasks(cache, reservation, agent).next() {
        return Err(ReservationObstacle::ForeignTask(task.key.clone()));
    }
    check_no_other_reservation(account, reservation)
}

/// Checks that the agent has no other reservation except this one's parent.
fn check_no_other_reservation(
    account: &AgentAccount,
    reservation: &CachedReservation,
) -> Result<(), ReservationObstacle> {
    let mut holds = account.holds().iter();
    let other = holds
        .find(|(key, _)| **key != reservation.key && Some(*key) != reservation.parent.as_ref());
    match other {
        Some((other, _)) => Err(ReservationObstacle::Shared(other.clone())),
        None => Ok(()),
    }
}

/// Returns the number of tasks that must be evicted for exclusive use of the agent. Returns `None`
/// if any of them cannot restart elsewhere, or if the freed capacity would still be too small.
pub(super) fn evictions_needed(
    cache: &ObjectCache,
    ledger: &Ledger,
    reservation: &CachedReservation,
    agent: &ObjectName,
) -> Option<usize> {
    let account = ledger.get(agent)?;
    check_no_other_reservation(account, reservation).ok()?;
    let (mut count, mut freed) = (0, account.uncharged());
    for task in foreign_tasks(cache, reservation, agent) {
        if !restarts_elsewhere(task) {
            return None;
        }
        count += 1;
        freed = freed.saturating_add(task.charged_resources());
    }
    freed.contains(&reservation.resources).then_some(count)
}
