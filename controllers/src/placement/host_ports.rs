//! Which of a request's static host ports are taken on an agent. The ledger charges numbers, but two
//! tasks can share a number if they use it with different protocols or addresses.

use stoa_manifests::ports::HostSocket;
use stoa_manifests::resources::Ranges;

use super::PlacementRequest;
use crate::ledger::{AgentAccount, ChargeOwner};
use crate::model::{CachedAgent, TaskShape};
use crate::object_cache::ObjectCache;

/// Returns the static ports of the request that a task or an offer has.
pub(super) fn taken(
    cache: &ObjectCache,
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> Ranges {
    let in_use = account.ports_in_use(&request.ports.fixed);
    let can_share = |number: u16, owner: &ChargeOwner| {
        let uid = match owner {
            ChargeOwner::Task(uid) => uid,
            ChargeOwner::Offer(key) => {
                return request
                    .offered
                    .is_some_and(|offered| offered.frees_port(key, number));
            }
            ChargeOwner::Volume(_) => return false,
        };
        let mut tasks = cache.tasks_on(&agent.name);
        let Some(task) = tasks.find(|task| task.meta.uid == *uid) else {
            return false;
        };
        let theirs = sockets(&task.shape, number);
        let shapes = request.shapes.iter();
        let mut ours = shapes.flat_map(|shape| sockets(shape, number));
        !theirs.is_empty() && ours.all(|socket| !theirs.iter().any(|other| socket.overlaps(other)))
    };
    let is_taken = |number: &u16| {
        let mut owners = account.owners_of_port(*number);
        owners.any(|owner| !can_share(*number, owner))
    };
    Ranges::new(in_use.iter().filter(is_taken).map(|port| (port, port)))
}

/// Returns how a task uses a static port. A port that is dynamic, or in its `resources`, has no
/// sockets: the task may use it in any way.
fn sockets(shape: &TaskShape, number: u16) -> Vec<HostSocket> {
    let port = Ranges::new([(number, number)]);
    if !shape.ports.fixed.contains(&port) || shape.resources.ports().contains(&port) {
        return Vec::new();
    }
    let listed = shape.rules.iter().flat_map(|rules| &rules.host_sockets);
    let mut found: Vec<_> = listed
        .filter(|socket| socket.number == number)
        .cloned()
        .collect();
    if found.is_empty() {
        found.push(HostSocket::tcp(number));
    }
    found
}
