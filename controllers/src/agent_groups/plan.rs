//! `CapacityPlanner`: places the waiting work, with the scheduler's own checks, on copies of the
//! agents' accounts. It opens a new agent for a task that fits on none.
//!
//! A gang is planned whole or not at all. Nothing is planned that a limit blocks.

mod growth;
mod place;
mod relocation;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::resources::{CPUS, MEM, Resources};

use super::demand::{Sharing, WaitingClass, WaitingKey, displaced_units, waiting_classes};
use super::ending_replicas::EndingReplicas;
use super::group::{GroupView, MemberStage};
use super::slot::{PlanSlot, SlotOrigin};
use super::split_gangs::SplitGang;
use super::template;
use crate::allocator::Allocator;
use crate::ledger::{PlannedCounts, has_gpus, self_and_ancestors};
use crate::model::{CachedAgent, CachedTask, ObjectName, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::placement::TopologyDomain;
use crate::preempt::Preemptor;
use crate::queue::{SchedulingQueue, SchedulingUnit};
use crate::time::UnixMillis;

/// Maximum number of units in a plan. The rest are planned once those have started.
const UNITS_MAX: usize = 50_000;

/// What the waiting work needs.
#[derive(Debug, Default)]
pub(super) struct CapacityPlan {
    /// For each group, in the order of the views.
    pub(super) groups: Vec<GroupOutcome>,
    /// The agents that the plan relies on.
    pub(super) needed: BTreeSet<ObjectName>,
    /// What each group, given by its index, does for a class.
    pub(super) effects: BTreeMap<WaitingKey, BTreeSet<(usize, GroupEffect)>>,
    /// For a class that no template suits: why not, by group.
    pub(super) unsuited: BTreeMap<WaitingKey, BTreeMap<usize, (TemplateMismatch, String)>>,
    /// By group: an empty agent that does not take work which its template suits.
    pub(super) mismatched: BTreeMap<usize, ObjectName>,
    /// The classes whose gang is planned in another domain.
    pub(super) moving: BTreeSet<WaitingKey>,
    /// The gangs that fit on the ready agents of another domain.
    pub(super) ready_to_move: Vec<SplitGang>,
    /// The number of checks of a task against an agent, as a measure of cost.
    pub(super) checks: u64,
}

/// What a group does for a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupEffect {
    Starting,
    /// Its template suits the class, but it may not grow.
    Blocked,
    /// Its template suits the class, but an agent made from it does not.
    Unsuitable,
}

/// How a group does not suit a class. An explanation names the groups that come closest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TemplateMismatch {
    Policy,
    Size,
    Constraint,
}

/// The part of a plan that concerns one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupOutcome {
    /// The number of agents to start.
    pub(super) added: usize,
    /// Whether work that suits the group is left without an agent.
    pub(super) has_unmet_demand: bool,
}

/// A class while it is planned.
struct ClassProgress {
    sharing: Sharing,
    /// For each request, the first slot that has not refused it. Free capacity only shrinks.
    cursors: Vec<(u64, Resources, usize)>,
    effects: BTreeSet<(usize, GroupEffect)>,
    /// What kept the last task from new agents.
    obstacles: Vec<(usize, GroupEffect)>,
    /// Why templates did not suit it.
    unsuited: BTreeMap<usize, (TemplateMismatch, String)>,
    /// The domain that a gang has to leave.
    excluded: Option<TopologyDomain>,
}

impl ClassProgress {
    const fn new(sharing: Sharing) -> Self {
        Self {
            sharing,
            cursors: Vec::new(),
            effects: BTreeSet::new(),
            obstacles: Vec::new(),
            unsuited: BTreeMap::new(),
            excluded: None,
        }
    }
}

/// Computes one plan.
pub(super) struct CapacityPlanner<'a> {
    cache: &'a ObjectCache,
    allocator: &'a Allocator,
    views: &'a [GroupView<'a>],
    now: UnixMillis,
    /// A new agent of each group, in order of preference.
    templates: Vec<(usize, PlanSlot<'a>)>,
    slots: Vec<PlanSlot<'a>>,
    /// What is planned for each pool and its descendants.
    planned: BTreeMap<ObjectName, Resources>,
    /// Likewise, the number of tasks.
    planned_tasks: BTreeMap<ObjectName, usize>,
    /// The waiting tasks that are planned, by namespace.
    planned_in_namespace: BTreeMap<ObjectName, Vec<Arc<CachedTask>>>,
    /// By pool: the part of its limit that replicas on ending hosts will leave to their successors.
    released: BTreeMap<ObjectName, Resources>,
    /// What the cluster would have free.
    free: Resources,
    counts: PlannedCounts,
    plan: CapacityPlan,
}

impl<'a> CapacityPlanner<'a> {
    pub(super) fn new(
        cache: &'a ObjectCache,
        allocator: &'a Allocator,
        views: &'a [GroupView<'a>],
        now: UnixMillis,
    ) -> Self {
        let groups = views
            .iter()
            .enumerate()
            .filter_map(|(at, view)| Some((at, view.group.filter(|group| !group.meta.deleting)?)));
        let mut templates: Vec<_> = groups
            .map(|(at, group)| {
                let slot = PlanSlot::expected(
                    allocator.ledger(),
                    template::new_agent(cache, group),
                    SlotOrigin::New(at),
                );
                let spec = &group.object.spec;
                let size = slot.account.total();
                (
                    (
                        views[at].failed_at(cache, now),
                        spec.borrowed,
                        Reverse(spec.priority),
                        has_gpus(size),
                        size.get(CPUS),
                        size.get(MEM),
                    ),
                    at,
                    slot,
                )
            })
            .collect();
        templates.sort_by_key(|(rank, at, _)| (*rank, *at));
        Self {
            templates: templates
                .into_iter()
                .map(|(_, at, slot)| (at, slot))
                .collect(),
            slots: Vec::new(),
            counts: PlannedCounts::default(),
            planned: BTreeMap::new(),
            planned_tasks: BTreeMap::new(),
            planned_in_namespace: BTreeMap::new(),
            released: BTreeMap::new(),
            free: allocator.ledger().free().clone(),
            plan: CapacityPlan {
                groups: vec![GroupOutcome::default(); views.len()],
                ..CapacityPlan::default()
            },
            cache,
            allocator,
            views,
            now,
        }
    }

    pub(super) fn run(
        mut self,
        waiting: (&SchedulingQueue, &Preemptor),
        replicas: &EndingReplicas<'_>,
        split: Vec<SplitGang>,
    ) -> CapacityPlan {
        if self.views.is_empty() && split.is_empty() {
            return self.plan;
        }
        let sizes = self.templates.iter().map(|(_, slot)| slot.account.total());
        let sizes: Vec<_> = sizes
            .map(|all| Resources::new([CPUS, MEM].map(|name| (name, all.get(name)))))
            .collect();
        let classes = waiting_classes(self.cache, self.allocator, waiting, &sizes);
        let displaced = displaced_units(self.cache, &replicas.without_successor);
        if !classes.is_empty() || !displaced.is_empty() {
            self.add_existing_agents(&displaced, &replicas.with_successor);
        }
        for task in &replicas.with_successor {
            if let Some(pool) = &task.pool {
                let sum = self.released.entry(pool.clone()).or_default();
                *sum = sum_scalars([&*sum, task.charged_resources()]);
            }
        }
        for unit in &displaced {
            self.plan_unit(unit, &mut ClassProgress::new(Sharing::Any));
        }
        for gang in split {
            self.plan_move(gang);
        }
        let mut budget = UNITS_MAX;
        classes
            .into_iter()
            .for_each(|class| self.plan_class(class, &mut budget));
        let needed = self
            .slots
            .iter()
            .filter(|slot| slot.is_needed && slot.agent.member.is_some());
        self.plan
            .needed
            .extend(needed.map(|slot| slot.agent.name.clone()));
        // A starved gang keeps its hold on an empty agent. If that were stopped, another would be
        // started for the tasks behind the gang, and would be held in turn.
        let starved = self.allocator.starvation().units().iter();
        let held = starved.flat_map(|unit| &unit.agents);
        self.plan.needed.extend(held.cloned());
        self.plan
    }

    /// Adds the ready agents, those of no group first, and then those that are starting.
    fn add_existing_agents(&mut self, displaced: &[SchedulingUnit], replicas: &[&Arc<CachedTask>]) {
        let cache = self.cache;
        let allocator = self.allocator;
        let ledger = self.allocator.ledger();
        let mut stopping: BTreeMap<&ObjectName, Vec<&CachedTask>> = BTreeMap::new();
        let displaced = displaced.iter().flat_map(|unit| &unit.tasks);
        // Their successors exist already, and may be unable to run beside them.
        let replicas = replicas.iter().copied();
        for task in cache.stopping_tasks().chain(displaced).chain(replicas) {
            task.agent
                .iter()
                .for_each(|agent| stopping.entry(agent).or_default().push(task));
        }
        let members = self.views.iter().flat_map(|view| &view.members);
        let starting = members.filter(|(_, stage)| *stage == MemberStage::Starting);
        let starting: BTreeSet<_> = starting.map(|(agent, _)| &agent.name).collect();
        // An ending agent takes nothing, but its tasks leave their domains.
        let open = cache.agents.iter().filter(|agent| {
            ledger.account(&agent.name).is_open() && !starting.contains(&agent.name)
                || agent.ends_at().is_some() && stopping.contains_key(&agent.name)
        });
        let mut open: Vec<&CachedAgent> = open.map(|agent| &**agent).collect();
        open.sort_by_key(|agent| (agent.is_borrowed(), agent.member.is_some()));
        for agent in open {
            let leaving = stopping.get(&agent.name).map_or(&[][..], Vec::as_slice);
            for task in leaving {
                self.counts.record(task, self.slots.len(), -1);
            }
            let slot = PlanSlot::ready(allocator, agent, leaving);
            let released = slot
                .account
                .free(&None)
                .saturating_sub(&ledger.account(&agent.name).free(&None));
            if slot.account.is_open() {
                self.free = sum_scalars([&self.free, &released]);
            }
            self.slots.push(slot);
        }
        for (at, new) in &self.templates {
            let view = &self.views[*at];
            let origin = SlotOrigin::Starting(*at);
            let starting = view.members.iter().filter(|(agent, stage)| {
                *stage == MemberStage::Starting && !allocator.is_retiring(&agent.name)
            });
            let starting = starting
                .filter_map(|(agent, _)| Some(template::once_ready(cache, view.group?, agent)));
            let unseen = view.state.requested.keys().map(|name| CachedAgent {
                name: name.clone(),
                ..CachedAgent::clone(&new.agent)
            });
            self.slots.extend(
                starting
                    .chain(unseen)
                    .map(|agent| PlanSlot::expected(ledger, agent, origin)),
            );
        }
    }

    fn plan_class(&mut self, class: WaitingClass<'_>, budget: &mut usize) {
        if self.plan.moving.contains(&class.key) {
            return;
        }
        let mut progress = ClassProgress::new(class.sharing);
        for alternatives in class.units.take(*budget) {
            *budget -= 1;
            progress.obstacles.clear();
            if !alternatives
                .iter()
                .any(|unit| self.plan_unit(unit, &mut progress))
            {
                for (group, effect) in progress.obstacles.drain(..) {
                    self.plan.groups[group].has_unmet_demand |= effect == GroupEffect::Blocked;
                    progress.effects.insert((group, effect));
                }
                if progress.effects.is_empty() && !progress.unsuited.is_empty() {
                    self.plan
                        .unsuited
                        .insert(class.key.clone(), progress.unsuited);
                }
                break;
            }
        }
        if !progress.effects.is_empty() {
            self.plan.effects.insert(class.key, progress.effects);
        }
    }

    /// Plans the unit in the first of its framework's pools in which that is possible.
    fn plan_unit(&mut self, unit: &SchedulingUnit, progress: &mut ClassProgress) -> bool {
        let cache = self.cache;
        let ledger = self.allocator.ledger();
        let shares = self.allocator.shares();
        let framework = unit
            .tasks
            .first()
            .and_then(|task| cache.queued_framework(&task.framework));
        let Some((framework, members)) = framework
            .filter(|framework| !framework.meta.deleting)
            .zip(unit.members(ledger.total()))
        else {
            return false;
        };
        let total = unit.total();
        // A displaced task is charged already.
        let waiting = unit.tasks.iter().filter(|task| !task.is_active());
        let requested = sum_scalars(waiting.map(|task| &task.shape.resources));
        let is_waiting = unit.tasks.iter().all(|task| !task.is_active());
        let count = if is_waiting { unit.running_count() } else { 0 };
        if is_waiting && self.exceeds_quota(unit) {
            return false;
        }
        for name in SchedulingQueue::candidate_pools(cache, shares, ledger.total(), framework, unit)
        {
            let released = self.released.get(&name).cloned().unwrap_or_default();
            let added = requested.saturating_sub(&released);
            let more = |level: &str| count + self.planned_tasks.get(level).unwrap_or(&0);
            let is_allowed = shares.within_limits_after(&name, &added, &self.planned)
                && (count == 0 || shares.exceeded_cap_after(&name, more).is_none())
                && (!framework.is_reservation()
                    || shares
                        .within_limits_with_reserved(ledger, &name, None, &total)
                        .is_ok());
            if !is_allowed {
                continue;
            }
            let Some(pool) = cache.pools.get(&name) else {
                continue;
            };
            if let Some(used) = self.place_unit(unit, &members, pool, progress) {
                let groups = used
                    .into_iter()
                    .filter_map(|at| match self.slots[at].origin {
                        SlotOrigin::Starting(group) | SlotOrigin::New(group) => {
                            Some((group, GroupEffect::Starting))
                        }
                        SlotOrigin::Ready => None,
                    });
                progress.effects.extend(groups);
                for level in self_and_ancestors(&name) {
                    let sum = self.planned.entry(level.into()).or_default();
                    *sum = sum.saturating_add(&added);
                    *self.planned_tasks.entry(level.into()).or_default() += count;
                }
                self.released
                    .insert(name, released.saturating_sub(&requested));
                self.free = self.free.saturating_sub(&total);
                for task in unit.tasks.iter().filter(|_| is_waiting) {
                    let planned = self.planned_in_namespace.entry(task.key.namespace.clone());
                    planned.or_default().push(Arc::clone(task));
                }
                return true;
            }
        }
        false
    }

    /// Whether the unit would have to wait for its quota's `pods`, even with more agents.
    fn exceeds_quota(&self, unit: &SchedulingUnit) -> bool {
        let first = unit.tasks.first();
        let planned = first.and_then(|task| self.planned_in_namespace.get(&task.key.namespace));
        let ahead = planned.map_or(&[][..], Vec::as_slice).iter();
        let ahead = ahead.map(Arc::as_ref);
        (self.cache.exceeded_bound_tasks(&unit.tasks, ahead)).is_some()
    }
}
