//! What is to be read of an agent that was refused, and of which kind the obstacle is.

use manifests::explain::Cause;

use crate::model::{Agent, Key, Name};
use crate::placement::Obstacle;
use crate::preempt::is_promise;
use crate::world::World;

/// A sentence without its subject, the agent. Amounts that are missing are told elsewhere, for many agents at a time.
pub(super) fn words(
    world: &World,
    namespace: &str,
    obstacle: &Obstacle,
    agent: &Agent,
) -> (Cause, String) {
    let told = || obstacle.told().unwrap_or_default();
    match obstacle {
        Obstacle::NotReady => (Cause::AgentNotReady, format!("is {:?}", agent.phase)),
        Obstacle::Pressed => (
            Cause::DiskPressure,
            "has a disk that is nearly full".to_owned(),
        ),
        Obstacle::Closed if agent.drain.is_some() => {
            (Cause::Cordoned, "is being drained".to_owned())
        }
        Obstacle::Closed => (Cause::Cordoned, "is cordoned".to_owned()),
        Obstacle::Maintenance(_) => (Cause::Cordoned, told()),
        Obstacle::Elsewhere => (
            Cause::Group,
            "the rest of the group is elsewhere".to_owned(),
        ),
        Obstacle::Constraint(constraint) => {
            let (attribute, operator) = (&constraint.attribute, constraint.operator);
            let values = if constraint.values.is_empty() {
                String::new()
            } else {
                format!(" [{}]", constraint.values.join(", "))
            };
            let text = format!("wants {attribute} {operator:?}{values}");
            (Cause::Constraint, text)
        }
        Obstacle::Unable(_) | Obstacle::Affinity | Obstacle::Tainted(_) | Obstacle::Company(_) => {
            (Cause::Constraint, told())
        }
        Obstacle::PortTaken(ports) => (
            Cause::Insufficient,
            format!("has given port {ports} to others"),
        ),
        Obstacle::Reserved(hold, pool) => (Cause::Reserved, held(world, namespace, hold, pool)),
        Obstacle::TooLarge => (Cause::TooLarge, "is too small".to_owned()),
        Obstacle::Insufficient => (Cause::Insufficient, "is full".to_owned()),
    }
}

/// Not only reservations hold something: an agent does for a pool by its own word, and so does a promise.
fn held(world: &World, namespace: &str, hold: &Key, pool: &Name) -> String {
    let pool = world.visible_pool(namespace, pool);
    let pool = pool.map_or("another pool".to_owned(), |pool| format!("pool {pool}"));
    if is_promise(hold) {
        "keeps capacity for a task for which others are stopped".to_owned()
    } else if hold.namespace.is_empty() {
        format!("holds resources for {pool} since its start")
    } else if *hold.namespace == *namespace {
        format!("reservation {hold} holds resources for {pool}")
    } else {
        "a reservation of another namespace holds resources for another pool".to_owned()
    }
}
