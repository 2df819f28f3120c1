//! Executes defragmentation plans: moves tasks of pools that enable `defragment`, so that a larger
//! task fits, and empties the under-used hosts of groups that set `consolidateAfter`.
//!
//! One plan runs at a time. The freed capacity is held until all moved tasks are placed elsewhere,
//! and then released for the pending task.

mod replacement;

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::resources::Resources;

use self::replacement::{AVAILABILITY_TIMEOUT, PLACEMENT_TIMEOUT};
use super::pending_evictions::PendingEvictions;
use super::{ReconcileContext, ReconcileResult, Reconciler, WorkQueue};
use crate::defrag::{DefragMove, DefragSearch};
use crate::effect::{EventRecord, WriteOutcome};
use crate::evict::EvictionCause;
use crate::ledger::Ledger;
use crate::model::{CachedTask, ObjectKey, ObjectKeyExt, ObjectName, ObjectRef, ReservationHold};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;

/// Interval between searches, long enough for a new task to be placed if it fits anywhere.
const SEARCH_INTERVAL: Span = Span::from_secs(10);

/// Timeout of a defragmentation plan. After it, the capacity held on the agent is released, even if
/// the tasks to be moved are still running on that agent.
const PLAN_TIMEOUT: Span = Span::from_mins(2);

/// Minimum time between two defragmentation plans for the same pending task or host.
const COOLDOWN: Span = Span::from_mins(10);

/// The same for a host whose replicas were not replaced. The cause usually lasts.
const FAILURE_COOLDOWN: Span = Span::from_hours(1);

/// Executes defragmentation plans.
#[derive(Debug, Default)]
pub(super) struct DefragReconciler {
    evictions: PendingEvictions,
    /// The agents that may have to be marked or unmarked for the replacement of their replicas.
    marks: WorkQueue<ObjectName>,
    /// Whether any task, agent, pool or budget changed since the last search for a plan.
    dirty: bool,
    /// Earliest time of the next search for a plan. `None` until the first search is scheduled.
    next_at: Option<UnixMillis>,
    active_plan: Option<ActiveDefragPlan>,
    /// For each task or agent that had a plan, the time until which it gets no new plan.
    cooldowns: BTreeMap<ObjectKey, UnixMillis>,
    sequence: u64,
}

/// A defragmentation plan in progress.
#[derive(Debug)]
struct ActiveDefragPlan {
    hold: ObjectKey,
    agent: ObjectName,
    /// The tasks being moved, each with the number of the attempt that is to end.
    moved: Vec<(ObjectKey, u32)>,
    stage: DefragStage,
    /// When the stage times out.
    until: UnixMillis,
}

/// What a plan waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DefragStage {
    /// Evicted tasks stop, and are placed again.
    Evicting,
    /// The successors of replicas are created and placed.
    Placing { since: UnixMillis },
    /// They become available, and the replicas stop.
    Starting,
}

impl ActiveDefragPlan {
    /// Whether all moved tasks are placed again or finished.
    fn is_finished(&self, cache: &ObjectCache) -> bool {
        let moves = |(key, attempt): &(ObjectKey, u32)| {
            let task = cache.tasks.get(key);
            task.is_some_and(|task| {
                let blockers = task.is_active() && task.attempt == *attempt;
                blockers || task.is_pending() || task.retry_at.is_some()
            })
        };
        !self.moved.iter().any(moves)
    }
}

impl Reconciler for DefragReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Task(delta) = change {
            self.evictions.observe(delta);
        }
        if let CacheChange::Agent(delta) = change
            && delta.versions().any(|agent| agent.is_consolidating())
        {
            self.marks.mark(delta.latest().name.clone());
        }
        self.dirty |= matches!(
            change,
            CacheChange::Task(_)
                | CacheChange::Agent(_)
                | CacheChange::Pool(_)
                | CacheChange::Budget(_)
        );
    }

    fn reconcile(&mut self, mut cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = match self.active_plan.take() {
            Some(plan) => ReconcileResult {
                wake_at: Some(self.follow_plan(plan, &mut cluster, now)),
                ..ReconcileResult::default()
            },
            None => self.search(&mut cluster, now),
        };
        let replacing = self
            .active_plan
            .as_ref()
            .filter(|plan| plan.stage != DefragStage::Evicting);
        let wanted = replacing.map(|plan| &plan.agent);
        replacement::write_marks(&mut self.marks, wanted, cluster.cache, &mut result, now);
        result
    }

    /// Aborts the active plan if an eviction was rejected.
    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        if about.resource_type.plural == "agents" {
            self.marks
                .write_completed(&about.key.name, outcome.is_ok(), now);
        } else if outcome.is_err() {
            self.evictions.forget(&about.key);
            if let Some(plan) = &mut self.active_plan {
                plan.until = UnixMillis::EPOCH;
            }
        }
    }
}

impl DefragReconciler {
    /// Starts a plan, if a search is due and finds one.
    fn search(&mut self, cluster: &mut ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let cache = cluster.cache;
        let is_held = cache.recovery.held_by(HoldScope::Cluster).is_some();
        let defragments = self.dirty && cache.pools.iter().any(|pool| pool.defragments);
        if is_held || !defragments && !may_consolidate(cache, cluster.ledger) {
            return result;
        }
        let next_at = *self.next_at.get_or_insert(now + SEARCH_INTERVAL);
        if now < next_at {
            result.wake_at = Some(next_at);
            return result;
        }
        self.next_at = Some(now + SEARCH_INTERVAL);
        result.wake_at = self.next_at;
        self.dirty = false;
        self.cooldowns.retain(|_, until| *until > now);
        let search = DefragSearch::new(cache, cluster.ledger, cluster.shares, false, now);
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
                now,
            );
        }
        result
    }

    /// Keeps the plan active, or ends it. Returns when to look again.
    fn follow_plan(
        &mut self,
        mut plan: ActiveDefragPlan,
        cluster: &mut ReconcileContext<'_>,
        now: UnixMillis,
    ) -> UnixMillis {
        if let DefragStage::Placing { since } = plan.stage
            && now >= plan.until
            && replacement::has_successors(cluster.cache, &plan.agent, since)
        {
            plan.stage = DefragStage::Starting;
            plan.until = now + AVAILABILITY_TIMEOUT;
        }
        let is_finished = plan.is_finished(cluster.cache);
        if !is_finished && now < plan.until {
            return self.active_plan.insert(plan).until;
        }
        cluster.ledger.set_hold(&plan.agent, &plan.hold, None);
        if plan.stage != DefragStage::Evicting {
            // After a success, the next search may move the rest of the host's work.
            let pause = if is_finished {
                Span::ZERO
            } else {
                FAILURE_COOLDOWN
            };
            self.cooldowns
                .insert(ObjectKey::new("", &plan.agent), now + pause);
            self.marks.mark(plan.agent);
        }
        // Wake immediately, so that the scheduler sees the released capacity.
        now
    }

    /// Moves tasks off the agent: for the `waiting` task, or else to empty it.
    fn start_plan(
        &mut self,
        (agent, moves): (&ObjectName, &[DefragMove]),
        waiting: Option<&CachedTask>,
        ledger: &mut Ledger,
        result: &mut ReconcileResult,
        now: UnixMillis,
    ) {
        self.sequence += 1;

        // Name the hold with the same prefix as a preemption nomination, so that explanations
        // report the capacity as held for a task.
        let hold = ObjectKey::new("", &format!("promise-move-{}", self.sequence));
        let held = ReservationHold {
            framework: None,
            task: None,
            pool: "".into(),
            resources: waiting.map(resources_to_hold).unwrap_or_default(),
            exclusive: waiting.is_none(),
            nominee_leaves_at: UnixMillis::EPOCH,
        };
        ledger.set_hold(agent, &hold, Some(held));
        // Replicas go first. If they cannot be replaced, nothing else has been restarted in vain.
        let replaces =
            waiting.is_none() && moves.iter().any(|task_move| task_move.task.is_replica());
        let moved = moves
            .iter()
            .filter(|task_move| !replaces || task_move.task.is_replica());
        for task_move in moved.clone() {
            let message = match waiting
                .map(|task| task.key.describe("task", &task_move.task.key.namespace))
            {
                Some(task) => format!("it moves so that {task} fits on agent {agent}"),
                None => format!("it moves so that the under-used agent {agent} can be stopped"),
            };
            let cause = EvictionCause::Moved;
            if replaces {
                result.records.push(EventRecord::for_task(
                    &task_move.task,
                    cause.as_str(),
                    message,
                ));
            } else {
                self.evictions
                    .request_eviction(&[&task_move.task], cause, &message, now, result);
            }
        }
        let (stage, timeout) = if replaces {
            (DefragStage::Placing { since: now }, PLACEMENT_TIMEOUT)
        } else {
            (DefragStage::Evicting, PLAN_TIMEOUT)
        };
        self.marks.mark(agent.clone());
        let active = ActiveDefragPlan {
            hold,
            agent: agent.clone(),
            moved: moved
                .map(|task_move| (task_move.task.key.clone(), task_move.task.attempt))
                .collect(),
            stage,
            until: now + timeout,
        };
        result.wake_at = Some(active.until);
        self.active_plan = Some(active);
        let key = waiting.map_or_else(|| ObjectKey::new("", agent), |task| task.key.clone());
        self.cooldowns.insert(key, now + COOLDOWN);
    }
}

/// Whether some group that consolidates has a host that it could stop.
fn may_consolidate(cache: &ObjectCache, ledger: &Ledger) -> bool {
    let mut groups = cache.agent_groups.iter();
    !ledger.removable().is_empty()
        && groups.any(|group| group.object.spec.consolidate_after.is_some())
}

/// Returns the resources to hold on the agent for the pending task. Static ports are included;
/// dynamic ports are assigned later.
fn resources_to_hold(task: &CachedTask) -> Resources {
    let mut capacity = task.shape.resources.clone();
    capacity.set_ports(capacity.ports().union(&task.shape.ports.fixed));
    capacity
}
