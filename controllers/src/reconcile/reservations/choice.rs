//! Which agents a reservation holds.

use manifests::kinds::ReservationStatus;

use super::cut::Origin;
use super::headroom::Headroom;
use super::report::describe;
use super::room::{self, Lack, Obstacle};
use crate::ledger::Ledger;
use crate::model::{Name, Reservation};
use crate::reconcile::Cluster;
use crate::world::World;

/// Where a reservation is to hold, and what is in the way.
#[derive(Debug, Default)]
pub(super) struct Choice {
    /// The agents.
    pub(super) agents: Vec<String>,
    /// Chosen agents that are no more.
    pub(super) lost: usize,
    /// Chosen agents that do not hold all of it, and why.
    pub(super) lacking: Vec<(Name, Obstacle)>,
    /// Agents that were not chosen, and why.
    pub(super) refused: Vec<(Name, Obstacle)>,
    /// What keeps it from every agent.
    pub(super) never: Option<String>,
}

/// Agents that were chosen stay as long as they hold what is asked for now. One without the room
/// makes way for another, unless the reservation is used there.
pub(super) fn bind(cluster: &Cluster<'_>, of: &Reservation, now_ms: u64) -> ReservationStatus {
    let (world, ledger) = (cluster.world, &*cluster.ledger);
    let origin = match Origin::of(world, of) {
        Ok(origin) => origin,
        Err(why) => {
            let choice = Choice {
                never: Some(why),
                ..Choice::default()
            };
            return describe(of, &choice, now_ms);
        }
    };
    let (mut choice, spare) = keep(world, ledger, of, &origin);
    choice.shrink(of.count, |agent| is_used(ledger, of, agent));
    let mut headroom = Headroom::new(cluster, of);
    choice.limit(&mut headroom);
    for agent in world.agents.iter() {
        if choice.agents.len() >= of.count {
            break;
        }
        if of.status.agents.iter().any(|known| **known == *agent.name) {
            continue;
        }
        match room::suits(world, ledger, of, &origin, agent)
            .and_then(|()| headroom.admit(&agent.name))
        {
            Ok(()) => choice.agents.push(agent.name.to_string()),
            Err(why) => choice.refused.push((agent.name.clone(), why)),
        }
    }
    for (agent, why) in spare {
        if choice.agents.len() < of.count {
            choice.take_within(&mut headroom, &agent, why);
        }
    }
    if of.exclusive && of.drain {
        choice.clear_out(world, ledger, of, &mut headroom);
    }
    describe(of, &choice, now_ms)
}

/// True if it holds agents for a pool that it may not use, or beyond a limit.
pub(super) fn holds_too_much(cluster: &Cluster<'_>, of: &Reservation) -> bool {
    if of.status.agents.is_empty() {
        return false;
    }
    let mut headroom = Headroom::new(cluster, of);
    let mut agents = of.status.agents.iter();
    Origin::of(cluster.world, of).is_err() || agents.any(|agent| headroom.admit(agent).is_err())
}

/// Those of the agents chosen before that stay, and those that may stay if there is no better one.
fn keep(
    world: &World,
    ledger: &Ledger,
    of: &Reservation,
    origin: &Origin<'_>,
) -> (Choice, Vec<(Name, Obstacle)>) {
    let (mut choice, mut spare) = (Choice::default(), Vec::new());
    for name in &of.status.agents {
        let Some(agent) = world.agents.get(name.as_str()) else {
            choice.lost += 1;
            continue;
        };
        match room::holds(world, ledger, of, origin, agent) {
            Ok(()) => choice.agents.push(name.clone()),
            Err(Lack::Never(why)) => choice.refused.push((agent.name.clone(), why)),
            Err(Lack::Silent) => choice.take(&agent.name, Obstacle::Silent),
            // Whoever is there is on the way out.
            Err(Lack::Now(why)) if is_used(ledger, of, &agent.name) || of.drain => {
                choice.take(&agent.name, why);
            }
            Err(Lack::Now(why)) => spare.push((agent.name.clone(), why)),
        }
    }
    (choice, spare)
}

impl Choice {
    /// Chooses an agent that does not hold all of it yet.
    fn take(&mut self, agent: &Name, why: Obstacle) {
        self.agents.push(agent.to_string());
        self.lacking.push((agent.clone(), why));
    }

    /// The same, if the limits allow it.
    fn take_within(&mut self, headroom: &mut Headroom<'_>, agent: &Name, why: Obstacle) {
        match headroom.admit(agent) {
            Ok(()) => self.take(agent, why),
            Err(limit) => self.refused.push((agent.clone(), limit)),
        }
    }

    /// Releases the agents that the limits do not allow.
    fn limit(&mut self, headroom: &mut Headroom<'_>) {
        for agent in std::mem::take(&mut self.agents) {
            match headroom.admit(&agent) {
                Ok(()) => self.agents.push(agent),
                Err(limit) => {
                    self.lacking.retain(|(lacking, _)| **lacking != *agent);
                    self.refused.push((agent.as_str().into(), limit));
                }
            }
        }
    }

    /// Lets go of the agents beyond `count`, those in use last.
    fn shrink(&mut self, count: usize, is_used: impl Fn(&Name) -> bool) {
        if self.agents.len() > count {
            let idle = |agent: &String| !is_used(&agent.as_str().into());
            self.agents.sort_by_cached_key(idle);
            self.agents.truncate(count);
            let agents = &self.agents;
            self.lacking
                .retain(|(lacking, _)| agents.iter().any(|agent| **agent == **lacking));
        }
    }

    /// Chooses agents from which others can be moved away, those with the fewest of them first.
    fn clear_out(
        &mut self,
        world: &World,
        ledger: &Ledger,
        of: &Reservation,
        headroom: &mut Headroom<'_>,
    ) {
        let missing = of.count.saturating_sub(self.agents.len());
        if missing == 0 {
            return;
        }
        let refused = self.refused.iter().enumerate();
        let busy = refused.filter(|(_, (_, why))| matches!(why, Obstacle::Runs(_)));
        let mut movable: Vec<(usize, usize)> = busy
            .filter_map(|(at, (agent, _))| {
                let count = room::movable(world, ledger, of, agent)?;
                Some((count, at))
            })
            .collect();
        movable.sort_unstable();
        let mut places = Vec::new();
        for (_, at) in movable {
            let refused = self.refused.get_mut(at).filter(|_| places.len() < missing);
            let Some((agent, why)) = refused else { break };
            match headroom.admit(agent) {
                Ok(()) => places.push(at),
                Err(limit) => *why = limit,
            }
        }
        // From the back, so that the places of the others stay.
        places.sort_unstable_by(|a, b| b.cmp(a));
        for at in places {
            let (agent, why) = self.refused.remove(at);
            self.take(&agent, why);
        }
    }
}

/// Whether tasks or offers take from the reservation on this agent.
fn is_used(ledger: &Ledger, of: &Reservation, agent: &Name) -> bool {
    let account = ledger.get(agent);
    account.is_some_and(|account| !account.charged(&Some(of.key.clone())).is_zero())
}
