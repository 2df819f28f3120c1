//! `PromiseCluster`: a simulated cluster with agents that start, finish and stop tasks by
//! themselves, seen only through its objects.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::event::Event;
use stoa_controllers::model::ObjectKey;
use stoa_controllers::time::UnixMillis;
use stoa_manifests::lifecycle::SPEC_CHANGED;

use crate::allocator::ControllerSimulation;

/// `Err` describes the violation.
pub(super) type PromiseResult<T = ()> = Result<T, String>;

/// Whole CPUs, gibibytes of memory and GPUs.
pub(super) type WholeAmounts = [u64; 3];

/// How long an evicted task takes to stop, in seconds.
pub(super) const GRACE_S: u64 = 3;

/// A pool. It has one framework of the same name.
#[derive(Clone, Debug, Default)]
pub(super) struct PromisePool {
    pub(super) name: String,
    pub(super) weight: u64,
    /// Zero means none.
    pub(super) guarantee: WholeAmounts,
    /// Zero means none.
    pub(super) limit: WholeAmounts,
    pub(super) lends: bool,
    pub(super) preempts: bool,
    pub(super) preempts_for_share: bool,
}

impl PromisePool {
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            weight: 1,
            ..Self::default()
        }
    }

    /// Whether `pool` is this pool or a descendant.
    pub(super) fn contains(&self, pool: &str) -> bool {
        pool == self.name || pool.starts_with(&format!("{}.", self.name))
    }
}

/// A task, or a gang if it has several members. It restarts after an eviction.
#[derive(Clone, Debug, Default)]
pub(super) struct PromiseJob {
    pub(super) name: String,
    pub(super) pool: String,
    pub(super) members: Vec<WholeAmounts>,
    pub(super) priority: u64,
    /// How long it runs, in seconds. `None` means forever.
    pub(super) run_s: Option<u64>,
    /// Whether it declares its run time.
    pub(super) declares: bool,
}

impl PromiseJob {
    pub(super) fn new(name: &str, pool: &str, members: &[WholeAmounts]) -> Self {
        Self {
            name: name.to_owned(),
            pool: pool.to_owned(),
            members: members.to_vec(),
            ..Self::default()
        }
    }

    pub(super) fn total(&self) -> WholeAmounts {
        sum(self.members.iter().copied())
    }

    fn task_keys(&self) -> impl Iterator<Item = ObjectKey> {
        (0..self.members.len()).map(|at| match self.members.len() {
            1 => ObjectKey::new("default", &self.name),
            _gang => ObjectKey::new("default", &format!("{}-{at}", self.name)),
        })
    }
}

pub(super) fn sum(parts: impl IntoIterator<Item = WholeAmounts>) -> WholeAmounts {
    parts
        .into_iter()
        .fold([0; 3], |sum, part| [0, 1, 2].map(|r| sum[r] + part[r]))
}

/// Fails with the message unless the condition holds.
pub(super) fn ensure(holds: bool, violation: impl FnOnce() -> String) -> PromiseResult {
    if holds { Ok(()) } else { Err(violation()) }
}

pub(super) fn resource_list(amounts: WholeAmounts) -> Value {
    let named = [("cpus", ""), ("mem", "Gi"), ("gpus", "")]
        .into_iter()
        .zip(amounts);
    let named = named.filter(|(_, amount)| *amount > 0);
    named
        .map(|((name, unit), amount)| (name, format!("{amount}{unit}")))
        .collect()
}

/// The cluster, what was written to it, and what its agents have done.
#[derive(Debug, Default)]
pub(super) struct PromiseCluster {
    pub(super) sim: ControllerSimulation,
    pub(super) agents: BTreeMap<String, WholeAmounts>,
    pub(super) pools: Vec<PromisePool>,
    /// The jobs that have not finished.
    pub(super) jobs: Vec<PromiseJob>,
    /// Each start of a job's first task, with its time in seconds.
    pub(super) starts: Vec<(PromiseJob, u64)>,
    /// The job of each evicted task.
    pub(super) evictions: Vec<PromiseJob>,
    pub(super) now_s: u64,
    /// When each running task ends, and whether by an eviction.
    ends: BTreeMap<ObjectKey, (u64, bool)>,
    epoch: u64,
    /// What has happened, for the message of a failure.
    pub(super) steps: Vec<String>,
}

impl PromiseCluster {
    pub(super) fn log(&mut self, step: &str) {
        self.steps.push(format!("{:>5}s {step}", self.now_s));
    }

    /// Adds an agent, or changes its spec.
    pub(super) fn set_agent(
        &mut self,
        name: &str,
        size: WholeAmounts,
        spec: &Value,
    ) -> PromiseResult {
        self.log(&format!("agent {name} {size:?} {spec}"));
        self.agents.insert(name.to_owned(), size);
        let status = json!({ "phase": "Ready", "allocatable": resource_list(size), "abilities": ["Images", "Mounts", "Seccomp"] });
        self.put(
            "Agent",
            json!({ "metadata": { "name": name }, "spec": spec, "status": status }),
        )
    }

    /// Adds agents named `n0`, `n1` and so on.
    pub(super) fn add_agents(&mut self, sizes: &[WholeAmounts]) -> PromiseResult {
        let mut sizes = sizes.iter();
        sizes.try_for_each(|size| {
            self.set_agent(&format!("n{}", self.agents.len()), *size, &json!({}))
        })
    }

    /// Adds a pool with its framework, or changes the pool.
    pub(super) fn set_pool(&mut self, pool: PromisePool) -> PromiseResult {
        self.log(&format!("{pool:?}"));
        let quota = json!({ "guarantees": resource_list(pool.guarantee), "limits": resource_list(pool.limit), "lend": pool.lends });
        let spec = json!({
            "weight": pool.weight,
            "quota": quota,
            "preemption": if pool.preempts { "LowerPriority" } else { "Never" },
            "fairSharePreemption": pool.preempts_for_share,
        });
        let metadata = json!({ "name": pool.name });
        self.put(
            "ResourcePool",
            json!({ "metadata": metadata, "spec": spec }),
        )?;
        self.put(
            "Framework",
            json!({ "metadata": metadata, "spec": { "pool": pool.name } }),
        )?;
        self.pools.retain(|known| known.name != pool.name);
        self.pools.push(pool);
        Ok(())
    }

    pub(super) fn submit(&mut self, job: PromiseJob) -> PromiseResult {
        self.submit_with(job, &json!({}))
    }

    /// Submits a job whose tasks also have the fields of `more`. A single task is labelled with its
    /// pool.
    pub(super) fn submit_with(&mut self, job: PromiseJob, more: &Value) -> PromiseResult {
        self.log(&format!("{job:?}"));
        let spec = |size: &WholeAmounts| {
            let mut spec = more.clone();
            spec["framework"] = job.pool.as_str().into();
            spec["command"] = json!(["true"]);
            spec["resources"] = resource_list(*size);
            spec["priority"] = job.priority.into();
            spec["restartPolicy"] = "OnFailure".into();
            spec["expectedDuration"] =
                json!(job.run_s.filter(|_| job.declares).map(|s| format!("{s}s")));
            spec
        };
        let metadata = json!({ "name": job.name, "labels": { "pool": job.pool } });
        if let [size] = job.members.as_slice() {
            self.put("Task", json!({ "metadata": metadata, "spec": spec(size) }))?;
        } else {
            let tasks = job.members.iter().enumerate();
            let tasks: Vec<Value> = tasks
                .map(|(at, size)| json!({ "name": at.to_string(), "spec": spec(size) }))
                .collect();
            self.put(
                "TaskGroup",
                json!({ "metadata": metadata, "spec": { "framework": job.pool, "tasks": tasks } }),
            )?;
        }
        self.jobs.push(job);
        Ok(())
    }

    /// Ends the jobs for which `ends` is true, whether they run or wait, and deletes them.
    pub(super) fn remove(&mut self, ends: impl Fn(&PromiseJob) -> bool) {
        for job in self
            .jobs
            .extract_if(.., |job| ends(job))
            .collect::<Vec<_>>()
        {
            self.log(&format!("{} ends", job.name));
            // A job is a task or a group, so one of the deletions finds nothing.
            self.delete("taskgroups", &job.name);
            for key in job.task_keys() {
                self.ends.remove(&key);
                let ended =
                    json!({ "metadata": { "finalizers": [] }, "status": { "state": "Finished" } });
                self.sim.server.patch("tasks", &key, &ended).ok();
                self.sim.server.delete("tasks", &key).ok();
            }
        }
    }

    /// Deletes the jobs that wait, except the named one.
    pub(super) fn remove_waiting(&mut self, except: &str) {
        let waiting = self
            .jobs
            .iter()
            .filter(|job| job.name != except && !self.runs(&job.name));
        let waiting: Vec<String> = waiting.map(|job| job.name.clone()).collect();
        self.remove(|job| waiting.contains(&job.name));
    }

    pub(super) fn change_leader(&mut self) {
        self.log("the leader changes");
        self.epoch += 1;
        self.sim.change_leader(1 + self.epoch);
    }

    pub(super) fn stop_servers(&mut self, seconds: u64) {
        self.log(&format!("the servers stop for {seconds} s"));
        self.epoch += 1;
        self.now_s += seconds;
        self.sim.stop_servers(seconds * 1_000);
    }

    /// Lets time pass, in steps of a second while tasks are being preempted.
    pub(super) fn pass(&mut self, seconds: u64) -> PromiseResult {
        let (end_s, mut busy_until_s) = (self.now_s + seconds, self.now_s + 2);
        loop {
            let evictions = self.evictions.len();
            self.sim.core.handle(Event::Tick, self.sim.now_ms());
            while {
                self.sim
                    .run_until_idle()
                    .map_err(|problem| problem.to_string())?;
                self.run_agents()?
            } {}
            if self.evictions.len() > evictions {
                busy_until_s = self.now_s + GRACE_S + 5;
            }
            if self.now_s == end_s {
                return Ok(());
            }
            let due = self.ends.values().map(|(at_s, _)| *at_s);
            let next_s = if self.now_s < busy_until_s || end_s - self.now_s < 20 {
                self.now_s + 1
            } else {
                due.fold(end_s, u64::min)
            };
            self.set_clock(next_s);
        }
    }

    /// Lets time pass until a task ends or the allocator's timer fires. Returns false if no task will end.
    pub(super) fn pass_to_next_event(&mut self) -> PromiseResult<bool> {
        let Some(end_s) = self.ends.values().map(|(at_s, _)| *at_s).min() else {
            return Ok(false);
        };
        let timer_ms = self
            .sim
            .core
            .allocator
            .next_wake()
            .map_or(u64::MAX, UnixMillis::ms);
        let wait_s = timer_ms.saturating_sub(self.sim.now_ms()).div_ceil(1_000);
        let next_s = end_s.min(self.now_s + wait_s.max(1));
        // The other timers of the controllers fire soon after a change, and not together with the next end.
        self.set_clock((self.now_s + 5).min(next_s - 1));
        self.pass(0)?;
        self.set_clock(next_s);
        self.run_agents()?;
        self.pass(0).map(|()| true)
    }

    pub(super) fn set_clock(&mut self, now_s: u64) {
        self.sim.set_clock(self.time_ms(now_s));
        self.now_s = now_s;
    }

    /// Converts a time of the scenario, now or later, to Unix milliseconds.
    pub(super) fn time_ms(&self, at_s: u64) -> u64 {
        self.sim.now_ms() + (at_s - self.now_s) * 1_000
    }

    /// Lets time pass until no more tasks are evicted.
    pub(super) fn settle(&mut self) -> PromiseResult {
        for _ in 0..12 {
            let evictions = self.evictions.len();
            self.pass(GRACE_S + 5)?;
            if self.evictions.len() == evictions {
                return Ok(());
            }
        }
        Err("tasks keep preempting each other".to_owned())
    }

    /// Starts, stops and finishes the tasks that are due. Returns whether there were any.
    fn run_agents(&mut self) -> PromiseResult<bool> {
        let steps = self.steps.len();
        for job in self.jobs.clone() {
            for (at, key) in job.task_keys().enumerate() {
                if let Some(status) = self.next_status(&job, at, &key) {
                    self.patch("tasks", &key.name, &json!({ "status": status }))?;
                }
            }
            if job
                .task_keys()
                .any(|key| self.ends.get(&key) == Some(&(self.now_s, false)))
            {
                self.remove(|other| other.name == job.name);
            }
        }
        Ok(self.steps.len() > steps)
    }

    /// Returns what the agent of a job's member reports now, if anything.
    fn next_status(&mut self, job: &PromiseJob, member: usize, key: &ObjectKey) -> Option<Value> {
        let task = self.sim.server.get("tasks", key)?;
        let (status, end) = (&task["status"], self.ends.get(key).copied());
        if status["state"] == "Staging" {
            self.log(&format!("{} starts on {}", key.name, task["spec"]["agent"]));
            self.starts
                .extend((member == 0).then(|| (job.clone(), self.now_s)));
            self.ends.extend(
                job.run_s
                    .map(|run_s| (key.clone(), (self.now_s + run_s, false))),
            );
            let now = stoa_controllers::txn::format_micro_time(self.sim.now_ms());
            return Some(json!({ "state": "Running", "startedAt": now }));
        }
        if end == Some((self.now_s, true)) {
            self.log(&format!("{} has stopped", key.name));
            self.ends.remove(key);
            return Some(json!({ "state": "Killed", "reason": SPEC_CHANGED }));
        }
        let is_evicted = status["state"] == "Running" && status["eviction"].is_object();
        if is_evicted && end.is_none_or(|(_, is_stopping)| !is_stopping) {
            self.log(&format!(
                "{} is evicted: {}",
                key.name, status["eviction"]["message"]
            ));
            self.evictions.push(job.clone());
            self.ends.insert(key.clone(), (self.now_s + GRACE_S, true));
        }
        None
    }

    fn tasks_of(&self, name: &str) -> impl Iterator<Item = &Value> {
        let keys = self
            .jobs
            .iter()
            .filter(move |job| job.name == name)
            .flat_map(PromiseJob::task_keys);
        keys.filter_map(|key| self.sim.server.get("tasks", &key))
    }

    /// Returns the agent of each running member of the job, in order.
    pub(super) fn agents_of(&self, name: &str) -> Vec<&str> {
        let running = self
            .tasks_of(name)
            .filter(|task| task["status"]["state"] == "Running");
        running
            .filter_map(|task| task["spec"]["agent"].as_str())
            .collect()
    }

    pub(super) fn runs(&self, name: &str) -> bool {
        !self.agents_of(name).is_empty()
    }

    /// Returns when the job first started, in seconds.
    pub(super) fn start_of(&self, name: &str) -> Option<u64> {
        self.starts
            .iter()
            .find(|(job, _)| job.name == name)
            .map(|(_, at_s)| *at_s)
    }

    pub(super) fn running(&self) -> Vec<&PromiseJob> {
        self.jobs
            .iter()
            .filter(|job| self.runs(&job.name))
            .collect()
    }

    /// Returns what these running jobs take of an agent.
    pub(super) fn used_on(&self, agent: &str, jobs: &[&PromiseJob]) -> WholeAmounts {
        let members = jobs
            .iter()
            .flat_map(|job| self.agents_of(&job.name).into_iter().zip(&job.members));
        sum(members
            .filter(|(on, _)| *on == agent)
            .map(|(_, size)| *size))
    }

    /// Returns `status.waiting` of the job's first task.
    pub(super) fn explanation(&self, name: &str) -> Option<&Value> {
        self.tasks_of(name)
            .next()
            .map(|task| &task["status"]["waiting"])
    }
}

/// Returns what these jobs take of a pool.
pub(super) fn used_in(pool: &PromisePool, jobs: &[&PromiseJob]) -> WholeAmounts {
    sum(jobs
        .iter()
        .filter(|job| pool.contains(&job.pool))
        .map(|job| job.total()))
}
