//! `SchedulingUnit`: the tasks that are placed together or not at all.

use std::cmp::Reverse;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{RunTime, Scheduler};
use stoa_manifests::resources::{CPUS, Milli, Resources};

use super::TaskClass;
use crate::model::{
    CachedFramework, CachedPool, CachedTask, ObjectKeyExt, ObjectName, sum_scalars, with_cpus,
};
use crate::object_cache::{ObjectCache, VictimRank};
use crate::placement::ColocatedRequest;
use crate::time::UnixMillis;

/// The unit of scheduling: one task, or all tasks of a gang.
#[derive(Clone, Debug)]
pub struct SchedulingUnit {
    /// The class that the unit's tasks belong to.
    pub class: TaskClass,
    /// The tasks.
    pub tasks: Vec<Arc<CachedTask>>,
    /// Whether all tasks must share one agent.
    pub colocated: bool,
    /// The agent that runs the rest of the group, if the unit must go there.
    pub pinned_agent: Option<ObjectName>,
}

impl SchedulingUnit {
    /// Returns the unit of one independent task.
    #[must_use]
    pub(crate) fn single(class: &TaskClass, task: &Arc<CachedTask>) -> Self {
        Self {
            class: class.clone(),
            tasks: vec![Arc::clone(task)],
            colocated: false,
            pinned_agent: None,
        }
    }

    /// Like [`Self::single`]. A waiting launch starts with its Mesos task group and its executor, and has no
    /// unit while one of them is missing.
    pub(super) fn of_task(
        cache: &ObjectCache,
        class: &TaskClass,
        task: &Arc<CachedTask>,
    ) -> Option<Self> {
        let mut unit = Self::single(class, task);
        if task.waiting_launch.is_some() {
            unit.tasks = cache.launch_unit(task)?;
            unit.colocated = unit.tasks.len() > 1;
        }
        Some(unit)
    }

    /// For a placeholder whose size is a guess, returns the unit with a quarter less, in whole CPUs.
    #[must_use]
    pub(crate) fn smaller_guess(&self) -> Option<Self> {
        let mut task = CachedTask::clone(self.tasks.first().filter(|task| task.is_guess)?);
        let size = &mut Arc::make_mut(&mut task.shape).resources;
        let cpus =
            Milli::from_units(size.get(CPUS).get() * 3 / 4_000).filter(|cpus| !cpus.is_zero())?;
        for (name, amount) in with_cpus(size, cpus).scalars() {
            size.set(name, amount);
        }
        Some(Self::single(&self.class, &Arc::new(task)))
    }

    /// Returns the unit with requests for revocable CPUs, if it may have those in this pool.
    #[must_use]
    pub(crate) fn on_revocable_cpus(&self, pool: &CachedPool) -> Option<Self> {
        if self.total().get(CPUS).is_zero() {
            return None;
        }
        let tasks = self.tasks.iter().map(|task| {
            let has_opted_in = pool.is_revocable || !VictimRank::from_task(task).non_revocable;

            // A critical task must not lose its CPUs. One task that does not qualify rules out its gang.
            // The accept of a waiting launch has decided on its kind of CPUs.
            let is_eligible = !task.is_placeholder()
                && !task.shape.is_critical()
                && task.waiting_launch.is_none();
            (has_opted_in && is_eligible)
                .then(|| task.with_request(task.shape.resources.clone().into_revocable()))
        });
        Some(Self {
            tasks: tasks.collect::<Option<_>>()?,
            ..self.clone()
        })
    }

    /// Whether it stands for what a framework or a reservation wants.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.tasks.first().is_some_and(|task| task.is_placeholder())
    }

    /// Whether an external scheduler has chosen an agent for each task, to which the allocator is to bind it.
    pub(crate) fn is_chosen(&self) -> bool {
        self.tasks.iter().all(|task| task.choice.is_some()) && !self.requests_offer()
    }

    /// Whether an external scheduler has asked for an offer of a certain agent for some task.
    pub(crate) fn requests_offer(&self) -> bool {
        let mut choices = self.tasks.iter().filter_map(|task| task.choice.as_ref());
        choices.any(|choice| choice.as_offer)
    }

    /// Whether the allocator binds the unit once it has placed it, instead of offering or holding its capacity.
    pub(crate) fn is_bound_directly(&self, framework: &CachedFramework) -> bool {
        match framework.scheduler {
            Scheduler::Builtin => !framework.is_reservation(),
            Scheduler::External => self.is_chosen(),
        }
    }

    /// Returns the unit as it would be without its scheduler's choices.
    pub(crate) fn without_choices(mut self) -> Self {
        for task in &mut self.tasks {
            if task.choice.is_some() {
                Arc::make_mut(task).choice = None;
            }
        }
        self
    }

    /// Whether all tasks are critical Pods.
    #[must_use]
    pub(crate) fn is_critical(&self) -> bool {
        self.tasks.iter().all(|task| task.shape.is_critical())
    }

    /// Returns the scalars that all tasks request together.
    #[must_use]
    pub(crate) fn total(&self) -> Resources {
        sum_scalars(self.tasks.iter().map(|task| &task.shape.resources))
    }

    /// Returns what needs an agent each, largest share of `cluster` first. Returns `None` if a
    /// request is invalid, a claim is blocked, or tasks that must share an agent need the same port.
    #[must_use]
    pub(crate) fn members(&self, cluster: &Resources) -> Option<Vec<ColocatedRequest<'_>>> {
        let is_blocked = |task: &Arc<CachedTask>| {
            task.request_error.is_some()
                || task.shape.blocked_claim().is_some()
                || task.waiting_launch.is_some() && task.outdated
        };
        if self.tasks.iter().any(is_blocked) {
            return None;
        }
        let pinned = self.pinned_agent.as_ref();
        let mut tasks: Vec<&Arc<CachedTask>> = self.tasks.iter().collect();
        if self.colocated || tasks.len() == 1 {
            return Some(vec![ColocatedRequest::new(tasks, pinned)?]);
        }
        tasks.sort_by_cached_key(|task| {
            let share = task.shape.resources.dominant_share(cluster);
            (Reverse(share.map(|(_, share)| share)), task.shape.id)
        });
        tasks
            .into_iter()
            .map(|task| ColocatedRequest::new(vec![task], pinned))
            .collect()
    }

    /// Returns how long its longest task would run in a pool with these limits, if that is known.
    #[must_use]
    pub(crate) fn run_duration(&self, pool: RunTime) -> Option<Span> {
        Some(self.ends_at(pool, UnixMillis::EPOCH)? - UnixMillis::EPOCH)
    }

    /// Returns when it began to wait.
    #[must_use]
    pub(crate) fn wait_start(&self) -> UnixMillis {
        let starts = self.tasks.iter().map(|task| task.wait_start());
        starts.min().unwrap_or(UnixMillis::EPOCH)
    }

    /// Returns when all tasks would have ended if they started now in a pool with these limits, if that
    /// is known.
    #[must_use]
    pub(crate) fn ends_at(&self, pool: RunTime, now: UnixMillis) -> Option<UnixMillis> {
        self.latest(now, |task| task.run_duration_in(pool))
    }

    /// Likewise, returns when all would be gone for a reservation. See [`CachedTask::stay`].
    #[must_use]
    pub(crate) fn leaves_at(
        &self,
        pool: RunTime,
        by_eviction: bool,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        self.latest(now, |task| task.stay(pool, by_eviction))
    }

    /// Likewise, returns when all would be gone if they were evicted at once.
    #[must_use]
    pub(crate) fn stops_at(&self, pool: RunTime, now: UnixMillis) -> Option<UnixMillis> {
        self.latest(now, |task| Some(task.stop_duration_in(pool)))
    }

    fn latest(
        &self,
        now: UnixMillis,
        length: impl Fn(&CachedTask) -> Option<Span>,
    ) -> Option<UnixMillis> {
        let mut tasks = self.tasks.iter();
        tasks.try_fold(now, |latest, task| {
            Some(latest.max(now.saturating_add(length(task)?)))
        })
    }

    /// Returns the number of its tasks that count against `maxRunning`. Executors do not, and a reservation runs none.
    #[must_use]
    pub(crate) fn running_count(&self) -> usize {
        let owner = self
            .tasks
            .first()
            .and_then(|task| task.key.placeholder_owner());
        match owner {
            Some(("reservation", _)) => 0,
            Some(_) | None => self.tasks.iter().filter(|task| !task.is_executor()).count(),
        }
    }

    /// Returns the lowest priority among the tasks.
    #[must_use]
    pub(crate) fn priority(&self) -> i32 {
        self.tasks
            .iter()
            .map(|task| task.priority)
            .min()
            .unwrap_or_default()
    }
}
