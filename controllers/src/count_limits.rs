//! `CountLimit`: a `maxRunning` or a ResourceQuota that keeps new tasks from starting, whatever capacity is
//! free. A Mesos framework sees neither in its offers.

use std::sync::Arc;

use crate::fairness::Shares;
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectKeyExt, ObjectName};
use crate::object_cache::{ExceededQuota, ObjectCache, QuotaUsage};

/// A limit that is reached.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CountLimit<'a> {
    /// A pool, and its `maxRunning`.
    Cap(&'a ObjectName, usize),
    Quota(ExceededQuota<'a>),
}

/// Returns the limit that leaves a framework nothing to start, once its waiting launches have.
pub(crate) fn limit_on_offers<'a>(
    cache: &'a ObjectCache,
    shares: &'a Shares,
    framework: &CachedFramework,
    pool: &str,
) -> Option<CountLimit<'a>> {
    if let Some(entry) = cache.full_bound_task_entry(&framework.key.namespace) {
        return Some(CountLimit::Quota(entry));
    }
    if !framework.is_mesos {
        return None;
    }
    let key = &framework.key;
    let more = |level: &str| cache.waiting_in_pool(key, level) + 1;
    if let Some((level, cap)) = shares.exceeded_cap_after(pool, more) {
        return Some(CountLimit::Cap(level, cap));
    }
    if !cache.has_quota(&key.namespace) {
        return None;
    }
    let waiting = cache.waiting_usage(key);
    let exceeded = cache.exceeded_quota(&key.namespace, &QuotaUsage::smallest(), &waiting);
    exceeded.map(CountLimit::Quota)
}

/// Whether the framework could start nothing on the agent, because it has no executor there and its
/// other executors leave no place in a quota for a further one with a task.
pub(crate) fn lacks_place_for_executor(
    cache: &ObjectCache,
    framework: &ObjectKey,
    agent: &ObjectName,
) -> bool {
    let count = cache.executor_count(framework);
    if count == 0 {
        return false;
    }
    let Some(limit) = cache.task_count_limit(&framework.namespace) else {
        return false;
    };
    let is_own_executor =
        |task: &Arc<CachedTask>| task.is_executor() && task.framework == *framework;
    count + 2 > limit && !cache.tasks_on(agent).any(is_own_executor)
}

/// Returns the quota in which the unit has no place for as long as its framework's idle executors stay.
pub(crate) fn quota_held_by_executors<'a>(
    cache: &'a ObjectCache,
    unit: &[Arc<CachedTask>],
) -> Option<ExceededQuota<'a>> {
    let new = unit.iter().find(|task| task.is_executor())?;
    let exceeded = blocking_quota(cache, unit)?;
    let is_idle = |executor: &&Arc<CachedTask>| {
        let mut tasks = executor
            .agent
            .iter()
            .flat_map(|agent| cache.tasks_on(agent));
        !tasks.any(|task| {
            !task.is_executor()
                && task.framework == executor.framework
                && task.executor == executor.executor
        })
    };
    let mut idle = cache
        .executors_of(&new.framework)
        .filter(is_idle)
        .peekable();
    idle.peek()?;
    let usage = QuotaUsage::of(idle.chain(unit).map(Arc::as_ref));
    (usage.amount(exceeded.entry) > exceeded.entry.hard).then_some(exceeded)
}

/// Whether quotas are charged for the task only when it starts. A pending Task has been charged already.
pub(crate) fn needs_quota(task: &CachedTask) -> bool {
    let is_for_framework = || {
        task.key
            .placeholder_owner()
            .is_some_and(|(kind, _)| kind == "framework")
    };
    task.waiting_launch.is_some() || task.is_placeholder() && is_for_framework()
}

/// Returns the quota that would refuse a unit of these tasks. `ahead` returns what is about to be charged.
pub(crate) fn quota_in_way<'a>(
    cache: &'a ObjectCache,
    tasks: &[Arc<CachedTask>],
    ahead: impl FnOnce(&str) -> QuotaUsage,
) -> Option<ExceededQuota<'a>> {
    let first = tasks.first().filter(|task| needs_quota(task))?;
    let namespace = &first.key.namespace;
    if !cache.has_quota(namespace) {
        return None;
    }
    let wanted = QuotaUsage::of(tasks.iter().map(Arc::as_ref));
    cache.exceeded_quota(namespace, &wanted, &ahead(namespace))
}

/// Returns the quota that would refuse the unit between rounds, or for which it must wait.
pub(crate) fn blocking_quota<'a>(
    cache: &'a ObjectCache,
    tasks: &[Arc<CachedTask>],
) -> Option<ExceededQuota<'a>> {
    quota_in_way(cache, tasks, |_| QuotaUsage::default()).or_else(|| {
        let limit = cache.exceeded_bound_tasks(tasks, std::iter::empty())?;
        Some(limit.exceeded)
    })
}
