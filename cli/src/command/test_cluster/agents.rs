//! `VirtualAgents`: the agents of a test cluster, as the reports that real ones would send.
//!
//! No command runs. A task starts at once. It ends when the test says so, after its `expectedDuration`, at its
//! time limit, or at the end of the grace period of a stop.

use std::collections::BTreeMap;

use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_controllers::model::{CachedTask, ObjectKey};
use stoa_controllers::object_cache::ObjectCache;
use stoa_controllers::txn::format_micro_time;
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::codec;
use stoa_manifests::kinds::{AbilitySet, Agent, Task, VOLUME_FINALIZER, VolumeObject, VolumePhase};
use stoa_manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED, TaskState};

use super::cluster::ObjectChange;

/// The exit code of a command that is killed at the end of its grace period.
const KILLED_EXIT_CODE: i32 = 137;

/// A write of one agent.
#[derive(Debug)]
pub(super) struct AgentReport {
    pub agent: String,
    pub write: TransactionOperation,
}

#[derive(Debug, Default)]
pub(super) struct VirtualAgents {
    /// The latest version of each object that has changed since the last step, by resource and key.
    changed: BTreeMap<(String, ObjectKey), Value>,
    runs: BTreeMap<ObjectKey, VirtualRun>,
}

#[derive(Debug)]
struct VirtualRun {
    task: Task,
    /// The reason of a stop that was requested.
    stop_reason: Option<&'static str>,
    /// When and how it ends, unless the test ends it earlier.
    planned_end: Option<(u64, RunEnd)>,
}

#[derive(Clone, Copy, Debug)]
enum RunEnd {
    Exited(i32),
    DeadlineExceeded,
}

impl VirtualAgents {
    pub(super) fn observe(&mut self, change: ObjectChange) {
        let key = (
            change.resource,
            stoa_simulator::server::key_of(&change.object),
        );
        if !change.is_removal {
            self.changed.insert(key, change.object);
            return;
        }
        self.changed.remove(&key);
        if key.0 == "tasks" {
            self.runs.remove(&key.1);
        }
    }

    pub(super) fn next_end_ms(&self) -> Option<u64> {
        let ends = self.runs.values().filter_map(|run| run.planned_end);
        ends.map(|(at_ms, _)| at_ms).min()
    }

    /// Returns the reports on the changes so far, and on the runs that end now.
    pub(super) fn step(&mut self, cache: &ObjectCache, now_ms: u64) -> Vec<AgentReport> {
        let mut reports = Vec::new();
        for ((resource, key), object) in std::mem::take(&mut self.changed) {
            reports.extend(match resource.as_str() {
                "agents" => register(&decode(&object)),
                "volumes" => provision(&decode(&object)),
                "tasks" => cache
                    .tasks
                    .get(&key)
                    .and_then(|cached| self.on_task(decode(&object), cached, now_ms)),
                _ => None,
            });
        }

        self.runs.retain(|_, run| match run.planned_end {
            Some((at_ms, end)) if at_ms <= now_ms => {
                reports.extend(run.end(end, now_ms));
                false
            }
            Some(_) | None => true,
        });
        reports
    }

    /// Returns `None` if the task is not running.
    pub(super) fn exit(&mut self, key: &ObjectKey, code: i32, now_ms: u64) -> Option<AgentReport> {
        self.runs.remove(key)?.end(RunEnd::Exited(code), now_ms)
    }

    fn on_task(&mut self, task: Task, cached: &CachedTask, now_ms: u64) -> Option<AgentReport> {
        if !cached.is_active() {
            self.runs.remove(&cached.key);
            return None;
        }
        if cached.state == TaskState::Staging {
            let status =
                json!({ "state": TaskState::Running, "startedAt": format_micro_time(now_ms) });
            let report = task_report(&task, status);
            let run = VirtualRun::start(task, cached, now_ms);
            self.runs.insert(cached.key.clone(), run);
            return report;
        }

        let run = self.runs.get_mut(&cached.key)?;
        if run.stop_reason.is_some() || !(cached.is_stopping() || cached.outdated) {
            return None;
        }
        let is_by_user = cached.killed || cached.meta.deleting;
        run.stop_reason = Some(if is_by_user {
            KILL_REQUESTED
        } else {
            SPEC_CHANGED
        });
        let killed_ms = now_ms.saturating_add(task.grace_period().ms());
        run.planned_end = Some((killed_ms, RunEnd::Exited(KILLED_EXIT_CODE)));
        task_report(&task, json!({ "state": TaskState::Killing }))
    }
}

impl VirtualRun {
    fn start(task: Task, cached: &CachedTask, now_ms: u64) -> Self {
        let ends = [
            (cached.expected_duration, RunEnd::Exited(0)),
            (cached.max_run_time, RunEnd::DeadlineExceeded),
        ];
        let ends = ends
            .into_iter()
            .filter_map(|(after, end)| Some((now_ms.saturating_add(after?.ms()), end)));
        Self {
            task,
            stop_reason: None,
            planned_end: ends.min_by_key(|(at_ms, _)| *at_ms),
        }
    }

    fn end(&self, end: RunEnd, now_ms: u64) -> Option<AgentReport> {
        // Why a run was stopped outranks its exit code.
        let (state, reason, code) = match (end, self.stop_reason) {
            (RunEnd::Exited(code), Some(reason)) => (TaskState::Killed, Some(reason), code),
            (RunEnd::Exited(0), None) => (TaskState::Finished, None, 0),
            (RunEnd::Exited(code), None) => (TaskState::Failed, None, code),
            (RunEnd::DeadlineExceeded, _) => (
                TaskState::Failed,
                Some("DeadlineExceeded"),
                KILLED_EXIT_CODE,
            ),
        };
        let status = json!({
            "state": state, "reason": reason, "exitCode": code, "finishedAt": format_micro_time(now_ms),
        });
        task_report(&self.task, status)
    }
}

/// Gives a new agent every ability.
fn register(agent: &Agent) -> Option<AgentReport> {
    if agent.status.as_ref()?.abilities.is_some() {
        return None;
    }
    let abilities = AbilitySet::default().missing_names();
    let patch = json!({ "status": { "abilities": abilities } });
    Some(report(&agent.name_any(), agent, Some("status"), patch))
}

/// Creates, resizes or removes a volume at once.
fn provision(volume: &VolumeObject) -> Option<AgentReport> {
    let agent = &volume.spec.agent;
    let status = volume.status.as_ref()?;
    if status.phase == VolumePhase::Lost {
        return None;
    }
    if volume.metadata.deletion_timestamp.is_some() {
        let mut finalizers = volume.finalizers().to_vec();
        finalizers.remove(
            finalizers
                .iter()
                .position(|name| name == VOLUME_FINALIZER)?,
        );
        let patch = json!({ "metadata": { "finalizers": finalizers } });
        return Some(report(agent, volume, None, patch));
    }
    if status.size == status.allocated {
        return None;
    }
    let patch = json!({ "status": { "phase": VolumePhase::Ready, "size": status.allocated } });
    Some(report(agent, volume, Some("status"), patch))
}

fn task_report(task: &Task, mut status: Value) -> Option<AgentReport> {
    let agent = task.spec.agent.as_deref()?;
    status["source"] = "Agent".into();
    let patch = json!({ "status": status });
    Some(report(agent, task, Some("status"), patch))
}

fn report<K: Resource<DynamicType = ()>>(
    agent: &str,
    object: &K,
    subresource: Option<&str>,
    patch: Value,
) -> AgentReport {
    AgentReport {
        agent: agent.to_owned(),
        write: TransactionOperation {
            target: TransactionTarget {
                api_version: K::api_version(&()).into_owned(),
                resource: K::plural(&()).into_owned(),
                namespace: object.namespace(),
                name: object.name_any(),
            },
            subresource: subresource.map(str::to_owned),
            verb: TransactionVerb::Patch,
            body: patch,
        },
    }
}

fn decode<K: DeserializeOwned>(object: &Value) -> K {
    codec::from_value(object).expect("a stored object has the type of its kind")
}
