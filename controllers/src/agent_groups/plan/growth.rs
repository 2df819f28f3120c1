//! Chooses the group from which a plan gets a further agent.

use stoa_manifests::resources::Resources;

use super::{CapacityPlanner, ClassProgress, GroupEffect, TemplateMismatch};
use crate::agent_groups::demand::Sharing;
use crate::agent_groups::slot::{PlanSlot, SlotOrigin};
use crate::agent_groups::template;
use crate::model::{ObjectName, is_within};
use crate::placement::{ColocatedRequest, PlacementObstacle, PlacementRequest};

impl<'a> CapacityPlanner<'a> {
    /// Returns why the request may not make the group grow, whatever its template.
    pub(super) fn refusal(
        &self,
        group: usize,
        request: &PlacementRequest<'_>,
    ) -> Option<&'static str> {
        let mut rules = request
            .shapes
            .iter()
            .filter_map(|shape| shape.rules.as_ref());
        if rules.any(|rules| rules.revocable) {
            return Some("is not started for revocable work");
        }
        let pools = &self.views[group].group?.object.spec.pools;
        let is_listed =
            pools.is_empty() || pools.iter().any(|listed| is_within(request.pool, listed));
        (!is_listed).then_some("is started only for the pools that the group lists")
    }

    /// Returns the next new agent from this template. Each has its own name, which is a topology domain.
    pub(super) fn next_slot(&self, template: usize) -> PlanSlot<'a> {
        let (group, new) = &self.templates[template];
        let mut next = new.clone();
        next.agent.to_mut().name =
            format!("{}-{}", new.agent.name, self.plan.groups[*group].added).into();
        next
    }

    /// Adds a new agent of the best group that suits the request, and may grow.
    pub(super) fn open_slot(
        &mut self,
        wanted: (&ColocatedRequest<'_>, &PlacementRequest<'_>),
        progress: &mut ClassProgress,
    ) -> Option<usize> {
        for at in 0..self.templates.len() {
            let group = &self.templates[at].0;
            if let Some(why) = self.refusal(*group, wanted.1) {
                progress
                    .unsuited
                    .insert(*group, (TemplateMismatch::Policy, why.to_owned()));
                continue;
            }
            let new = &self.next_slot(at);
            let fit = new.check(self.cache, wanted, progress.sharing, self.now);
            if let Err(obstacle) = fit.and_then(|_| self.check_counts(new, wanted.1)) {
                let shortfalls = wanted.1.resources.fits_in(new.account.total()).err();
                let shortfall = shortfalls.and_then(|all| Some(all.first()?.to_string()));
                let constraint = obstacle
                    .message()
                    .map(|why| (TemplateMismatch::Constraint, why));
                let size = shortfall.map(|why| (TemplateMismatch::Size, why));
                progress
                    .unsuited
                    .extend(constraint.or(size).map(|why| (*group, why)));
                continue;
            }
            // The template is wrong about this task. Keeping the agent that shows it is cheaper than
            // starting and stopping others forever.
            if let Some(agent) = self.refusing_member(new, wanted, progress.sharing) {
                progress.obstacles.push((*group, GroupEffect::Unsuitable));
                self.plan.needed.insert(agent.clone());
                self.plan.mismatched.insert(*group, agent);
            } else if let Some(opened) = self.grow(at, progress) {
                return Some(opened);
            }
        }
        None
    }

    /// Returns an empty agent that was made from this template and does not take the request.
    fn refusing_member(
        &self,
        new: &PlanSlot<'_>,
        wanted: (&ColocatedRequest<'_>, &PlacementRequest<'_>),
        sharing: Sharing,
    ) -> Option<ObjectName> {
        let group = &new.agent.member.as_ref()?.group;
        let mut own = self
            .slots
            .iter()
            .take_while(|slot| slot.origin == SlotOrigin::Ready)
            .filter(|slot| {
                slot.agent
                    .member
                    .as_ref()
                    .is_some_and(|host| host.group == *group)
                    && slot.is_empty(self.cache)
                    && template::is_like(&slot.agent, &new.agent)
            });
        // Capacity that is held, or bound and not yet observed, says nothing about the template.
        let is_permanent = |obstacle| {
            !matches!(
                obstacle,
                PlacementObstacle::Held(_)
                    | PlacementObstacle::Booked(..)
                    | PlacementObstacle::Closed
                    | PlacementObstacle::GroupElsewhere
                    | PlacementObstacle::Maintenance(_)
            )
        };
        let found = own.find(|slot| {
            let mut bound = self.allocator.pending_bindings().tasks_on(&slot.agent.name);
            bound.all(|task| {
                self.cache
                    .tasks
                    .get(task)
                    .is_some_and(|task| task.is_daemon())
            }) && self
                .allocator
                .offers()
                .on_agent(&slot.agent.name)
                .all(|offer| offer.may_be_accepted() || offer.charged.is_zero())
                && slot
                    .check(self.cache, wanted, sharing, self.now)
                    .is_err_and(is_permanent)
        });
        found.map(|slot| slot.agent.name.clone())
    }

    /// Returns an unused starting or new agent that could keep a part of `short` free for guarantees.
    pub(super) fn spare_slot(
        &mut self,
        short: &Resources,
        request: &PlacementRequest<'_>,
        progress: &mut ClassProgress,
    ) -> Option<usize> {
        let helps = |slot: &PlanSlot<'_>| {
            slot.agent.taints.is_empty() && !Resources::min(slot.account.total(), short).is_zero()
        };
        let starting = self
            .slots
            .iter()
            .position(|slot| slot.origin != SlotOrigin::Ready && !slot.is_needed && helps(slot));
        starting.or_else(|| {
            (0..self.templates.len()).find_map(|at| {
                let (group, new) = &self.templates[at];
                (helps(new) && self.refusal(*group, request).is_none())
                    .then(|| self.grow(at, progress))?
            })
        })
    }

    /// Adds a slot from this template, unless its group may not grow.
    fn grow(&mut self, template: usize, progress: &mut ClassProgress) -> Option<usize> {
        let new = self.next_slot(template);
        let group = &self.templates[template].0;
        let outcome = &mut self.plan.groups[*group];
        if outcome.added >= self.views[*group].headroom() {
            progress.obstacles.push((*group, GroupEffect::Blocked));
            return None;
        }
        outcome.added += 1;
        self.slots.push(new);
        Some(self.slots.len() - 1)
    }
}
