//! Plans the move of a split gang to another domain, if its own cannot take the members that wait.

use std::sync::Arc;

use stoa_manifests::kinds::agent_group::HostProvisioning;

use super::{CapacityPlanner, ClassProgress};
use crate::agent_groups::demand::Sharing;
use crate::agent_groups::slot::{PlanSlot, SlotOrigin};
use crate::agent_groups::split_gangs::SplitGang;
use crate::model::CachedTask;
use crate::queue::{SchedulingUnit, TaskClass};

impl CapacityPlanner<'_> {
    /// Plans the whole gang outside its domain. If that fails, its waiting members are planned like
    /// other work.
    pub(super) fn plan_move(&mut self, gang: SplitGang) {
        if self.can_stay(&gang) != Some(false) {
            return;
        }
        let mark = self.counts.mark();
        for task in &gang.running {
            if let Some(at) = self.ensure_slot(task) {
                self.counts.record(task, at, -1);
            }
        }
        let mut progress = ClassProgress::new(Sharing::Any);
        progress.excluded = Some(gang.domain.clone());
        let whole = gang_unit(gang.waiting.iter().chain(&gang.running));
        if !self.plan_unit(&whole, &mut progress) {
            self.counts.undo(mark);
            return;
        }
        self.plan.moving.extend(gang.classes.iter().cloned());
        if progress.effects.is_empty() {
            self.plan.ready_to_move.push(gang);
        } else {
            let effects = gang.classes.into_iter();
            let effects = effects.map(|class| (class, progress.effects.clone()));
            self.plan.effects.extend(effects);
        }
    }

    /// Whether the waiting members fit in the gang's domain, without a group that lacks stock.
    fn can_stay(&mut self, gang: &SplitGang) -> Option<bool> {
        let cache = self.cache;
        let pool = cache.pools.get(gang.running.first()?.pool.as_ref()?)?;
        let unit = gang_unit(gang.waiting.iter());
        let members = unit.members(self.allocator.ledger().total())?;
        let mut progress = ClassProgress::new(Sharing::Any);
        let mut undo = self.checkpoint();
        let used = self.place_all(&unit, &members, pool, &mut progress, &mut undo);
        let fits = used.is_some_and(|used| !used.iter().any(|at| self.lacks_stock(*at)));
        self.roll_back(undo, &mut progress);
        Some(fits)
    }

    /// Whether the slot is a future agent of a group whose last start has failed. Such a group has a
    /// starting host between its backoffs, perhaps for most of the time.
    fn lacks_stock(&self, slot: usize) -> bool {
        let view = match self.slots[slot].origin {
            SlotOrigin::Ready => return false,
            SlotOrigin::Starting(group) | SlotOrigin::New(group) => &self.views[group],
        };
        let backoff = view.state.backoff.as_ref();
        view.failed_at(self.cache, self.now).is_some()
            && backoff.is_some_and(|backoff| backoff.reason != HostProvisioning::HOST_ENDED)
    }

    /// Returns the slot of the task's agent. A closed agent has none until its task has to leave.
    fn ensure_slot(&mut self, task: &CachedTask) -> Option<usize> {
        let cache = self.cache;
        let agent = cache.agents.get(task.agent.as_ref()?)?;
        let known = self
            .slots
            .iter()
            .position(|slot| slot.agent.name == agent.name);
        known.or_else(|| {
            self.slots.push(PlanSlot::ready(self.allocator, agent, &[]));
            Some(self.slots.len() - 1)
        })
    }
}

fn gang_unit<'t>(tasks: impl Iterator<Item = &'t Arc<CachedTask>>) -> SchedulingUnit {
    SchedulingUnit {
        class: TaskClass::Shape((0, 0)),
        tasks: tasks.cloned().collect(),
        colocated: false,
        pinned_agent: None,
    }
}
