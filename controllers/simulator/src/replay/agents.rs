//! `ReplayAgents`: models what agents do with their tasks. A task starts instantly, runs for its
//! planned duration, and stops instantly on request.

use std::collections::{BTreeMap, BTreeSet};

use controllers::evict::is_stopping;
use controllers::model::{CachedTask, ObjectKey, ObjectName};
use controllers::object_cache::ObjectCache;
use controllers::ops;
use manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED, TaskState};
use manifests::resources::Resources;
use serde_json::{Value, json};

use super::job::ReplayJob;
use super::meter::{MeteredState, ReplayMeter};

/// A pending or running task.
#[derive(Debug)]
struct SimulatedTask {
    state: MeteredState,
    since_ms: u64,
    pool: ObjectName,
    amount: Resources,
}

/// The reporting class and run duration that the plan assigns to a task or group.
#[derive(Clone, Debug)]
struct TaskProfile {
    class: ObjectName,
    duration_ms: Option<u64>,
}

/// Simulates all agents.
#[derive(Debug, Default)]
pub(super) struct ReplayAgents {
    pub(super) meter: ReplayMeter,
    profiles: BTreeMap<ObjectKey, TaskProfile>,
    tracked: BTreeMap<ObjectKey, SimulatedTask>,
    /// The end time, task key and attempt number of each run, earliest first.
    run_ends: BTreeSet<(u64, ObjectKey, u32)>,
}

impl ReplayAgents {
    /// Registers a task that is about to be created.
    pub(super) fn register(&mut self, job: &ReplayJob) {
        let profile = TaskProfile {
            class: job.template.class.clone(),
            duration_ms: job.duration_ms,
        };
        self.profiles.insert(job.key.clone(), profile);
    }

    /// Returns the time at which the next run ends.
    pub(super) fn next_end_ms(&self) -> Option<u64> {
        self.run_ends.first().map(|(at_ms, ..)| *at_ms)
    }

    /// Handles a change to a task. Returns the status patch that the task's agent reports in
    /// response, if any.
    pub(super) fn on_task_change(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        now_ms: u64,
    ) -> Option<Value> {
        let Some(task) = cache.tasks.get(key) else {
            self.record_state(cache, key, None, now_ms);
            self.profiles.remove(key);
            return None;
        };
        let state = if task.is_active() {
            Some(MeteredState::Running)
        } else if task.is_pending() || task.retry_at_ms.is_some() {
            Some(MeteredState::Pending)
        } else {
            None
        };
        self.record_state(cache, key, state.map(|state| (&**task, state)), now_ms);
        if !task.is_active() {
            return None;
        }
        if is_stopping(task) {
            return Some(self.stop(task, now_ms));
        }
        if task.state != TaskState::Staging {
            return None;
        }
        let duration_ms = self.profile(task).duration_ms;
        if let Some(duration_ms) = duration_ms {
            let end = (
                now_ms.saturating_add(duration_ms),
                key.clone(),
                task.attempt,
            );
            self.run_ends.insert(end);
        }
        let started = ops::format_micro_time(now_ms);
        Some(json!({ "status": { "state": TaskState::Running, "startedAt": started } }))
    }

    fn stop(&mut self, task: &CachedTask, now_ms: u64) -> Value {
        let by_user = task.killed || task.meta.deleting;
        let eviction = task.eviction.as_ref().filter(|_| !by_user);
        if let Some(eviction) = eviction {
            let since_ms = self
                .tracked
                .get(&task.key)
                .map_or(now_ms, |entry| entry.since_ms);
            let ran_ms = now_ms.saturating_sub(since_ms);
            self.meter.record_eviction(&eviction.reason, ran_ms);
        }
        let reason = if by_user {
            KILL_REQUESTED
        } else {
            SPEC_CHANGED
        };
        let at = ops::format_micro_time(now_ms);
        json!({ "status": { "state": TaskState::Killed, "reason": reason, "finishedAt": at } })
    }

    /// Returns the status patches for the runs that finish now.
    pub(super) fn finish_due_runs(
        &mut self,
        cache: &ObjectCache,
        now_ms: u64,
    ) -> Vec<(ObjectKey, Value)> {
        let mut ended = Vec::new();
        while self
            .run_ends
            .first()
            .is_some_and(|(at_ms, ..)| *at_ms <= now_ms)
        {
            let Some((_, key, attempt)) = self.run_ends.pop_first() else {
                break;
            };
            let Some(task) = cache.tasks.get(&key) else {
                continue;
            };
            // The task may have been evicted and restarted since this end time was recorded.
            if !task.is_active() || task.attempt != attempt || is_stopping(task) {
                continue;
            }
            self.meter.tasks.finished += 1;
            let at = ops::format_micro_time(now_ms);
            let report = json!({
                // Prevent a restart, regardless of the restart policy.
                "spec": { "killed": true },
                "status": { "state": TaskState::Finished, "exitCode": 0, "finishedAt": at },
            });
            ended.push((key, report));
        }
        ended
    }

    /// Ends the replay, and records the waits of tasks that are still pending.
    pub(super) fn close(mut self, now_ms: u64) -> ReplayMeter {
        let tracked = std::mem::take(&mut self.tracked);
        for (key, entry) in tracked {
            if entry.state == MeteredState::Pending {
                let class = self.profiles.get(&key).map(|profile| profile.class.clone());
                let class = class.unwrap_or_default();
                let waited_ms = now_ms.saturating_sub(entry.since_ms);
                self.meter.waits.record(&entry.pool, &class, waited_ms);
            }
        }
        self.meter
    }

    /// Records the task's new state in the meter. `now` is `None` if the task has terminated.
    fn record_state(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        now: Option<(&CachedTask, MeteredState)>,
        now_ms: u64,
    ) {
        let before = self.tracked.get(key).map(|entry| entry.state);
        if before == now.map(|(_, state)| state) {
            return;
        }
        let entry = self.tracked.remove(key);
        if let Some(entry) = &entry {
            self.meter.leave(&entry.pool, &entry.amount, entry.state);
        }
        let Some((task, state)) = now else { return };
        if entry.is_none() && task.attempt == 0 {
            self.meter.tasks.arrived += 1;
        }
        let profile = self.profile(task);
        let pool = charged_pool(cache, task);
        let waited = entry.filter(|entry| entry.state == MeteredState::Pending);
        if state == MeteredState::Running {
            let waited_ms = waited.map_or(0, |entry| now_ms.saturating_sub(entry.since_ms));
            self.meter.waits.record(&pool, &profile.class, waited_ms);
        }
        // A task created by its group has no profile of its own yet.
        self.profiles.entry(key.clone()).or_insert(profile);
        let amount = task.charged_resources().without_ports();
        self.meter.enter(&pool, &amount, state);
        let entry = SimulatedTask {
            state,
            since_ms: now_ms,
            pool,
            amount,
        };
        self.tracked.insert(key.clone(), entry);
    }

    /// Returns the profile of the task or its group, or else derives one from the task.
    fn profile(&self, task: &CachedTask) -> TaskProfile {
        let group = task
            .group
            .as_ref()
            .and_then(|group| self.profiles.get(group));
        let known = self.profiles.get(&task.key).or(group);
        known.cloned().unwrap_or_else(|| TaskProfile {
            class: task.framework.name.clone(),
            duration_ms: task.expected_ms,
        })
    }
}

/// Returns the pool that is charged for the task.
fn charged_pool(cache: &ObjectCache, task: &CachedTask) -> ObjectName {
    let first = || Some(cache.frameworks.get(&task.framework)?.pool.clone());
    let pool = task.pool.clone().or_else(first);
    pool.unwrap_or_default()
}
