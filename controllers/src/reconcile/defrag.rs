//! Executes defragmentation plans: moves tasks of pools that enable `defragment`, so that a larger
//! task fits, and empties the under-used hosts of groups that set `consolidateAfter`.
//!
//! One plan runs at a time. The freed capacity is held until all moved tasks are placed elsewhere,
//! and then released for the pending task.

use std::collections::BTreeMap;

use manifests::kinds::recovery::HoldScope;
use manifests::resources::Resources;

use super::pending_evictions::PendingEvictions;
use super::{ReconcileContext, ReconcileResult, Reconciler};
use crate::defrag::{DefragMove, DefragSearch};
use crate::effect::WriteOutcome;
use crate::evict::EvictionCause;
use crate::ledger::Ledger;
use crate::model::{CachedTask, ObjectKey, ObjectName, ObjectRef, ReservationHold};
use crate::object_cache::{CacheChange, ObjectCache};

/// Interval between searches, long enough for a new task to be placed if it fits anywhere.
const SEARCH_INTERVAL_MS: u64 = 10_000;

/// Timeout of a defragmentation plan. After it, the capacity held on the agent is released, even if
/// the tasks to be moved are still running on that agent.
const PLAN_TIMEOUT_MS: u64 = 120_000;

/// Minimum time between two defragmentation plans for the same pending task or host.
const COOLDOWN_MS: u64 = 600_000;

/// Executes defragmentation plans.
#[derive(Debug, Default)]
pub(super) struct DefragReconciler {
    evictions: PendingEvictions,
    /// Whether any task, agent, pool or budget changed since the last search for a plan.
    dirty: bool,
    /// Earliest time of the next search for a plan. `None` until the first search is scheduled.
    next_ms: Option<u64>,
    active_plan: Option<ActiveDefragPlan>,
    /// For each task or agent that had a plan, the time until which it gets no new plan.
    cooldowns: BTreeMap<ObjectKey, u64>,
    sequence: u64,
}

/// A defragmentation plan in progress.
#[derive(Debug)]
struct ActiveDefragPlan {
    hold: ObjectKey,
    agent: ObjectName,
    /// The tasks being moved, each with the number of the attempt that was evicted.
    moved: Vec<(ObjectKey, u32)>,
    until_ms: u64,
}

impl ActiveDefragPlan {
    /// Whether all moved tasks are placed again or finished, or the plan timed out.
    fn is_finished(&self, cache: &ObjectCache, now_ms: u64) -> bool {
        let moves = |(key, attempt): &(ObjectKey, u32)| {
            let task = cache.tasks.get(key);
            task.is_some_and(|task| {
                let blockers = task.is_active() && task.attempt == *attempt;
                blockers || task.is_pending() || task.retry_at_ms.is_some()
            })
        };
        now_ms >= self.until_ms || !self.moved.iter().any(moves)
    }
}

impl Reconciler for DefragReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now_ms: u64) {
        if let CacheChange::Task(delta) = change {
            self.evictions.observe(delta);
        }
        self.dirty |= matches!(
            change,
            CacheChange::Task(_)
                | CacheChange::Agent(_)
                | CacheChange::Pool(_)
                | CacheChange::Budget(_)
        );
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let cache = cluster.cache;
        if let Some(plan) = self.active_plan.take() {
            if !plan.is_finished(cache, now_ms) {
                result.wake_ms = Some(plan.until_ms);
                self.active_plan = Some(plan);
                return result;
            }
            cluster.ledger.set_hold(&plan.agent, &plan.hold, None);
            // Wake immediately, so that the scheduler sees the released capacity.
            result.wake_ms = Some(now_ms);
            return result;
        }
        let is_held = cache.recovery.held_by(HoldScope::Cluster).is_some();
        let defragments = self.dirty && cache.pools.iter().any(|pool| pool.defragments);
        if is_held || !defragments && !may_consolidate(cache, cluster.ledger) {
            return result;
        }
        let next_ms = *self.next_ms.get_or_insert(now_ms + SEARCH_INTERVAL_MS);
        if now_ms < next_ms {
            result.wake_ms = Some(next_ms);
            return result;
        }
        self.next_ms = Some(now_ms + SEARCH_INTERVAL_MS);
        result.wake_ms = self.next_ms;
        self.dirty = false;
        self.cooldowns.retain(|_, until_ms| *until_ms > now_ms);
        let search = DefragSearch::new(cache, cluster.ledger, cluster.shares, false, now_ms);
        let mut plans = defragments.then(|| search.plans()).into_iter().flatten();
        let plan = plans.find(|plan| !self.cooldowns.contains_key(&plan.pending.key));
        drop(plans);
        let plan = plan
            .map(|plan| (plan.agent, plan.moves, Some(plan.pending)))
            .or_else(|| {
                let may_try = |agent: &str| {
                    !self.cooldowns.contains_key(&ObjectKey::new("", agent))
                        && cluster.pending_bindings.tasks_on(agent).next().is_none()
                };
                let (agent, moves) = search.consolidation(may_try)?;
                Some((agent.clone(), moves, None))
            });
        if let Some((agent, moves, waiting)) = plan {
            self.start_plan(
                (&agent, &moves),
                waiting.as_deref(),
                cluster.ledger,
                &mut result,
                now_ms,
            );
        }
        result
    }

    /// Aborts the active plan if an eviction was rejected.
    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, _now_ms: u64) {
        if outcome.is_err() {
            self.evictions.forget(&about.key);
            if let Some(plan) = &mut self.active_plan {
                plan.until_ms = 0;
            }
        }
    }
}

impl DefragReconciler {
    /// Moves tasks off the agent: for the `waiting` task, or else to empty it.
    fn start_plan(
        &mut self,
        (agent, moves): (&ObjectName, &[DefragMove]),
        waiting: Option<&CachedTask>,
        ledger: &mut Ledger,
        result: &mut ReconcileResult,
        now_ms: u64,
    ) {
        self.sequence += 1;

        // Name the hold with the same prefix as a preemption nomination, so that explanations
        // report the capacity as held for a task.
        let hold = ObjectKey::new("", &format!("promise-move-{}", self.sequence));
        let held = ReservationHold {
            framework: None,
            pool: "".into(),
            resources: waiting.map(resources_to_hold).unwrap_or_default(),
            exclusive: waiting.is_none(),
        };
        ledger.set_hold(agent, &hold, Some(held));
        for one in moves {
            let message = match waiting.map(|it| it.key.describe("task", &one.task.key.namespace)) {
                Some(task) => format!("it moves so that {task} fits on agent {agent}"),
                None => format!("it moves so that the under-used agent {agent} can be stopped"),
            };
            self.evictions.request_eviction(
                &[&one.task],
                EvictionCause::Moved,
                &message,
                now_ms,
                result,
            );
        }
        let moved = moves.iter();
        let active = ActiveDefragPlan {
            hold,
            agent: agent.clone(),
            moved: moved
                .map(|one| (one.task.key.clone(), one.task.attempt))
                .collect(),
            until_ms: now_ms + PLAN_TIMEOUT_MS,
        };
        result.wake_ms = Some(active.until_ms);
        self.active_plan = Some(active);
        let key = waiting.map_or_else(|| ObjectKey::new("", agent), |it| it.key.clone());
        self.cooldowns.insert(key, now_ms + COOLDOWN_MS);
    }
}

/// Whether some group that consolidates has a host that it could stop.
fn may_consolidate(cache: &ObjectCache, ledger: &Ledger) -> bool {
    let mut groups = cache.agent_groups.iter();
    !ledger.removable().is_empty() && groups.any(|it| it.object.spec.consolidate_after.is_some())
}

/// Returns the resources to hold on the agent for the pending task. Static ports are included;
/// dynamic ports are assigned later.
fn resources_to_hold(task: &CachedTask) -> Resources {
    let mut capacity = task.shape.resources.clone();
    capacity.set_ports(capacity.ports().union(&task.shape.ports.fixed));
    capacity
}
