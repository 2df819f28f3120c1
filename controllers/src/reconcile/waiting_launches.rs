//! Ends the waiting launches that will not start, so that their frameworks launch them elsewhere.
//!
//! One is dropped if its agent is gone or draining, its executor or another task of its group has ended, or
//! its spec was changed, or if idle executors of its framework keep it out of a quota. It is also dropped once it has been *stuck* for [`STUCK_MAX`].
//!
//! It is stuck while no limit explains its wait. Other work may take every place that a limit frees, so it is
//! also stuck from when that happens while its agent has no room for it. It is not while earlier launches of
//! its framework start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::lifecycle::{self, TaskState};

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::count_limits::{blocking_quota, quota_held_by_executors};
use crate::model::{CachedTask, ObjectKey, ObjectName, WaitingLaunch, is_within};
use crate::object_cache::{CacheChange, ObjectCache, QuotaUsage};
use crate::placement::{ColocatedRequest, HoldBypass, check_fit};
use crate::time::{PausedDeadlines, UnixMillis};
use crate::tracked_offers::TrackedOffer;
use crate::txn;

/// Long enough for most batch tasks in its way to end. Its framework may get no offers meanwhile.
const STUCK_MAX: Span = Span::from_mins(5);

/// Some executors exit soon after their last task. The others stay until their framework ends.
const IDLE_EXECUTOR_MAX: Span = Span::from_secs(30);

/// The interval between checks. Nothing is dropped at its first one, because the watch may not have shown
/// the rest of its accept yet.
const CHECK_INTERVAL: Span = Span::from_secs(2);

/// Checks all waiting launches at intervals.
#[derive(Debug, Default)]
pub(super) struct WaitingLaunchReconciler {
    /// Since when this leader has seen each one stuck.
    stuck_since: BTreeMap<ObjectKey, UnixMillis>,
    starts: RecentStarts,
    next_check: UnixMillis,
}

/// What has started since the last check.
#[derive(Debug, Default)]
struct RecentStarts {
    pools: BTreeSet<ObjectName>,
    namespaces: BTreeSet<ObjectName>,
    /// By framework, when the oldest of its waiting launches among them was queued.
    oldest_launch_us: BTreeMap<ObjectKey, i64>,
}

impl Reconciler for WaitingLaunchReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now: UnixMillis) {
        let CacheChange::Task(delta) = change else {
            return;
        };
        if cache.waiting_launches().next().is_none() {
            return;
        }
        let old = delta.old.as_deref();
        let new = delta.new.as_deref();
        let waited = old.filter(|old| old.waiting_launch.is_some() && old.is_pending());
        let started =
            new.filter(|new| new.agent.is_some() && old.is_none_or(|old| old.agent.is_none()));
        if let Some(task) = started {
            self.starts.record(task, waited.is_some());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let cache = cluster.cache;
        let mut result = ReconcileResult::default();
        if cache.waiting_launches().next().is_none() {
            *self = Self::default();
            return result;
        }
        if self.next_check <= now {
            self.next_check = now + CHECK_INTERVAL;
            result.writes.extend(self.check_all(&cluster, now));
        }
        result.wake_at = Some(self.next_check);
        result
    }
}

impl WaitingLaunchReconciler {
    fn check_all(
        &mut self,
        cluster: &ReconcileContext<'_>,
        now: UnixMillis,
    ) -> Vec<ReconcileWrite> {
        let cache = cluster.cache;
        let before = std::mem::take(&mut self.stuck_since);
        let starts = std::mem::take(&mut self.starts);
        let mut writes = Vec::new();
        for task in cache.waiting_launches() {
            let Some(launch) = task.waiting_launch.as_deref() else {
                continue;
            };
            let since = before.get(&task.key).copied();
            let (timeout, message) = match obstacle(cache, task, launch) {
                Some(message) => (CHECK_INTERVAL, message),
                None if let Some(message) = executors_in_way(cache, task) => {
                    (IDLE_EXECUTOR_MAX, message)
                }
                None if starts.is_stuck(cluster, task, launch, since.is_some(), now) => {
                    let agent = &launch.agent;
                    let text = format!(
                        "it waited for a limit, and then could not start on agent {agent} within {STUCK_MAX}"
                    );
                    (STUCK_MAX, text)
                }
                None => continue,
            };
            let since = since.unwrap_or(now);
            self.stuck_since.insert(task.key.clone(), since);
            let deadline = cache.recovery.deadline(HoldScope::Cluster, since, timeout);
            if deadline.is_some_and(|at| at <= now)
                && cluster.pending_bindings.get(&task.key).is_none()
            {
                writes.push(drop_launch(task, &message, now));
            }
        }
        writes
    }
}

impl RecentStarts {
    fn record(&mut self, task: &CachedTask, has_waited: bool) {
        self.pools.extend(task.pool.clone());
        self.namespaces.insert(task.key.namespace.clone());
        if has_waited {
            let oldest = self
                .oldest_launch_us
                .entry(task.framework.clone())
                .or_insert(i64::MAX);
            *oldest = task.queued_us.min(*oldest);
        }
    }

    fn is_stuck(
        &self,
        cluster: &ReconcileContext<'_>,
        task: &Arc<CachedTask>,
        launch: &WaitingLaunch,
        was_stuck: bool,
        now: UnixMillis,
    ) -> bool {
        let ReconcileContext { cache, shares, .. } = *cluster;
        let started = self.oldest_launch_us.get(&task.framework);
        // An executor stays for as long as one of its tasks does.
        if task.is_executor() || started.is_some_and(|queued_us| *queued_us < task.queued_us) {
            return false;
        }
        let unit = cache.launch_unit(task).unwrap_or_default();
        let count = unit.iter().filter(|task| !task.is_executor()).count();

        let is_passed_over = if let Some(exceeded) = blocking_quota(cache, &unit) {
            let usage = QuotaUsage::of(unit.iter().map(Arc::as_ref));
            if usage.amount(exceeded.entry) > exceeded.entry.hard {
                return true;
            }
            self.namespaces.contains(&task.key.namespace)
        } else if let Some((level, cap)) = shares.exceeded_cap(&launch.pool, count)
            && count <= cap
        {
            self.pools.iter().any(|pool| is_within(pool, level))
        } else {
            return true;
        };
        let is_closed = !cluster.ledger.account(&launch.agent).is_open();
        is_closed || (was_stuck || is_passed_over) && !has_room(cluster, &unit, launch, now)
    }
}

/// Returns why the launch cannot start any more.
fn obstacle(cache: &ObjectCache, task: &Arc<CachedTask>, launch: &WaitingLaunch) -> Option<String> {
    let name = &launch.agent;
    let cause = match cache.agents.get(name) {
        Some(agent) if agent.drain.is_some() => format!("agent {name} is being drained"),
        Some(_) => match cache.launch_unit(task) {
            None if task.is_executor() => "its tasks have ended".to_owned(),
            None if cache.is_in_broken_group(task) => "a task of its group has ended".to_owned(),
            None => "its executor has ended".to_owned(),
            Some(_) if task.outdated => "its spec was changed".to_owned(),
            Some(_) => return None,
        },
        None => format!("agent {name} is gone"),
    };
    Some(format!("it waited for a limit, and {cause}"))
}

/// Returns a message if the launch needs a new executor, and its framework's idle ones fill a quota.
fn executors_in_way(cache: &ObjectCache, task: &Arc<CachedTask>) -> Option<String> {
    // An executor stays for as long as one of its tasks does.
    if task.is_executor() {
        return None;
    }
    let exceeded = quota_held_by_executors(cache, &cache.launch_unit(task)?)?;
    Some(format!(
        "it needs a new executor, and the framework's idle executors leave no place for that in {} of ResourceQuota {}",
        exceeded.entry.name, exceeded.quota.key.name
    ))
}

/// Whether the unit would fit on its agent without the offers there.
fn has_room(
    cluster: &ReconcileContext<'_>,
    unit: &[Arc<CachedTask>],
    launch: &WaitingLaunch,
    now: UnixMillis,
) -> bool {
    let cache = cluster.cache;
    let fits = || {
        let member = ColocatedRequest::new(unit.iter().collect(), None)?;
        let request = member.placement(cache, cache.pools.get(&launch.pool)?, HoldBypass::NONE);
        let account = cluster.ledger.account(&launch.agent);
        let freed = TrackedOffer::account_without(account, cluster.offers.on_agent(&launch.agent));
        let agent = cache.agents.get(&launch.agent)?;
        check_fit(
            cache,
            agent,
            freed.as_ref().unwrap_or(account),
            &request,
            now,
        )
        .ok()
    };
    fits().is_some()
}

fn drop_launch(task: &CachedTask, message: &str, now: UnixMillis) -> ReconcileWrite {
    let state = TaskState::Dropped;
    let reason = "LaunchDropped";
    let at = txn::condition_time(now);
    let status = json!({
        "state": state,
        "source": "Controller",
        "reason": reason,
        "message": message,
        "finishedAt": txn::format_micro_time(now),
        "waiting": Value::Null,
        "conditions": lifecycle::terminal_conditions(state, Some(reason), Some(message), Some(&at)),
    });
    ReconcileWrite::status_if_unchanged(task, &status)
}
