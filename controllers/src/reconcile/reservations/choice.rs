//! Chooses the agents for a reservation.

use manifests::kinds::ReservationStatus;

use super::agent_fit::{self, ReservationObstacle, ReservationShortfall};
use super::headroom::ReservationHeadroom;
use super::nested::ReservationOrigin;
use super::report::describe;
use crate::ledger::Ledger;
use crate::model::{CachedReservation, ObjectName};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileContext;

/// The agents chosen for a reservation, and the obstacles on the others.
#[derive(Debug, Default)]
pub(super) struct ReservationChoice {
    /// The chosen agents.
    pub(super) agents: Vec<String>,
    /// Number of previously chosen agents that no longer exist.
    pub(super) lost: usize,
    /// Chosen agents that cannot provide the full amount, and why.
    pub(super) lacking: Vec<(ObjectName, ReservationObstacle)>,
    /// Agents that were not chosen, and why.
    pub(super) refused: Vec<(ObjectName, ReservationObstacle)>,
    /// An error that applies to all agents.
    pub(super) never: Option<String>,
}

/// Computes the reservation's status. Chosen agents are kept while they satisfy the current spec.
/// One that lacks capacity is replaced, unless the reservation is in use there.
pub(super) fn bind(
    cluster: &ReconcileContext<'_>,
    of: &CachedReservation,
    now_ms: u64,
) -> ReservationStatus {
    let (cache, ledger) = (cluster.cache, &*cluster.ledger);
    let origin = match ReservationOrigin::of(cache, of) {
        Ok(origin) => origin,
        Err(why) => {
            let choice = ReservationChoice {
                never: Some(why),
                ..ReservationChoice::default()
            };
            return describe(of, &choice, now_ms);
        }
    };
    let (mut choice, spare) = keep(cache, ledger, of, &origin);
    choice.shrink(of.count, |agent| is_used(ledger, of, agent));
    let mut headroom = ReservationHeadroom::new(cluster, of);
    choice.limit(&mut headroom);
    for agent in cache.agents.iter() {
        if choice.agents.len() >= of.count {
            break;
        }
        if of.status.agents.iter().any(|known| **known == *agent.name) {
            continue;
        }
        match agent_fit::suits(cache, ledger, of, &origin, agent)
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
        choice.clear_out(cache, ledger, of, &mut headroom);
    }
    describe(of, &choice, now_ms)
}

/// Whether the reservation holds agents for a pool that it may not use, or beyond a limit.
pub(super) fn holds_too_much(cluster: &ReconcileContext<'_>, of: &CachedReservation) -> bool {
    if of.status.agents.is_empty() {
        return false;
    }
    let mut headroom = ReservationHeadroom::new(cluster, of);
    let mut agents = of.status.agents.iter();
    ReservationOrigin::of(cluster.cache, of).is_err()
        || agents.any(|agent| headroom.admit(agent).is_err())
}

/// Splits the previously chosen agents into those to keep and fallbacks to use if no better agent
/// exists.
fn keep(
    cache: &ObjectCache,
    ledger: &Ledger,
    of: &CachedReservation,
    origin: &ReservationOrigin<'_>,
) -> (ReservationChoice, Vec<(ObjectName, ReservationObstacle)>) {
    let (mut choice, mut spare) = (ReservationChoice::default(), Vec::new());
    for name in &of.status.agents {
        let Some(agent) = cache.agents.get(name.as_str()) else {
            choice.lost += 1;
            continue;
        };
        match agent_fit::holds(cache, ledger, of, origin, agent) {
            Ok(()) => choice.agents.push(name.clone()),
            Err(ReservationShortfall::Permanent(why)) => {
                choice.refused.push((agent.name.clone(), why))
            }
            Err(ReservationShortfall::Unreachable) => {
                choice.take(&agent.name, ReservationObstacle::Unreachable)
            }
            // Keep the agent if the reservation is in use there, or its other tasks are being
            // evicted.
            Err(ReservationShortfall::Temporary(why))
                if is_used(ledger, of, &agent.name) || of.drain =>
            {
                choice.take(&agent.name, why);
            }
            Err(ReservationShortfall::Temporary(why)) => spare.push((agent.name.clone(), why)),
        }
    }
    (choice, spare)
}

impl ReservationChoice {
    /// Chooses an agent that cannot provide the full amount yet.
    fn take(&mut self, agent: &ObjectName, why: ReservationObstacle) {
        self.agents.push(agent.to_string());
        self.lacking.push((agent.clone(), why));
    }

    /// Like `take`, if the limits allow it.
    fn take_within(
        &mut self,
        headroom: &mut ReservationHeadroom<'_>,
        agent: &ObjectName,
        why: ReservationObstacle,
    ) {
        match headroom.admit(agent) {
            Ok(()) => self.take(agent, why),
            Err(limit) => self.refused.push((agent.clone(), limit)),
        }
    }

    /// Releases the agents that the limits do not allow.
    fn limit(&mut self, headroom: &mut ReservationHeadroom<'_>) {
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

    /// Releases the agents beyond `count`, unused ones first.
    fn shrink(&mut self, count: usize, is_used: impl Fn(&ObjectName) -> bool) {
        if self.agents.len() > count {
            let idle = |agent: &String| !is_used(&agent.as_str().into());
            self.agents.sort_by_cached_key(idle);
            self.agents.truncate(count);
            let agents = &self.agents;
            self.lacking
                .retain(|(lacking, _)| agents.iter().any(|agent| **agent == **lacking));
        }
    }

    /// Chooses agents whose foreign tasks can be evicted, fewest tasks first.
    fn clear_out(
        &mut self,
        cache: &ObjectCache,
        ledger: &Ledger,
        of: &CachedReservation,
        headroom: &mut ReservationHeadroom<'_>,
    ) {
        let missing = of.count.saturating_sub(self.agents.len());
        if missing == 0 {
            return;
        }
        let refused = self.refused.iter().enumerate();
        let busy =
            refused.filter(|(_, (_, why))| matches!(why, ReservationObstacle::ForeignTask(_)));
        let mut movable: Vec<(usize, usize)> = busy
            .filter_map(|(at, (agent, _))| {
                let count = agent_fit::movable(cache, ledger, of, agent)?;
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
        // Remove from the back, so that the remaining indexes stay valid.
        places.sort_unstable_by(|a, b| b.cmp(a));
        for at in places {
            let (agent, why) = self.refused.remove(at);
            self.take(&agent, why);
        }
    }
}

/// Whether any task or offer uses the reservation on this agent.
fn is_used(ledger: &Ledger, of: &CachedReservation, agent: &ObjectName) -> bool {
    let account = ledger.get(agent);
    account.is_some_and(|account| !account.charged(&Some(of.key.clone())).is_zero())
}
