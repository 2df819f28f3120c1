//! Chooses the agents for a reservation.

use std::sync::Arc;

use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::AgentPhase;

use super::advance::displacing_booking;
use super::agent_fit::{self, ReservationShortfall};
use super::headroom::ReservationHeadroom;
use super::nested::ReservationOrigin;
use super::obstacle::ReservationObstacle;
use crate::demand::{GuaranteeHeadroom, reservation_owner};
use crate::ledger::{Ledger, is_within};
use crate::model::{CachedAgent, CachedReservation, ObjectName};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileContext;
use crate::time::UnixMillis;

/// The agents chosen for a reservation, and the reasons why the other agents were not chosen.
#[derive(Debug, Default)]
pub(super) struct ReservationChoice {
    /// The chosen agents.
    pub(super) agents: Vec<String>,
    /// Number of previously chosen agents that no longer exist.
    pub(super) lost: usize,
    /// Chosen agents that cannot provide all the reserved resources, each with the reason.
    pub(super) lacking: Vec<(ObjectName, ReservationObstacle)>,
    /// Agents that were not chosen, and why.
    pub(super) rejected: Vec<(ObjectName, ReservationObstacle)>,
    /// An error that prevents the reservation from holding any agent.
    pub(super) error: Option<String>,
    /// Whether neither the reservation's pool nor any of its descendants exists.
    pub(super) is_pool_missing: bool,
    /// Why its placeholder waits.
    pub(super) waiting: Option<Explanation>,
}

/// Keeps the previously chosen agents while they satisfy the current spec, and adds others. An agent that
/// lacks capacity is replaced, unless the reservation is in use on that agent or was planned there.
pub(super) fn choose(
    cluster: &ReconcileContext<'_>,
    (reservation, origin): (&CachedReservation, &ReservationOrigin<'_>),
    choice: &mut ReservationChoice,
    now: UnixMillis,
) {
    let cache = cluster.cache;
    let ledger = &*cluster.ledger;
    let spare = choice.keep_chosen(cache, ledger, (reservation, origin), now);
    choice.waiting = cluster
        .demands
        .explanation(&reservation_owner(&reservation.key))
        .cloned();
    choice.shrink(reservation.count, |agent| {
        is_used(ledger, reservation, agent)
    });
    let mut headroom = ReservationHeadroom::new(cluster, reservation);
    choice.enforce_limits(&mut headroom);
    let is_new = reservation.takes_new_resources();
    // Most passes add no agent, and need not read all reservations.
    let mut guarantees = None;
    let mut check_guarantees = |agent: &str| {
        let read = || GuaranteeHeadroom::new(cache, ledger, reservation, reservation.period());
        let fits = !is_new || guarantees.get_or_insert_with(read).admit(agent);
        fits.then_some(()).ok_or(ReservationObstacle::Guaranteed)
    };
    for agent in candidates(cache, reservation) {
        if choice.agents.len() >= reservation.count {
            break;
        }
        if reservation.all_agents().any(|known| *known == *agent.name) {
            continue;
        }
        match agent_fit::check_candidate(cache, ledger, reservation, origin, agent)
            .and_then(|()| check_guarantees(&agent.name))
            .and_then(|()| headroom.admit(&agent.name))
        {
            Ok(()) => choice.agents.push(agent.name.to_string()),
            Err(obstacle) => choice.rejected.push((agent.name.clone(), obstacle)),
        }
    }
    for (agent, obstacle) in spare {
        if choice.agents.len() < reservation.count {
            choice.add_within_limits(&mut headroom, &agent, obstacle);
        }
    }
    if reservation.exclusive && reservation.drain {
        choice.choose_by_eviction(cache, ledger, reservation, &mut headroom);
    }
}

/// Returns all agents, those with a taint that the pool does not tolerate last. Only tasks with
/// tolerations of their own could use a reservation there.
pub(super) fn candidates<'a>(
    cache: &'a ObjectCache,
    reservation: &CachedReservation,
) -> impl Iterator<Item = &'a Arc<CachedAgent>> {
    let tolerations = cache
        .pools
        .get(&reservation.pool)
        .map_or(&[][..], |pool| &pool.tolerations);
    [true, false].into_iter().flat_map(move |is_tolerated| {
        cache.agents.iter().filter(move |agent| {
            agent
                .properties()
                .check_taints(&[tolerations], true)
                .is_ok()
                == is_tolerated
        })
    })
}

/// Returns false for a pool that the namespace may not use, whose existence is not its concern.
pub(super) fn is_pool_missing(cache: &ObjectCache, reservation: &CachedReservation) -> bool {
    let pool = &reservation.pool;
    cache.pools.get(pool).is_none()
        && !cache.pools.iter().any(|other| is_within(&other.name, pool))
        && cache
            .pool_denied(&reservation.key.namespace, pool)
            .is_none()
}

/// Whether the reservation holds agents although it has expired or may not use its pool, or holds more than a
/// pool's limit allows, or what another reservation has booked.
pub(super) fn holds_too_much(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    now: UnixMillis,
) -> bool {
    if reservation.meta.deleting && reservation.has_expired(now) {
        return reservation.all_agents().next().is_some();
    }
    if reservation.status.agents.is_empty() {
        return false;
    }
    let mut headroom = ReservationHeadroom::new(cluster, reservation);
    let mut agents = reservation.status.agents.iter();
    ReservationOrigin::resolve(cluster.cache, reservation).is_err()
        || agents.any(|agent| {
            let account = cluster.ledger.account(&agent.as_str().into());
            displacing_booking(cluster.cache, (agent, account), reservation, now).is_some()
                || headroom.admit(agent).is_err()
        })
}

impl ReservationChoice {
    /// Takes over the previously chosen agents. Returns those that are used only if no better agent
    /// exists.
    fn keep_chosen(
        &mut self,
        cache: &ObjectCache,
        ledger: &Ledger,
        (reservation, origin): (&CachedReservation, &ReservationOrigin<'_>),
        now: UnixMillis,
    ) -> Vec<(ObjectName, ReservationObstacle)> {
        let mut spare = Vec::new();
        for name in reservation.all_agents() {
            let Some(agent) = cache.agents.get(name) else {
                self.lost += 1;
                continue;
            };
            let account = ledger.account(&agent.name);
            if let Some(first) = displacing_booking(cache, (name, account), reservation, now) {
                let obstacle = ReservationObstacle::Booked(first.reservation.clone(), first.period);
                self.rejected.push((agent.name.clone(), obstacle));
                continue;
            }
            let is_planned = reservation
                .status
                .planned
                .iter()
                .any(|planned| planned.name == name);
            match agent_fit::check_chosen(cache, ledger, reservation, origin, agent) {
                Ok(()) if is_planned && agent.phase == AgentPhase::Registering => {
                    spare.push((agent.name.clone(), ReservationObstacle::Starting))
                }
                Ok(()) => self.agents.push(name.to_owned()),
                Err(ReservationShortfall::Permanent(obstacle)) => {
                    self.rejected.push((agent.name.clone(), obstacle))
                }
                Err(ReservationShortfall::Unreachable) if is_planned => {
                    spare.push((agent.name.clone(), ReservationObstacle::Unreachable))
                }
                Err(ReservationShortfall::Unreachable) => {
                    self.add_lacking(&agent.name, ReservationObstacle::Unreachable)
                }
                // Keep the agent if the reservation is in use on it, or if the tasks that block the
                // reservation are being evicted.
                Err(ReservationShortfall::Temporary(obstacle))
                    if is_used(ledger, reservation, &agent.name)
                        || reservation.drain
                        || is_planned =>
                {
                    self.add_lacking(&agent.name, obstacle);
                }
                Err(ReservationShortfall::Temporary(obstacle)) => {
                    spare.push((agent.name.clone(), obstacle))
                }
            }
        }
        spare
    }

    /// Chooses an agent that cannot provide all the reserved resources yet.
    pub(super) fn add_lacking(&mut self, agent: &ObjectName, obstacle: ReservationObstacle) {
        self.agents.push(agent.to_string());
        self.lacking.push((agent.clone(), obstacle));
    }

    /// Like `add_lacking`, but rejects the agent if choosing it would exceed a pool's limit.
    fn add_within_limits(
        &mut self,
        headroom: &mut ReservationHeadroom<'_>,
        agent: &ObjectName,
        obstacle: ReservationObstacle,
    ) {
        match headroom.admit(agent) {
            Ok(()) => self.add_lacking(agent, obstacle),
            Err(limit) => self.rejected.push((agent.clone(), limit)),
        }
    }

    /// Releases the chosen agents that would make a pool exceed its limit.
    fn enforce_limits(&mut self, headroom: &mut ReservationHeadroom<'_>) {
        for agent in std::mem::take(&mut self.agents) {
            match headroom.admit(&agent) {
                Ok(()) => self.agents.push(agent),
                Err(limit) => {
                    self.lacking.retain(|(lacking, _)| **lacking != *agent);
                    self.rejected.push((agent.as_str().into(), limit));
                }
            }
        }
    }

    /// Releases chosen agents until at most `count` remain. Agents on which the reservation is
    /// unused are released first.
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

    /// Chooses agents that can be freed by evicting the tasks from outside the reservation's pool.
    /// Agents that need the fewest evictions are chosen first.
    fn choose_by_eviction(
        &mut self,
        cache: &ObjectCache,
        ledger: &Ledger,
        reservation: &CachedReservation,
        headroom: &mut ReservationHeadroom<'_>,
    ) {
        let missing = reservation.count.saturating_sub(self.agents.len());
        if missing == 0 {
            return;
        }
        let refused = self.rejected.iter().enumerate();
        let busy = refused
            .filter(|(_, (_, obstacle))| matches!(obstacle, ReservationObstacle::ForeignTask(_)));
        let mut movable: Vec<(usize, usize)> = busy
            .filter_map(|(at, (agent, _))| {
                let count = agent_fit::evictions_needed(cache, ledger, reservation, agent)?;
                Some((count, at))
            })
            .collect();
        movable.sort_unstable();
        let mut indexes = Vec::new();
        for (_, at) in movable {
            if indexes.len() >= missing {
                break;
            }
            let Some((agent, obstacle)) = self.rejected.get_mut(at) else {
                break;
            };
            match headroom.admit(agent) {
                Ok(()) => indexes.push(at),
                Err(limit) => *obstacle = limit,
            }
        }
        // Remove from the back, so that the remaining indexes stay valid.
        indexes.sort_unstable_by(|a, b| b.cmp(a));
        for at in indexes {
            let (agent, obstacle) = self.rejected.remove(at);
            self.add_lacking(&agent, obstacle);
        }
    }
}

/// Whether any task or offer uses the reservation on this agent.
fn is_used(ledger: &Ledger, reservation: &CachedReservation, agent: &ObjectName) -> bool {
    let account = ledger.get(agent);
    account.is_some_and(|account| !account.charged(&Some(reservation.key.clone())).is_zero())
}
