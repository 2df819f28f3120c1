//! Maps a placement obstacle to its cause and its user-facing text.

use manifests::explain::Cause;

use crate::model::{CachedAgent, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::PlacementObstacle;
use crate::preempt::is_nomination;

/// Returns the obstacle's cause and a phrase about the agent, such as "is cordoned". Resource
/// shortages are reported separately, aggregated over all agents.
pub(super) fn describe_obstacle(
    cache: &ObjectCache,
    namespace: &str,
    obstacle: &PlacementObstacle,
    agent: &CachedAgent,
) -> (Cause, String) {
    let text_of = || obstacle.message().unwrap_or_default();
    match obstacle {
        PlacementObstacle::NotReady => (Cause::AgentNotReady, format!("is {:?}", agent.phase)),
        PlacementObstacle::DiskPressure => (
            Cause::DiskPressure,
            "has a disk that is nearly full".to_owned(),
        ),
        PlacementObstacle::Closed if agent.drain.is_some() => {
            (Cause::Cordoned, "is being drained".to_owned())
        }
        PlacementObstacle::Closed => (Cause::Cordoned, "is cordoned".to_owned()),
        PlacementObstacle::Maintenance(_) => (Cause::Cordoned, text_of()),
        PlacementObstacle::GroupElsewhere => (
            Cause::Group,
            "the rest of the group is on another agent".to_owned(),
        ),
        PlacementObstacle::Constraint(constraint) => {
            let (attribute, operator) = (&constraint.attribute, constraint.operator);
            let values = if constraint.values.is_empty() {
                String::new()
            } else {
                format!(" [{}]", constraint.values.join(", "))
            };
            let text = format!("requires {attribute} {operator:?}{values}");
            (Cause::Constraint, text)
        }
        PlacementObstacle::MissingAbility(_)
        | PlacementObstacle::Affinity
        | PlacementObstacle::Tainted(_)
        | PlacementObstacle::InterTaskAffinity(_) => (Cause::Constraint, text_of()),
        PlacementObstacle::PortTaken(ports) => (
            Cause::Insufficient,
            format!("already has port {ports} in use"),
        ),
        PlacementObstacle::Reserved(hold, pool) => {
            (Cause::Reserved, describe_hold(cache, namespace, hold, pool))
        }
        PlacementObstacle::TooLarge => (Cause::TooLarge, "is too small".to_owned()),
        PlacementObstacle::Insufficient => (Cause::Insufficient, "is full".to_owned()),
    }
}

/// Describes what holds the resources: a preemption nomination, the agent's static reservation, or
/// a Reservation.
fn describe_hold(
    cache: &ObjectCache,
    namespace: &str,
    hold: &ObjectKey,
    pool: &ObjectName,
) -> String {
    let pool = cache.visible_pool(namespace, pool);
    let pool = pool.map_or("another pool".to_owned(), |pool| format!("pool {pool}"));
    if is_nomination(hold) {
        "holds capacity for a task that is preempting others".to_owned()
    } else if hold.namespace.is_empty() {
        format!("has a static reservation for {pool}")
    } else if *hold.namespace == *namespace {
        format!("reservation {hold} holds resources for {pool}")
    } else {
        "a reservation of another namespace holds resources for another pool".to_owned()
    }
}
