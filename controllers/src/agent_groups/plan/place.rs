//! Places one task or gang on the agents of a plan. A gang that needs one domain is tried in each.

use std::collections::BTreeSet;

use stoa_manifests::resources::Resources;

use super::{CapacityPlanner, ClassProgress, GroupOutcome};
use crate::agent_groups::slot::{PlanSlot, SlotOrigin};
use crate::model::{CachedPool, sum_scalars};
use crate::placement::{
    ColocatedRequest, GangTopology, PlacementObstacle, PlacementRequest, TopologyDomain,
};
use crate::queue::SchedulingUnit;

/// Maximum number of domains without a group that are tried for a gang.
const DOMAINS_MAX: usize = 32;

/// The state from which a unit's placement is undone.
pub(super) struct PlanUndo<'a> {
    slot_count: usize,
    changed: Vec<(usize, PlanSlot<'a>)>,
    groups: Vec<GroupOutcome>,
    free: Resources,
    counts: usize,
}

/// What a placement costs. Fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PlanCost {
    /// The position of the least preferred template that it uses.
    template: Option<usize>,
    added: usize,
    /// The number of members that wait for a host.
    waiting: usize,
}

impl<'a> CapacityPlanner<'a> {
    /// Places all members or none, and returns their slots.
    pub(super) fn place_unit(
        &mut self,
        unit: &SchedulingUnit,
        members: &[ColocatedRequest<'_>],
        pool: &CachedPool,
        progress: &mut ClassProgress,
    ) -> Option<Vec<usize>> {
        let excluded = progress.excluded.clone();
        let is_allowed = |domain: &TopologyDomain| {
            excluded
                .as_ref()
                .is_none_or(|excluded| !domain.is_within(excluded))
        };
        let confined = GangTopology::of(members).and_then(|topology| {
            let best = topology.levels().filter_map(|keys| {
                let costs = self
                    .domains(keys, members)
                    .into_iter()
                    .filter(is_allowed)
                    .filter_map(|domain| {
                        let confined = topology.confine(members, domain);
                        Some((self.cost_of(unit, &confined, pool, progress)?, confined))
                    });
                costs.min_by_key(|(cost, _)| *cost)
            });
            // The gang starts as soon as it fits anywhere, so a preference justifies no further host.
            best.min_by_key(|(cost, _)| cost.added)
        });
        if confined.is_none() && excluded.is_some() {
            return None;
        }
        let members = confined.as_ref().map_or(members, |(_, members)| members);
        let mut undo = self.checkpoint();
        let used = self.place_all(unit, members, pool, progress, &mut undo);
        if used.is_none() {
            self.roll_back(undo, progress);
        }
        used
    }

    /// Returns the domains of the templates, and some in which agents have free capacity.
    fn domains(&self, keys: &[&str], members: &[ColocatedRequest<'_>]) -> BTreeSet<TopologyDomain> {
        let new = (0..self.templates.len()).map(|at| self.next_slot(at));
        let mut all: BTreeSet<_> = new
            .filter_map(|slot| TopologyDomain::of(&slot.agent, keys))
            .collect();
        let count_max = all.len() + DOMAINS_MAX;
        let smallest = members.last().map(|member| &member.resources);
        for slot in self.slots.iter().rev() {
            if all.len() < count_max && smallest.is_some_and(|request| slot.may_fit(request)) {
                all.extend(TopologyDomain::of(&slot.agent, keys));
            }
        }
        all
    }

    /// Places the members, and takes that back.
    fn cost_of(
        &mut self,
        unit: &SchedulingUnit,
        members: &[ColocatedRequest<'_>],
        pool: &CachedPool,
        progress: &mut ClassProgress,
    ) -> Option<PlanCost> {
        let mut undo = self.checkpoint();
        let used = self.place_all(unit, members, pool, progress, &mut undo);
        let has_grown =
            |(group, _): &(usize, _)| self.plan.groups[*group].added > undo.groups[*group].added;
        let cost = used.map(|used| PlanCost {
            template: self.templates.iter().rposition(has_grown),
            added: self.slots.len() - undo.slot_count,
            waiting: used
                .iter()
                .filter(|at| self.slots[**at].origin != SlotOrigin::Ready)
                .count(),
        });
        self.roll_back(undo, progress);
        cost
    }

    pub(super) fn checkpoint(&self) -> PlanUndo<'a> {
        PlanUndo {
            slot_count: self.slots.len(),
            changed: Vec::new(),
            groups: self.plan.groups.clone(),
            free: self.free.clone(),
            counts: self.counts.mark(),
        }
    }

    pub(super) fn roll_back(&mut self, undo: PlanUndo<'a>, progress: &mut ClassProgress) {
        for (at, slot) in undo.changed.into_iter().rev() {
            self.slots[at] = slot;
        }
        self.slots.truncate(undo.slot_count);
        self.plan.groups = undo.groups;
        self.free = undo.free;
        self.counts.undo(undo.counts);
        progress.cursors.clear();
    }

    /// Updates the counts of the request's rules with what has been planned.
    fn prepare_counts(
        &mut self,
        wanted: (&ColocatedRequest<'_>, &PlacementRequest<'_>),
        progress: &ClassProgress,
    ) {
        let mut counts = std::mem::take(&mut self.counts);
        for shape in &wanted.1.shapes {
            let possible = self.templates.iter().filter(|(group, new)| {
                let view = &self.views[*group];
                view.headroom() > 0
                    && view.failed_at(self.cache, self.now).is_none()
                    && self.refusal(*group, wanted.1).is_none()
                    && new
                        .check(self.cache, wanted, progress.sharing, self.now)
                        .is_ok()
            });
            let possible = possible.map(|(_, new)| &*new.agent);
            let state = (self.cache, self.allocator.ledger());
            let applied = counts.prepare(state, shape, |at| &*self.slots[at].agent, possible);
            self.plan.checks += applied as u64;
        }
        self.counts = counts;
    }

    /// Checks the rules that count other tasks.
    pub(super) fn check_counts(
        &self,
        slot: &PlanSlot<'_>,
        request: &PlacementRequest<'_>,
    ) -> Result<(), PlacementObstacle> {
        let mut shapes = request.shapes.iter();
        let admitted = shapes.try_for_each(|shape| self.counts.admits(shape, &slot.agent));
        admitted.map_err(PlacementObstacle::InterTaskAffinity)
    }

    /// Places every member. Then takes further agents until the unit leaves what is guaranteed to
    /// other pools. Returns the slots.
    pub(super) fn place_all(
        &mut self,
        unit: &SchedulingUnit,
        members: &[ColocatedRequest<'_>],
        pool: &CachedPool,
        progress: &mut ClassProgress,
        undo: &mut PlanUndo<'a>,
    ) -> Option<Vec<usize>> {
        let run_time = self.cache.run_time_of(&pool.name);
        let mut bypass = self
            .allocator
            .starvation()
            .own_bypass(unit, run_time, self.now);
        // What is kept free for a guarantee can move to a new agent.
        bypass.guarantees = true;
        let mut used = Vec::new();
        let requests = members
            .iter()
            .map(|member| (member, member.placement(self.cache, pool, &bypass)));
        let mut requests: Vec<_> = requests.collect();
        // An affinity may be to another member.
        requests.sort_by_key(|(_, request)| request.has_task_affinity());
        for (member, request) in requests {
            self.prepare_counts((member, &request), progress);
            let at = self
                .find_slot((member, &request), progress)
                .or_else(|| self.open_slot((member, &request), progress))?;
            let source = self.slots[at]
                .check(self.cache, (member, &request), progress.sharing, self.now)
                .ok()?;
            self.take_slot(at, undo);
            self.slots[at].add(member, &source, progress.sharing);
            for task in &member.tasks {
                self.counts.record(task, at, 1);
            }
            used.push(at);
        }
        let shares = self.allocator.shares();
        let total = unit.total();
        while shares.has_unmet_guarantees() && !unit.is_critical() {
            let excess = shares.withheld_excess(&pool.name, &self.free, &total);
            if excess.is_zero() {
                break;
            }
            let at = self.spare_slot(
                &excess,
                &members.first()?.placement(self.cache, pool, &bypass),
                progress,
            )?;
            self.take_slot(at, undo);
            used.push(at);
        }
        Some(used)
    }

    /// Makes the plan rely on a slot, whose capacity then counts as free if it is not ready yet.
    fn take_slot(&mut self, at: usize, undo: &mut PlanUndo<'a>) {
        let slot = &mut self.slots[at];
        undo.changed.push((at, slot.clone()));
        if !std::mem::replace(&mut slot.is_needed, true) && slot.origin != SlotOrigin::Ready {
            self.free = sum_scalars([&self.free, slot.account.total()]);
        }
    }

    fn find_slot(
        &mut self,
        wanted: (&ColocatedRequest<'_>, &PlacementRequest<'_>),
        progress: &mut ClassProgress,
    ) -> Option<usize> {
        let id = wanted.1.shapes.first()?.id;
        let resources = wanted.1.resources;
        let known = progress
            .cursors
            .iter()
            .position(|(cursor_id, size, _)| *cursor_id == id && size == resources);
        let first = known.map_or(0, |at| progress.cursors.swap_remove(at).2);
        let may_return = wanted
            .1
            .shapes
            .iter()
            .any(|shape| self.counts.may_admit_later(shape));
        let first = if may_return { 0 } else { first };
        let is_allowed = |slot: &PlanSlot<'_>| match slot.origin {
            SlotOrigin::Ready => true,
            SlotOrigin::Starting(group) | SlotOrigin::New(group) => {
                self.refusal(group, wanted.1).is_none()
            }
        };
        let fits = |slot: &PlanSlot<'_>| {
            slot.may_fit(resources)
                && is_allowed(slot)
                && self.check_counts(slot, wanted.1).is_ok()
                && slot
                    .check(self.cache, wanted, progress.sharing, self.now)
                    .is_ok()
        };
        let found = self.slots[first..]
            .iter()
            .position(fits)
            .map(|at| first + at);
        let last = found.unwrap_or(self.slots.len());
        self.plan.checks += (last - first + 1) as u64;
        progress.cursors.push((id, resources.clone(), last));
        found
    }
}
