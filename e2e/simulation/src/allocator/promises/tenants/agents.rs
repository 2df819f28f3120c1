//! `TenantAgents`: agents whose tasks never finish and ignore SIGTERM, so that each takes its whole grace period.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::event::Event;
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_manifests::codec;
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::{self, KILL_REQUESTED, SPEC_CHANGED, TaskState};

use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::server::{key_of, state};

const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";

#[derive(Debug, Default)]
pub(super) struct TenantAgents {
    runs: BTreeMap<ObjectKey, TenantRun>,
    /// The last phase and agents of each reservation, for the list of steps.
    reservations: BTreeMap<ObjectKey, String>,
}

#[derive(Debug, Default)]
struct TenantRun {
    /// The resourceVersion that was read last.
    version: Value,
    started_ms: u64,
    /// When it is killed for its time limit.
    limit_ms: Option<u64>,
    /// When it is killed for a requested stop, and the reason.
    stop: Option<(u64, &'static str)>,
}

impl TenantRun {
    fn end(&self) -> Option<(u64, &'static str)> {
        let limit = self.limit_ms.map(|at_ms| (at_ms, DEADLINE_EXCEEDED));
        limit.into_iter().chain(self.stop).min()
    }

    /// Reads a new version of the task. Returns the status to report, if any.
    fn update(&mut self, task: &Task, now_ms: u64) -> Option<Value> {
        let status = task.status.as_ref()?;
        if status.state == TaskState::Staging {
            *self = Self {
                started_ms: now_ms,
                ..Self::default()
            };
            return Some(
                json!({ "state": "Running", "startedAt": txn::format_micro_time(now_ms) }),
            );
        }
        let own_grace = task.spec.grace_period();
        let grace = task
            .max_grace_period()
            .map_or(own_grace, |max| max.min(own_grace));
        let of_pod = task.spec.pod.as_ref().and_then(|pod| pod.active_deadline);
        let limit = task.run_time_limit().into_iter().chain(of_pod).min();
        self.limit_ms = limit.map(|limit| self.started_ms + limit.ms() + grace.ms());
        let reason = if task.spec.killed || task.metadata.deletion_timestamp.is_some() {
            KILL_REQUESTED
        } else if lifecycle::is_outdated(&task.spec, status) {
            SPEC_CHANGED
        } else {
            return None;
        };
        let stop = (now_ms + task.grace_period().ms(), reason);
        self.stop = Some(self.stop.map_or(stop, |earlier| earlier.min(stop)));
        (status.state == TaskState::Running).then(|| json!({ "state": "Killing" }))
    }
}

impl TenantAgents {
    /// Runs the controllers and the agents, from one timer to the next.
    pub(super) fn run_until(&mut self, cluster: &mut PromiseCluster, end_s: u64) -> PromiseResult {
        let end_ms = cluster.time_ms(end_s);
        cluster.sim.core.disable_forecast();
        loop {
            let now_ms = cluster.sim.now_ms();
            cluster.now_s = end_s - (end_ms - now_ms).div_ceil(1_000);
            cluster.sim.core.handle(Event::Tick, now_ms);
            self.settle(cluster)?;
            if now_ms >= end_ms {
                return Ok(());
            }
            let ends = self.runs.values().filter_map(|run| Some(run.end()?.0));
            let next_ms = ends.chain(cluster.sim.wake_ms()).fold(end_ms, u64::min);
            cluster.sim.set_clock(next_ms.max(now_ms + 1));
        }
    }

    fn settle(&mut self, cluster: &mut PromiseCluster) -> PromiseResult {
        for _ in 0..100 {
            let idle = cluster.sim.run_until_idle();
            idle.map_err(|problem| problem.to_string())?;
            self.log_reservations(cluster);
            let reports = self.reports(cluster)?;
            if reports.is_empty() {
                return Ok(());
            }
            for (key, status, step) in reports {
                cluster.log(&step);
                let written = cluster
                    .sim
                    .server
                    .patch("tasks", &key, &json!({ "status": status }));
                written.map_err(|rejection| rejection.message)?;
            }
        }
        Err("tasks start and stop without end".to_owned())
    }

    /// Returns the statuses that are due, each with its task and its line in the list of steps.
    fn reports(
        &mut self,
        cluster: &PromiseCluster,
    ) -> PromiseResult<Vec<(ObjectKey, Value, String)>> {
        let now_ms = cluster.sim.now_ms();
        let mut known = std::mem::take(&mut self.runs);
        let mut reports = Vec::new();
        for task in cluster
            .sim
            .server
            .all("tasks")
            .filter(|it| state(it).is_active())
        {
            let key = key_of(task);
            let mut run = known.remove(&key).unwrap_or_default();
            let mut status = None;
            if run.version != task["metadata"]["resourceVersion"] {
                run.version = task["metadata"]["resourceVersion"].clone();
                let typed: Task = codec::from_value(task).map_err(|error| error.to_string())?;
                status = run.update(&typed, now_ms);
            }
            if let Some((_, reason)) = run.end().filter(|(at_ms, _)| *at_ms <= now_ms) {
                let state = if reason == DEADLINE_EXCEEDED {
                    "Failed"
                } else {
                    "Killed"
                };
                let now = txn::format_micro_time(now_ms);
                status = Some(json!({ "state": state, "reason": reason, "finishedAt": now }));
            }
            if let Some(status) = status {
                let step = format!(
                    "{} is {} on {}: {}, evicted: {}",
                    key.name,
                    status["state"],
                    task["spec"]["agent"],
                    task["status"]["process"],
                    task["status"]["eviction"]["message"]
                );
                reports.push((key.clone(), status, step));
            }
            self.runs.insert(key, run);
        }
        Ok(reports)
    }

    fn log_reservations(&mut self, cluster: &mut PromiseCluster) {
        let mut steps = Vec::new();
        for reservation in cluster.sim.server.all("reservations") {
            let key = key_of(reservation);
            let fields = ["phase", "agents", "planned", "endsAt"]
                .map(|it| reservation["status"][it].to_string());
            let step = format!("{} is {}", key.name, fields.join(" "));
            if self.reservations.insert(key, step.clone()).as_ref() != Some(&step) {
                steps.push(step);
            }
        }
        for step in steps {
            cluster.log(&step);
        }
    }
}
