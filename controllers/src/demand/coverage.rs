//! `OfferCoverage`: which waiting units fit in a framework's offers, by the check that an accept must pass.

use stoa_manifests::resources::Resources;

use crate::ledger::{Ledger, StarvedId};
use crate::model::ObjectName;
use crate::object_cache::ObjectCache;
use crate::placement::{
    ColocatedRequest, HoldBypass, OfferedCapacity, PackingResult, PackingSlot, check_fit, pack,
};
use crate::queue::{SchedulingUnit, TaskClass};
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// Resources that are offered, or were.
#[derive(Debug)]
pub(super) struct OfferedSlot {
    pub agent: ObjectName,
    pool: ObjectName,
    pub capacity: OfferedCapacity,
    /// The classes of the units that have taken a part.
    pub classes: Vec<TaskClass>,
}

impl OfferedSlot {
    pub(super) fn new(offer: &TrackedOffer, left: &Resources) -> Self {
        Self {
            agent: offer.target.agent.clone(),
            pool: offer.pool.clone(),
            capacity: offer.capacity(left),
            classes: Vec::new(),
        }
    }

    /// Whether the member of a unit could be launched with what is left. Its ports must be a part of that,
    /// because most schedulers use no others.
    pub(super) fn fits(
        &self,
        (cache, ledger): (&ObjectCache, &Ledger),
        unit: &SchedulingUnit,
        member: &ColocatedRequest<'_>,
        now: UnixMillis,
    ) -> bool {
        let is_elsewhere = member
            .chosen_agent()
            .is_some_and(|chosen| *chosen != self.agent);
        if is_elsewhere || !member.is_within(&self.capacity.left) {
            return false;
        }

        // The agent may have been closed or removed since the offer. Then only the size counts.
        // Otherwise a group that has removed a declined agent would start another like it.
        let account = ledger.account(&self.agent);
        if !account.is_open() && !account.is_only_cordoned {
            return true;
        }
        let agent = cache.agents.get(&self.agent);
        let Some((agent, pool)) = agent.zip(cache.pools.get(&self.pool)) else {
            return true;
        };
        let run_time = cache.run_time_of(&self.pool);
        let bypass = HoldBypass {
            guarantees: true,
            daemons: true,
            starved: unit
                .tasks
                .iter()
                .take(1)
                .map(|task| StarvedId {
                    framework: task.framework.clone(),
                    rank: 0,
                })
                .collect(),
            delays_by: unit.run_duration(run_time),
            evictable_at: None,
            ends_at: unit.ends_at(run_time, now),
            leaves_at: unit.leaves_at(run_time, true, now),
            stops_at: unit.stops_at(run_time, now),
        };
        let mut request = member.placement(cache, pool, &bypass);
        request.offered = Some(&self.capacity);
        check_fit(cache, agent, account, &request, now).is_ok()
    }
}

/// What a framework's offers have left after the units so far.
pub(super) struct OfferCoverage<'a> {
    pub cache: &'a ObjectCache,
    pub ledger: &'a Ledger,
    pub slots: Vec<OfferedSlot>,
    pub now: UnixMillis,
}

impl OfferCoverage<'_> {
    /// Subtracts the unit from the first offers that fit it. Returns false if they do not.
    pub(super) fn take(&mut self, unit: &SchedulingUnit) -> bool {
        if self.slots.is_empty() {
            return false;
        }
        let Some(members) = unit.members(self.ledger.total()) else {
            return false;
        };
        if self.assign(unit, &members, &[]) {
            return true;
        }
        if members.len() == 1 {
            return false;
        }
        let state = (self.cache, self.ledger);
        let slots = self.slots.iter().filter_map(|slot| {
            let agent = state.0.agents.get(&slot.agent)?;
            let fits = |member: &ColocatedRequest<'_>| slot.fits(state, unit, member, self.now);
            PackingSlot::new(agent, slot.capacity.left.without_ports(), &members, fits)
        });
        let packed = pack(&members, &Vec::from_iter(slots));
        matches!(packed, PackingResult::Packed(agents) if self.assign(unit, &members, &agents))
    }

    /// Gives each member the first offer that fits it, on its agent in `agents` if it has one; all or none.
    fn assign(
        &mut self,
        unit: &SchedulingUnit,
        members: &[ColocatedRequest<'_>],
        agents: &[&ObjectName],
    ) -> bool {
        let state = (self.cache, self.ledger);
        let mut trial = state.1.affinity_trial();
        let mut taken = Vec::new();
        let mut left = Vec::from_iter(members.iter().enumerate());
        let mut before = usize::MAX;
        // A member may fit once those after it are placed.
        while left.len() < before {
            before = left.len();
            left.retain(|(at, member)| {
                let found = self.slots.iter_mut().enumerate().find(|(_, slot)| {
                    agents.get(*at).is_none_or(|agent| **agent == slot.agent)
                        && slot.fits(state, unit, member, self.now)
                });
                let Some((index, slot)) = found else {
                    return true;
                };
                let rest = slot
                    .capacity
                    .left
                    .saturating_sub(&member.with_static_ports());
                taken.push((index, std::mem::replace(&mut slot.capacity.left, rest)));
                if members.len() > 1
                    && let Some(agent) = state.0.agents.get(&slot.agent)
                {
                    member
                        .tasks
                        .iter()
                        .for_each(|task| trial.add(&agent.name, task));
                }
                false
            });
        }
        for (index, earlier) in taken.into_iter().rev() {
            let slot = &mut self.slots[index];
            if !left.is_empty() {
                slot.capacity.left = earlier;
            } else if slot.classes.last() != Some(&unit.class) {
                slot.classes.push(unit.class.clone());
            }
        }
        left.is_empty()
    }
}
