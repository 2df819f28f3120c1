//! Finds the agents on which one waiting task or gang will fit first, as tasks end and reservations
//! expire. Those are the agents to hold. `allocator/forecast.rs` also counts the work ahead.

use std::collections::BTreeMap;

use stoa_manifests::resources::Resources;

use super::runs::{ExpectedRun, ExpectedRuns, StartEstimate};
use crate::fairness::Shares;
use crate::ledger::{AgentAccount, Ledger, is_within};
use crate::model::{
    CachedPool, ObjectKey, ObjectKeyExt, ObjectName, ReservationHold, TaskShape, sum_scalars,
};
use crate::object_cache::ObjectCache;
use crate::placement::{
    ColocatedRequest, GangTopology, HoldBypass, PackingResult, PackingSlot, check_suitability, pack,
};
use crate::time::UnixMillis;

/// Number of suitable agents that a search considers, least loaded first, besides one for each
/// member of a gang.
const AGENTS_MAX: usize = 64;

/// Maximum number of agents on which a gang is packed to find out whether it can ever fit.
const EMPTY_AGENTS_MAX: usize = 1_024;

/// When and where a unit will fit.
#[derive(Clone, Debug)]
pub(crate) struct EarliestFit {
    /// The scalars that it needs on each agent.
    pub agents: BTreeMap<ObjectName, Resources>,
    /// When the agents have them free and the pool's limits allow it.
    pub start: StartEstimate,
    /// Whether a limit is in the way.
    pub is_limited: bool,
    /// Whether nothing has to end for it, besides tasks that it may evict at once.
    pub is_immediate: bool,
}

/// A waiting unit, and the state that the search reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarliestFitInput<'a> {
    pub cache: &'a ObjectCache,
    pub runs: &'a ExpectedRuns<'a>,
    pub ledger: &'a Ledger,
    pub shares: &'a Shares,
    pub pool: &'a CachedPool,
    pub members: &'a [ColocatedRequest<'a>],
    pub bypass: &'a HoldBypass,
    /// Whether the unit may wait for the end of a reservation that has yet to start. Nothing is held
    /// for so long.
    pub awaits_bookings: bool,
    /// Whether a task without a known end may be taken to end before one with a known end.
    pub trusts_guesses: bool,
    pub now: UnixMillis,
}

impl<'a> EarliestFitInput<'a> {
    /// Returns the earliest fit on the least loaded agents, or `None` if the unit would not fit on
    /// them even if all tasks ended. `work` is increased by the number of tasks examined.
    pub(crate) fn earliest(&self, work: &mut usize) -> Option<EarliestFit> {
        self.earliest_on(self.ledger.by_load().map(|(_, agent)| agent), work)
    }

    /// Whether [`Self::earliest`] considers every agent.
    pub(crate) fn sees_all_agents(&self) -> bool {
        self.cache.agents.len() <= AGENTS_MAX
    }

    /// Like [`Self::earliest`], on the given agents.
    pub(super) fn earliest_on(
        &self,
        agents: impl Iterator<Item = &'a ObjectName>,
        work: &mut usize,
    ) -> Option<EarliestFit> {
        let empty = self.empty_slots(agents);
        let running = empty.iter().enumerate().flat_map(|(at, slot)| {
            let account = self.ledger.account(&slot.agent.name);
            let runs = self.runs.on(&slot.agent.name).into_iter();
            let competing = runs.filter(move |run| self.competes(account, run));
            competing.map(move |run| (run.end, at, run.resources))
        });
        let expiring = empty.iter().enumerate().flat_map(|(at, slot)| {
            let holds = self.holds_of_others(self.ledger.account(&slot.agent.name));
            holds.filter_map(move |(held, expires_at)| {
                Some((StartEstimate::At(expires_at?), at, held))
            })
        });
        let mut running: Vec<(StartEstimate, usize, &Resources)> =
            running.chain(expiring).collect();
        running
            .sort_by_key(|(end, ..)| (!self.trusts_guesses && end.known_at().is_none(), end.at()));
        *work += empty.len() + running.len();
        let pack_after = |ended: usize| {
            let mut slots = empty.clone();
            for (_, at, taken) in running.iter().skip(ended) {
                slots[*at].free = slots[*at].free.saturating_sub(taken);
            }
            match pack(self.members, &slots) {
                PackingResult::Packed(agents) => Some(agents),
                PackingResult::Impossible | PackingResult::Undecided => None,
            }
        };
        let counts: Vec<usize> = (0..running.len()).collect();
        let ended = counts.partition_point(|ended| pack_after(*ended).is_none());
        let mut agents: BTreeMap<ObjectName, Resources> = BTreeMap::new();
        for (agent, member) in pack_after(ended)?.into_iter().zip(self.members) {
            let sum = agents.entry(agent.clone()).or_default();
            *sum = sum.saturating_add(&member.resources.without_ports());
        }
        // Of the tasks that end by then, those that the unit fits beside need not be waited for.
        let mut spare: Vec<Resources> = empty.iter().map(|slot| slot.free.clone()).collect();
        let mut start = StartEstimate::At(self.now);
        for (index, (end, at, taken)) in running.into_iter().enumerate().rev() {
            let Some(needed) = agents.get(&empty[at].agent.name) else {
                continue;
            };
            let less = spare[at].saturating_sub(taken);
            if index >= ended || less.contains(needed) {
                spare[at] = less;
            } else {
                start = start.and(end);
            }
        }
        let excess = self
            .shares
            .limit_excess(&self.pool.name, &sum_scalars(agents.values()));
        let mut limits = excess
            .iter()
            .map(|(level, excess)| self.limit_clears(level, excess, work));
        let start = limits.try_fold(start, |start, clears| Some(start.and(clears?)))?;
        Some(EarliestFit {
            is_immediate: ended == 0 || self.needs_only_evictions(&start, &agents),
            agents,
            start,
            is_limited: !excess.is_empty(),
        })
    }

    fn needs_only_evictions(
        &self,
        start: &StartEstimate,
        agents: &BTreeMap<ObjectName, Resources>,
    ) -> bool {
        let now = StartEstimate::At(self.now);
        let mut runs = agents.keys().flat_map(|agent| self.runs.on(agent));
        *start == now && runs.all(|run| run.end != now || run.awaits_eviction)
    }

    fn empty_slots(&self, agents: impl Iterator<Item = &'a ObjectName>) -> Vec<PackingSlot<'a>> {
        // The least loaded agents may all be in different domains.
        let count = match GangTopology::of(self.members) {
            Some(_) => usize::MAX,
            None => AGENTS_MAX + self.members.len(),
        };
        agents
            .filter_map(|agent| self.empty_slot(agent))
            .take(count)
            .collect()
    }

    /// Returns what the agent would have for the unit if it were empty.
    fn empty_slot(&self, name: &'a ObjectName) -> Option<PackingSlot<'a>> {
        let agent = self.cache.agents.get(name)?;
        let account = self.ledger.get(name)?;
        let pool = &self.pool.name;
        if !account.is_open() || account.excluding_reservation(pool).is_some() {
            return None;
        }
        let permanent = self
            .holds_of_others(account)
            .filter(|(_, expires_at)| expires_at.is_none());
        let capacity = account
            .total()
            .saturating_sub(&sum_scalars(permanent.map(|(held, _)| held)));
        let capacity = match self.required_reservation() {
            Some(key) => (account.beyond_reservation(&key, &capacity))
                .saturating_add(&account.holds().get(&key)?.resources),
            None => capacity,
        };
        let capacity = if self.awaits_bookings {
            self.bypass.leave_soft_holds(account, pool, &capacity)
        } else {
            self.bypass.leave(account, pool, &capacity)
        };
        PackingSlot::new(agent, capacity, self.members, |member| {
            let request = member.placement(self.cache, self.pool, self.bypass);
            // No task that ends brings the agent nearer to those that the member must join.
            let is_apart = |shape: &&TaskShape| {
                let found = account
                    .with_topology_counts(self.cache, shape, |counts| counts.is_apart(agent));
                found == Some(true)
            };
            check_suitability(agent, account, &request).is_ok()
                && !(request.has_task_affinity() && request.shapes.iter().any(is_apart))
        })
    }

    /// Returns the reserved resources that the unit may not use, each with the time from which it may.
    fn holds_of_others(
        &self,
        account: &'a AgentAccount,
    ) -> impl Iterator<Item = (&'a Resources, Option<UnixMillis>)> {
        let is_reservation = self
            .members
            .iter()
            .flat_map(|member| &member.tasks)
            .any(|task| task.framework.placeholder_owner().is_some());
        let is_others = move |pool: &str| is_reservation || !is_within(&self.pool.name, pool);
        let holds = account.holds().iter();
        let others = holds.filter(move |(key, held)| {
            !held.pool.is_empty()
                && (is_reservation || !self.may_use(key, held))
                && self.required_reservation().is_none()
        });
        let bookings = if self.awaits_bookings {
            Some(account.bookings_before(self.bypass.leaves_at))
        } else {
            None
        };
        let booked = bookings.into_iter().flatten().map(move |booking| {
            let reservation = self.cache.reservations.get(&booking.reservation);
            let usable_at = reservation.and_then(|reservation| {
                if is_others(&reservation.pool) {
                    reservation.expires_at
                } else {
                    reservation.starts_at
                }
            });
            (account.taken_by(booking), usable_at)
        });
        let held = others.map(|(key, held)| {
            let reservation = self.cache.reservations.get(key);
            (
                &held.resources,
                reservation.and_then(|reservation| reservation.expires_at),
            )
        });
        held.chain(booked)
    }

    /// Whether the task's resources would be available to the unit once it ends.
    fn competes(&self, account: &AgentAccount, run: &ExpectedRun<'_>) -> bool {
        if let Some(required) = self.required_reservation() {
            return run.reservation == Some(&required);
        }
        let held = run
            .reservation
            .and_then(|key| account.holds().get_key_value(key));
        held.is_none_or(|(key, held)| self.may_use(key, held))
    }

    fn may_use(&self, key: &ObjectKey, held: &ReservationHold) -> bool {
        let mut tasks = self.members.iter().flat_map(|member| &member.tasks);
        let framework = tasks.clone().next().map(|task| &task.framework);
        held.serves(&self.pool.name, framework)
            && tasks.any(|task| task.shape.may_use_reservation(key, held.task.as_ref()))
    }

    /// Returns the only Reservation in which all tasks of the unit run, if they name one.
    fn required_reservation(&self) -> Option<ObjectKey> {
        let tasks = self.members.iter().flat_map(|member| &member.tasks);
        let mut named = tasks.map(|task| task.shape.required_reservation());
        let first = named.next()??;
        named
            .all(|other| other.as_ref() == Some(&first))
            .then_some(first)
    }

    /// Returns when tasks of the pool `level` will have released `excess`.
    fn limit_clears(
        &self,
        level: &str,
        excess: &Resources,
        work: &mut usize,
    ) -> Option<StartEstimate> {
        let agents = self.runs.agents().into_iter();
        let runs = agents.flat_map(|agent| self.runs.on(agent));
        let runs = runs.inspect(|_| *work += 1);
        let inside = runs.filter(|run| run.pool.is_some_and(|pool| is_within(pool, level)));
        let ends = inside.map(|run| (run.end, run.resources));
        let mut ends: Vec<(StartEstimate, &Resources)> = ends.collect();
        ends.sort_by_key(|(end, _)| end.at());
        let mut left = excess.clone();
        let mut start = StartEstimate::At(self.now);
        for (end, released) in ends {
            let less = left.saturating_sub(released);
            if less != left {
                (left, start) = (less, start.and(end));
            }
            if left.is_zero() {
                return Some(start);
            }
        }
        None
    }
}

/// Returns false if the gang would not fit even if all agents were open and empty.
#[must_use]
pub(crate) fn can_ever_fit(
    cache: &ObjectCache,
    ledger: &Ledger,
    pool: &CachedPool,
    members: &[ColocatedRequest<'_>],
) -> bool {
    let slots = cache.agents.iter().filter_map(|agent| {
        let account = ledger.account(&agent.name);
        PackingSlot::new(agent, account.total().clone(), members, |member| {
            check_suitability(
                agent,
                account,
                &member.placement(cache, pool, HoldBypass::NONE),
            )
            .is_ok()
        })
    });
    let slots: Vec<PackingSlot<'_>> = slots.take(EMPTY_AGENTS_MAX).collect();
    slots.len() == EMPTY_AGENTS_MAX || pack(members, &slots) != PackingResult::Impossible
}
