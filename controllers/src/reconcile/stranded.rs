//! Updates the status of tasks whose agent is unreachable or was deleted by an operator.
//!
//! | task | agent | new state |
//! |---|---|---|
//! | active | unreachable | Unreachable |
//! | active | deleted | GoneByOperator |
//! | active and terminating | unreachable and out of service | GoneByOperator |
//!
//! `lost.rs` decides how long a task stays Unreachable. The status message gives that time, and is
//! updated if the task's timeout changes.
//!
//! A deleted task may still be running on a partitioned host. Its agent finalizer keeps its name taken
//! until it has ended, so that no task of the same name runs beside it.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::lifecycle::{MOST_AGENTS_SILENT, TaskState, terminal_conditions};

use super::lost::{is_withheld, unreachable_message};
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{AGENT_FINALIZER, CachedAgent, CachedTask, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::txn;

/// Grace period for a task status that an agent reports while it is marked Unreachable. A returning
/// agent may report its tasks before its heartbeat is observed. The reported status is kept unless
/// the agent is still unreachable after this period, which spans several heartbeats.
const RETURN_GRACE: Span = Span::from_secs(20);

/// Reconciles tasks whose agent is unreachable or deleted.
#[derive(Debug)]
pub(super) struct StrandedTaskReconciler {
    work_queue: WorkQueue<ObjectKey>,
    /// Tasks whose status an agent reported while that agent was marked Unreachable.
    reported: WorkQueue<ObjectKey>,
}

impl Default for StrandedTaskReconciler {
    fn default() -> Self {
        Self {
            work_queue: WorkQueue::default(),
            reported: WorkQueue::with_retry_delay(RETURN_GRACE.as_duration()),
        }
    }
}

impl Reconciler for StrandedTaskReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        if let CacheChange::Agent(delta) = change {
            let lost = |agent: &CachedAgent| agent.phase == AgentPhase::Unreachable;
            // A returning agent may register before its heartbeat is observed. Its tasks were
            // already marked when it became unreachable.
            let known = delta.old.as_deref().is_some_and(lost);
            let was_withheld = delta.old.as_deref().is_some_and(is_withheld);
            let was_off = (delta.old.as_deref()).is_some_and(CachedAgent::is_out_of_service);
            let changed = |agent: &CachedAgent| {
                let is_released = was_withheld && !is_withheld(agent);
                let is_declared_off = !was_off && agent.is_out_of_service();
                lost(agent) && (!known || is_released || is_declared_off)
            };
            if delta.new.as_deref().is_none_or(changed) {
                let tasks = cache.tasks_on(&delta.latest().name);
                tasks.for_each(|task| self.work_queue.mark(task.key.clone()));
            }
        } else if let CacheChange::Task(delta) = change
            && let Some(task) = &delta.new
            && task.is_active()
        {
            let was_there = |old: &Arc<CachedTask>| old.agent == task.agent && old.is_active();
            match agent_state(cache, task) {
                TaskAgentState::Reachable => {}
                TaskAgentState::Unreachable(_) if task.state == TaskState::Unreachable => {
                    let other = |old: &Arc<CachedTask>| {
                        old.unreachable_timeout != task.unreachable_timeout
                            || old.shape.tolerations() != task.shape.tolerations()
                            || old.is_stopping() != task.is_stopping()
                    };
                    // The last leader may not have updated the status after a hold.
                    if awaits_agent_finalizer(task) || delta.old.as_ref().is_none_or(other) {
                        self.work_queue.mark(task.key.clone());
                    }
                }
                // The task was already marked when its agent became unreachable, so this change is
                // a report from the agent.
                TaskAgentState::Unreachable(_) if delta.old.as_ref().is_some_and(was_there) => {
                    self.reported.postpone(task.key.clone(), now);
                }
                // An adopted task may reach the cache before its Agent, which is newer than the snapshot.
                TaskAgentState::Gone if cache.recovery.restore.is_some() => {
                    self.reported.postpone(task.key.clone(), now);
                }
                // The agent may only be missing because the cache has not listed it yet.
                // `reconcile` looks it up again.
                TaskAgentState::Unreachable(_) | TaskAgentState::Gone => {
                    self.work_queue.mark(task.key.clone())
                }
            }
        }
    }

    fn observe_recovery(&mut self, cache: &ObjectCache) {
        let lost = cache
            .agents
            .iter()
            .filter(|agent| agent.phase == AgentPhase::Unreachable);
        let tasks = lost.flat_map(|agent| cache.tasks_on(&agent.name));
        for task in tasks.filter(|task| task.state == TaskState::Unreachable) {
            self.work_queue.mark(task.key.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        for key in self.reported.take_due(now) {
            self.work_queue.mark(key);
        }
        for key in self.work_queue.take_due(now) {
            let _span = enter_span("stranded-tasks", &key);
            let Some(task) = cluster.cache.tasks.get(&key) else {
                continue;
            };
            if let Some(write) = task_write(cluster.cache, task, now) {
                result.writes.push(write);
                self.work_queue.hold(key);
            }
        }
        let times = [self.work_queue.next_wake(), self.reported.next_wake()];
        result.wake_at = times.into_iter().flatten().min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.work_queue
            .write_completed(&about.key, outcome.is_ok(), now);
    }
}

/// The state of a task's agent.
enum TaskAgentState<'a> {
    Reachable,
    Unreachable(&'a CachedAgent),
    Gone,
}

fn agent_state<'a>(cache: &'a ObjectCache, task: &CachedTask) -> TaskAgentState<'a> {
    let agent = task
        .agent
        .as_deref()
        .and_then(|name| cache.agents.get(name));
    let Some(agent) = agent else {
        return TaskAgentState::Gone;
    };
    match agent.phase {
        AgentPhase::Ready | AgentPhase::Registering => TaskAgentState::Reachable,
        AgentPhase::Unreachable => TaskAgentState::Unreachable(agent),
    }
}

/// Whether the task's deletion is waiting for its agent's finalizer.
fn awaits_agent_finalizer(task: &CachedTask) -> bool {
    task.meta.deleting && task.meta.finalizers.iter().any(|f| f == AGENT_FINALIZER)
}

fn task_write(
    cache: &ObjectCache,
    task: &Arc<CachedTask>,
    now: UnixMillis,
) -> Option<ReconcileWrite> {
    if !task.is_active() {
        return None;
    }
    let status = match agent_state(cache, task) {
        TaskAgentState::Reachable => return None,
        TaskAgentState::Unreachable(agent)
            if agent.is_out_of_service() && awaits_agent_finalizer(task) =>
        {
            gone_status(&format!("agent {} is out of service", agent.name), now)
        }
        TaskAgentState::Unreachable(agent) => unreachable_status(cache, agent, task)?,
        TaskAgentState::Gone => {
            let agent = task.agent.as_deref().unwrap_or_default();
            let message = format!("agent {agent} was removed by an operator, or with its host");
            gone_status(&message, now)
        }
    };
    Some(ReconcileWrite::status_if_unchanged(&**task, &status))
}

/// Returns the status for a task whose agent is unreachable, or `None` if it is already current.
fn unreachable_status(
    cache: &ObjectCache,
    agent: &CachedAgent,
    task: &Arc<CachedTask>,
) -> Option<Value> {
    let message = unreachable_message(cache, agent, task);
    let is_current =
        task.state == TaskState::Unreachable && task.status_text.as_ref() == Some(&message);
    let reason = if task.mesos.is_some() && is_withheld(agent) {
        MOST_AGENTS_SILENT
    } else {
        "AgentUnreachable"
    };
    (!is_current).then(|| {
        json!({
            "state": TaskState::Unreachable,
            "source": "Controller",
            "reason": reason,
            "message": message,
        })
    })
}

/// Returns the final status for a task whose host an operator has declared gone. It does not count as
/// success.
fn gone_status(message: &str, now: UnixMillis) -> Value {
    const REASON: &str = "AgentRemoved";
    let state = TaskState::GoneByOperator;
    json!({
        "state": state,
        "source": "Controller",
        "reason": REASON,
        "message": message,
        "finishedAt": txn::format_micro_time(now),
        "conditions": terminal_conditions(state, Some(REASON), Some(message), Some(&txn::condition_time(now))),
    })
}
