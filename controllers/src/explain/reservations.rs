//! Explains why a task waits for the Reservation that it names.

use stoa_manifests::explain::{Cause, Explanation};

use super::obstacle_text::describe_pool;
use super::summary::{never, single_cause};
use crate::model::{CachedFramework, CachedTask};
use crate::object_cache::ObjectCache;
use crate::txn::format_time;

/// Returns an explanation if the only Reservation of the task rules out every agent.
pub(super) fn explain_reservation(
    cache: &ObjectCache,
    framework: &CachedFramework,
    task: &CachedTask,
) -> Option<Explanation> {
    let key = task.shape.required_reservation()?;
    let namespace = &task.key.namespace;
    let waits = |problem: &str, waits_for: &str| {
        let text = format!("its reservation {key} {problem}");
        Some(single_cause(
            Cause::ReservationUnavailable,
            text,
            Some(waits_for.into()),
        ))
    };
    let other = "another `spec.reservationAffinity`";

    let found = cache.reservations.get(&key);
    let served = found.filter(|reservation| {
        let mut pools = framework.all_pools();
        pools.any(|pool| reservation.serves(pool, Some(&framework.key)))
    });
    let owner = served.and_then(|reservation| cache.kept_for(reservation));
    let owner = owner.filter(|owner| **owner != task.key);
    // Readers of this namespace must not learn what another one has.
    if key.namespace != *namespace && (served.is_none() || owner.is_some()) {
        return waits("does not exist, or is not for it", other);
    }
    let Some(reservation) = found else {
        return waits("does not exist", "that Reservation to be created");
    };
    if served.is_none() {
        let user = match &reservation.framework {
            Some(only) if *only != framework.key => format!("framework {}", only.name),
            Some(_) | None => describe_pool(cache, namespace, &reservation.pool),
        };
        return waits(&format!("is for {user}"), other);
    }
    if let Some(owner) = owner {
        let remedy = if reservation.lends {
            "that task to start"
        } else {
            other
        };
        return waits(&format!("is kept for task {}", owner.name), remedy);
    }

    let shortfalls = task.shape.resources.without_ports();
    let shortfalls = shortfalls.fits_in(&reservation.resources).err();
    // It takes the kinds of resource that the reservation lacks from the unreserved ones.
    let mut shortfalls = shortfalls.iter().flatten();
    if let Some(short) =
        shortfalls.find(|short| !reservation.resources.get(&short.resource).is_zero())
    {
        let text = format!(
            "it needs {}, and its reservation {key} has {}",
            short.needed(),
            short.have
        );
        let remedy = "a larger reservation, or a smaller request".to_owned();
        return Some(never(Cause::ReservationTooSmall, &text, remedy));
    }
    if !reservation.status.agents.is_empty() {
        return None;
    }

    let problem = match reservation.starts_at {
        Some(start) if reservation.status.is_ahead() => format!("starts at {}", format_time(start)),
        Some(_) | None => "has no agent yet".to_owned(),
    };
    let flag = if key.namespace == *namespace {
        String::new()
    } else {
        format!(" -n {}", key.namespace)
    };
    let name = &key.name;
    waits(
        &problem,
        &format!("that reservation; see `stoa why reservation/{name}{flag}`"),
    )
}
