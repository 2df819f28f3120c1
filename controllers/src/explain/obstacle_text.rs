//! Maps a placement obstacle to its cause and its user-facing text.

use stoa_manifests::explain::Cause;
use stoa_manifests::feasibility::Infeasibility;

use crate::allocator::Allocator;
use crate::ledger::SoftHoldOwner;
use crate::model::{CachedAgent, ObjectKey, ObjectKeyExt, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::PlacementObstacle;
use crate::preempt::is_nomination;
use crate::soft_holds::StarvedUnit;
use crate::time::UnixMillis;
use crate::txn;

/// Returns the obstacle's cause and a phrase about the agent, such as "is cordoned". Resource
/// shortages are reported separately, aggregated over all agents.
pub(crate) fn describe_obstacle(
    cache: &ObjectCache,
    allocator: &Allocator,
    namespace: &str,
    obstacle: &PlacementObstacle,
    agent: &CachedAgent,
) -> (Cause, String) {
    let cause = match obstacle {
        PlacementObstacle::NotReady if agent.is_ready() && agent.cannot_start_runs() => {
            let text = "cannot start runs; `stoa why -A` shows an administrator the cause";
            return (Cause::AgentNotReady, text.to_owned());
        }
        PlacementObstacle::NotReady => {
            return (Cause::AgentNotReady, format!("is {:?}", agent.phase));
        }
        PlacementObstacle::DiskPressure => {
            return (
                Cause::DiskPressure,
                "has a disk that is nearly full".to_owned(),
            );
        }
        PlacementObstacle::Closed => return describe_closed(agent),
        PlacementObstacle::GroupElsewhere => {
            let text = "the rest of the group is on another agent";
            return (Cause::Group, text.to_owned());
        }
        PlacementObstacle::PortTaken(ports) => {
            return (Cause::PortTaken, format!("already has port {ports} in use"));
        }
        PlacementObstacle::Reserved(hold, pool) => {
            return (Cause::Reserved, describe_hold(cache, namespace, hold, pool));
        }
        PlacementObstacle::Held(owner) => {
            return describe_soft_hold(cache, allocator, namespace, owner);
        }
        PlacementObstacle::Booked(reservation, start) => {
            return (
                Cause::Booked,
                describe_booking(namespace, reservation, *start),
            );
        }
        PlacementObstacle::TooLarge => return (Cause::TooLarge, "is too small".to_owned()),
        PlacementObstacle::Insufficient => return (Cause::Insufficient, "is full".to_owned()),

        // The remaining obstacles have a message of their own.
        PlacementObstacle::Infeasible(unmet) => match unmet {
            Infeasibility::Constraint(_) => Cause::Constraint,
            Infeasibility::MissingAbility(_) => Cause::MissingAbility,
            Infeasibility::NetworkUnavailable(_) => Cause::NetworkUnavailable,
            Infeasibility::Affinity => Cause::NodeAffinity,
            Infeasibility::Tainted(_) if obstacle.is_agent_condition() => Cause::AgentPressure,
            Infeasibility::Tainted(_) => Cause::Taint,
        },
        PlacementObstacle::MaxRunning(_) => Cause::MaxRunning,
        PlacementObstacle::BidTooLow(_) => Cause::BidTooLow,
        PlacementObstacle::TakesGuarantees => Cause::Guaranteed,
        PlacementObstacle::Maintenance(_) => Cause::Maintenance,
        PlacementObstacle::MissingVolume(_) | PlacementObstacle::UnreachableClaim(_) => {
            Cause::Volume
        }
        PlacementObstacle::MissingCsiDriver(_) => Cause::MissingCsiDriver,
        PlacementObstacle::NotOffered(_) => Cause::NotOffered,
        PlacementObstacle::Borrowed(_) => Cause::BorrowedAgent,
        PlacementObstacle::NodePort(_) => Cause::NodePort,
        PlacementObstacle::MissingGpu(_) => Cause::MissingGpu,
        PlacementObstacle::OutsideReservation(_) => Cause::OutsideReservation,
        PlacementObstacle::InterTaskAffinity(_) => Cause::TaskAffinity,
        PlacementObstacle::RefusedReservation => Cause::RefusedReservation,
        PlacementObstacle::ReservationFull(_) => Cause::ReservationFull,
        PlacementObstacle::NoAddress(_) => Cause::NoAddress,
        PlacementObstacle::NoFreeGpu(_) => Cause::NoFreeGpu,
        PlacementObstacle::CsiVolumeLimit(..) => Cause::CsiVolumeLimit,
    };
    (cause, obstacle.message().unwrap_or_default())
}

fn describe_closed(agent: &CachedAgent) -> (Cause, String) {
    let (cause, text) = if agent.ends_at().is_some() {
        (Cause::HostEnding, "has a host that is about to end")
    } else if agent.drain.is_some() {
        (Cause::Draining, "is being drained")
    } else if agent.member.is_some() && !agent.unschedulable {
        (Cause::LeavingGroup, "is being removed from its group")
    } else {
        (Cause::Cordoned, "is cordoned")
    };
    (cause, text.to_owned())
}

fn describe_soft_hold(
    cache: &ObjectCache,
    allocator: &Allocator,
    namespace: &str,
    owner: &SoftHoldOwner,
) -> (Cause, String) {
    match owner {
        SoftHoldOwner::Guarantee(pool) => (
            Cause::Guaranteed,
            describe_guarantee(cache, namespace, pool),
        ),
        SoftHoldOwner::Daemons => (
            Cause::HeldForDaemons,
            "holds capacity for the Pods of DaemonSets".to_owned(),
        ),
        SoftHoldOwner::Starved(id) => {
            let mut units = allocator.starvation().units().iter();
            let starved = describe_starved(units.find(|starved| starved.id() == *id), namespace);
            (Cause::HeldForLargeTask, format!("holds capacity {starved}"))
        }
    }
}

/// Returns `pool NAME`, or `another pool` if readers in the namespace may not see the name.
pub(super) fn describe_pool(cache: &ObjectCache, namespace: &str, pool: &str) -> String {
    let pool = cache.visible_pool(namespace, pool);
    pool.map_or("another pool".to_owned(), |pool| format!("pool {pool}"))
}

pub(super) fn describe_guarantee(cache: &ObjectCache, namespace: &str, pool: &str) -> String {
    format!(
        "free resources are guaranteed to {}",
        describe_pool(cache, namespace, pool)
    )
}

/// Says who capacity is held for, and which tasks may backfill.
pub(super) fn describe_starved(starved: Option<&StarvedUnit>, namespace: &str) -> String {
    let task = starved.and_then(StarvedUnit::task);
    let task = task.map_or("a task".to_owned(), |task| task.describe("task", namespace));
    let backfill = starved.map(|starved| match starved.start {
        Some(start) => format!(
            "; only tasks that end by {} may use it",
            txn::format_time(start)
        ),
        None => format!(
            "; tasks with a time limit of up to {}h may use it",
            starved.backfill_duration.as_secs() / 3_600
        ),
    });
    format!(
        "for {task}, which has waited long{}",
        backfill.unwrap_or_default()
    )
}

fn describe_booking(namespace: &str, reservation: &ObjectKey, start: UnixMillis) -> String {
    format!(
        "keeps capacity for {} from {}; only tasks that end by then, revocable ones and services may use it",
        reservation.describe("reservation", namespace),
        txn::format_time(start)
    )
}

/// Describes what holds the resources: a preemption nomination, the agent's static reservation, or
/// a Reservation.
fn describe_hold(
    cache: &ObjectCache,
    namespace: &str,
    hold: &ObjectKey,
    pool: &ObjectName,
) -> String {
    let pool = describe_pool(cache, namespace, pool);
    if hold.name.starts_with("promise-successor-") {
        "keeps the capacity of a deleted Pod for its replacement, for a few seconds".to_owned()
    } else if is_nomination(hold) && hold.name.contains('/') {
        "holds capacity for a reservation that was served first".to_owned()
    } else if is_nomination(hold) {
        "holds capacity for a task that is preempting others".to_owned()
    } else if hold.namespace.is_empty() {
        format!("has a static reservation for {pool}")
    } else if *hold.namespace == *namespace {
        let user = cache.reservations.get(hold).and_then(|reservation| {
            if let Some(task) = cache.kept_for(reservation) {
                return Some(format!("task {}", task.name));
            }
            Some(format!(
                "framework {}",
                reservation.framework.as_ref()?.name
            ))
        });
        let user = user.unwrap_or(pool);
        format!("reservation {hold} holds resources for {user}")
    } else {
        "a reservation of another namespace holds resources for another pool".to_owned()
    }
}
