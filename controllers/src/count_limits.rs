//! `CountLimit`: a `maxRunning` or a ResourceQuota that keeps new tasks from starting, whatever capacity is
//! free. A Mesos framework sees neither in its offers.

use std::sync::Arc;

use crate::fairness::Shares;
use crate::model::{CachedFramework, CachedTask, ObjectName};
use crate::object_cache::{ExceededQuota, ObjectCache, QuotaUsage};

/// A limit that is reached.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CountLimit<'a> {
    /// A pool, and its `maxRunning`.
    Cap(&'a ObjectName, usize),
    Quota(ExceededQuota<'a>),
}

/// Returns the limit that leaves a Mesos framework nothing to start, once its waiting launches have.
pub(crate) fn limit_on_offers<'a>(
    cache: &'a ObjectCache,
    shares: &'a Shares,
    framework: &CachedFramework,
    pool: &str,
) -> Option<CountLimit<'a>> {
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

/// Like [`quota_in_way`], between rounds.
pub(crate) fn blocking_quota<'a>(
    cache: &'a ObjectCache,
    tasks: &[Arc<CachedTask>],
) -> Option<ExceededQuota<'a>> {
    quota_in_way(cache, tasks, |_| QuotaUsage::default())
}
