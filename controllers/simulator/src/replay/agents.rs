//! `ReplayAgents`: models what agents do with their tasks. A task starts instantly, runs for its
//! planned duration or until its time limit, and stops instantly on request.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::model::{CachedTask, ObjectKey, ObjectName};
use stoa_controllers::object_cache::ObjectCache;
use stoa_controllers::txn;
use stoa_manifests::duration::Span;
use stoa_manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED, TaskState};
use stoa_manifests::resources::Resources;

use super::job::ReplayJob;
use super::meter::{MeteredState, ReplayMeter};

/// Without an end time, a task is not retried after this many attempts that reach its `maxRunTime`.
/// Otherwise the simulation would never end.
const ATTEMPTS_MAX: u32 = 10;

/// How a run ends if nothing stops it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlannedRunEnd {
    Finished,
    DeadlineExceeded,
}

/// A pending or running task.
#[derive(Debug)]
struct SimulatedTask {
    state: MeteredState,
    since_ms: u64,
    /// When the current run ends.
    end_ms: Option<u64>,
    /// The task's group, or else the task itself.
    job: ObjectKey,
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
    /// The end of each run, by time and task.
    run_ends: BTreeMap<(u64, ObjectKey), PlannedRunEnd>,
    /// Whether the simulation stops at a set time.
    pub(super) has_end_time: bool,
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
        self.run_ends.keys().next().map(|(at_ms, _)| *at_ms)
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
        } else if task.is_pending() || task.retry_at.is_some() {
            Some(MeteredState::Pending)
        } else {
            None
        };
        self.record_state(cache, key, state.map(|state| (&**task, state)), now_ms);
        if !task.is_active() {
            return None;
        }
        if task.is_stopping() {
            return Some(self.stop(task, now_ms));
        }
        if task.state != TaskState::Staging {
            return None;
        }
        let finish = self
            .profile(task)
            .duration_ms
            .map(|ms| (ms, PlannedRunEnd::Finished));
        let deadline = task
            .max_run_time
            .map(|limit| (limit.ms(), PlannedRunEnd::DeadlineExceeded));
        let first = finish.into_iter().chain(deadline).min_by_key(|(ms, _)| *ms);
        if let Some(((ms, end), entry)) = first.zip(self.tracked.get_mut(key)) {
            let end_ms = *entry.end_ms.get_or_insert(now_ms.saturating_add(ms));
            self.run_ends.insert((end_ms, key.clone()), end);
        }
        let started = txn::format_micro_time(now_ms);
        Some(json!({ "status": { "state": TaskState::Running, "startedAt": started } }))
    }

    fn stop(&mut self, task: &CachedTask, now_ms: u64) -> Value {
        let by_user = task.killed || task.meta.deleting;
        if !by_user && let Some(eviction) = &task.eviction {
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
        let at = txn::format_micro_time(now_ms);
        json!({ "status": { "state": TaskState::Killed, "reason": reason, "finishedAt": at } })
    }

    /// Returns the runs that end now, each with its status patch.
    pub(super) fn end_due_runs(
        &mut self,
        cache: &ObjectCache,
        now_ms: u64,
    ) -> BTreeMap<ObjectKey, (PlannedRunEnd, Value)> {
        let mut ended = BTreeMap::new();
        while let Some(due) = self
            .run_ends
            .first_entry()
            .filter(|it| it.key().0 <= now_ms)
        {
            let ((_, key), end) = due.remove_entry();
            let task = cache.tasks.get(&key);
            if let Some(task) = task.filter(|task| task.is_active() && !task.is_stopping()) {
                ended.insert(key, (end, self.end_run(task, end, now_ms)));
            }
        }
        ended
    }

    fn end_run(&mut self, task: &CachedTask, end: PlannedRunEnd, now_ms: u64) -> Value {
        let (mut status, is_last) = match end {
            PlannedRunEnd::Finished => {
                self.meter.tasks.finished += 1;
                (json!({ "state": TaskState::Finished, "exitCode": 0 }), true)
            }
            PlannedRunEnd::DeadlineExceeded => {
                self.meter.tasks.timed_out += 1;
                let status = json!({ "state": TaskState::Failed, "reason": "DeadlineExceeded" });
                (
                    status,
                    !self.has_end_time && task.attempt + 1 >= ATTEMPTS_MAX,
                )
            }
        };
        status["finishedAt"] = json!(txn::format_micro_time(now_ms));
        // `killed` prevents a restart, regardless of the restart policy.
        json!({ "spec": { "killed": is_last }, "status": status })
    }

    /// Ends the replay, and records the waits of tasks that are still pending.
    pub(super) fn close(mut self, now_ms: u64) -> ReplayMeter {
        let tracked = std::mem::take(&mut self.tracked);
        for (key, entry) in tracked {
            if entry.state == MeteredState::Pending {
                let class = self.profiles.get(&key).map(|profile| profile.class.clone());
                let class = class.unwrap_or_default();
                let waited_ms = now_ms.saturating_sub(entry.since_ms);
                self.meter
                    .record_wait(&entry.job, &entry.pool, &class, waited_ms);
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
            if let Some(end_ms) = entry.end_ms {
                self.run_ends.remove(&(end_ms, key.clone()));
            }
        }
        let Some((task, state)) = now else { return };
        let profile = self.profile(task);
        let pool = charged_pool(cache, task);
        let job = task.group.as_ref().unwrap_or(key).clone();
        let amount = task.charged_resources().without_ports();
        if entry.is_none() && task.attempt == 0 {
            self.meter.tasks.arrived += 1;
            self.meter
                .jobs
                .arrive(&job, &pool, &amount, self.meter.elapsed_ms);
        }
        let waited = entry.filter(|entry| entry.state == MeteredState::Pending);
        if state == MeteredState::Running {
            let waited_ms = waited.map_or(0, |entry| now_ms.saturating_sub(entry.since_ms));
            self.meter
                .record_wait(&job, &pool, &profile.class, waited_ms);
            self.meter.jobs.start(&job);
        }
        // A task created by its group has no profile of its own yet.
        self.profiles.entry(key.clone()).or_insert(profile);
        self.meter.enter(&pool, &amount, state);
        let entry = SimulatedTask {
            state,
            since_ms: now_ms,
            end_ms: None,
            job,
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
            duration_ms: task.expected_duration.map(Span::ms),
        })
    }
}

/// Returns the pool that is charged for the task.
pub(super) fn charged_pool(cache: &ObjectCache, task: &CachedTask) -> ObjectName {
    let first = || Some(cache.frameworks.get(&task.framework)?.pool.clone());
    let pool = task.pool.clone().or_else(first);
    pool.unwrap_or_default()
}
