//! `SchedulerWorld`: a cluster with schedulers, and agents that start, finish and stop tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use stoa_client::ListWatchUpdate;
use stoa_controllers::event::Event;
use stoa_controllers::txn;
use stoa_manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED, TaskState};

use super::library::LibraryScheduler;
use super::mesos::MesosScheduler;
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::server::{key_of, parse_resources, state};

/// How long an evicted task takes to stop.
const GRACE_MS: u64 = 2_000;

/// The controllers' timers are rounded up to this, so that several share one step.
const TIMER_RESOLUTION_MS: u64 = 1_000;

/// The most actions at one instant. Beyond it, a scheduler and the allocator keep answering each other.
const ACTIONS_MAX: usize = 5_000;

/// One run of a task, as its object has shown it.
#[derive(Clone, Debug)]
pub(super) struct ObservedRun {
    pub(super) task: String,
    pub(super) framework: String,
    pub(super) agent: String,
    pub(super) milli_cpus: i64,
    pub(super) at_ms: u64,
}

/// The equal tasks that a framework keeps alive.
#[derive(Debug, Default)]
pub(super) struct TaskBacklog {
    pub(super) wanted: usize,
    pub(super) spec: Value,
    pub(super) alive: BTreeSet<String>,
    pub(super) created: usize,
}

impl TaskBacklog {
    /// Names a further task, if the framework lacks one.
    pub(super) fn next_task(&mut self, framework: &str) -> Option<String> {
        if self.alive.len() >= self.wanted {
            return None;
        }
        self.created += 1;
        let name = format!("{framework}-{}", self.created);
        self.alive.insert(name.clone());
        Some(name)
    }
}

pub(super) struct SchedulerWorld<'a> {
    pub(super) cluster: &'a mut PromiseCluster,
    /// By framework, as are the next two.
    pub(super) libraries: BTreeMap<String, LibraryScheduler>,
    pub(super) mesos: BTreeMap<String, MesosScheduler>,
    /// The backlogs that wait as pending Tasks.
    pub(super) backlogs: BTreeMap<String, TaskBacklog>,
    /// The shortest and longest run of a task, in seconds. With `None`, tasks keep running.
    pub(super) run_s: Option<(u64, u64)>,
    pub(super) starts: Vec<ObservedRun>,
    pub(super) evictions: Vec<ObservedRun>,
    /// By task.
    pub(super) running: BTreeMap<String, ObservedRun>,
    /// When the agent reports the end of each task, and with which status.
    ends: BTreeMap<String, (u64, Value)>,
    start_ms: u64,
    rng: ScenarioRng,
}

impl<'a> SchedulerWorld<'a> {
    pub(super) fn new(cluster: &'a mut PromiseCluster, seed: u64) -> Self {
        cluster.sim.server.objects_mut().record_changes();
        cluster.sim.core.disable_forecast();
        Self {
            start_ms: cluster.sim.now_ms(),
            cluster,
            libraries: BTreeMap::new(),
            mesos: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            run_s: None,
            starts: Vec::new(),
            evictions: Vec::new(),
            running: BTreeMap::new(),
            ends: BTreeMap::new(),
            rng: ScenarioRng(seed),
        }
    }

    pub(super) fn change_leader(&mut self) {
        self.cluster.change_leader();
        self.cluster.sim.core.disable_forecast();
        self.mesos
            .values_mut()
            .for_each(MesosScheduler::on_leader_change);
    }

    pub(super) fn starts_of(&self, framework: &str) -> impl Iterator<Item = &ObservedRun> {
        let starts = self.starts.iter();
        starts.filter(move |run| run.framework == framework)
    }

    /// Lets a running task finish now.
    pub(super) fn finish(&mut self, task: &str) {
        self.finish_at(task, self.cluster.sim.now_ms());
    }

    fn finish_at(&mut self, task: &str, at_ms: u64) {
        let status = json!({ "state": TaskState::Finished });
        self.ends.insert(task.to_owned(), (at_ms, status));
    }

    pub(super) fn pass(&mut self, seconds: u64) -> PromiseResult {
        self.pass_until(seconds, |_| false).map(drop)
    }

    /// Lets time pass until the condition holds, and returns false if it does not within `seconds`.
    pub(super) fn pass_until(
        &mut self,
        seconds: u64,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> PromiseResult<bool> {
        let end_ms = self.cluster.sim.now_ms() + seconds * 1_000;
        self.run_controllers()?;
        loop {
            self.settle()?;
            if holds(self) {
                return Ok(true);
            }
            if self.cluster.sim.now_ms() >= end_ms {
                return Ok(false);
            }
            self.advance(end_ms)?;
        }
    }

    /// Moves the clock to the next event, at most to `end_ms`.
    fn advance(&mut self, end_ms: u64) -> PromiseResult {
        let sim = &mut self.cluster.sim;
        let timer_ms = sim.wake_ms().map(|at_ms| {
            at_ms
                .max(sim.now_ms() + 1)
                .next_multiple_of(TIMER_RESOLUTION_MS)
        });
        let libraries = self.libraries.values().filter_map(LibraryScheduler::due_ms);
        let next_ms = libraries
            .chain(self.mesos.values().filter_map(MesosScheduler::due_ms))
            .chain(self.ends.values().map(|(at_ms, _)| *at_ms))
            .chain(timer_ms)
            .fold(end_ms, u64::min);

        sim.set_clock(next_ms);
        self.cluster.now_s = (next_ms - self.start_ms) / 1_000;
        if timer_ms == Some(next_ms) {
            self.cluster.sim.core.handle(Event::Tick, next_ms);
            self.run_controllers()?;
        }
        Ok(())
    }

    fn run_controllers(&mut self) -> PromiseResult {
        let ran = self.cluster.sim.run_until_idle();
        ran.map_err(|problem| problem.to_string())
    }

    /// Does all that is due now. The controllers see each action before the next.
    fn settle(&mut self) -> PromiseResult {
        for _ in 0..ACTIONS_MAX {
            let revision = self.cluster.sim.server.objects().revision;
            let changes = self.cluster.sim.server.objects_mut().take_changes();
            for (resource, update) in &changes {
                self.observe(resource, update)?;
            }
            let has_acted = self.report_ends()? || self.run_scheduler()?;
            self.fill_backlogs();

            if self.cluster.sim.server.objects().revision != revision {
                self.run_controllers()?;
            } else if !has_acted {
                return Ok(());
            }
        }
        Err("the schedulers and the allocator do not come to rest".to_owned())
    }

    fn observe(&mut self, resource: &str, update: &ListWatchUpdate<Value>) -> PromiseResult {
        for library in self.libraries.values_mut() {
            library.observe(resource, update);
        }
        let (ListWatchUpdate::Item(object) | ListWatchUpdate::Deleted(object)) = update else {
            return Ok(());
        };
        let is_deleted = matches!(update, ListWatchUpdate::Deleted(_));
        let framework = object["spec"]["framework"].as_str().unwrap_or_default();
        if resource == "offers" && !is_deleted {
            self.observe_offer(framework, object);
        }
        if resource != "tasks" {
            return Ok(());
        }

        let name = key_of(object).name;
        if is_deleted || state(object).is_terminal() {
            self.observe_end(framework, &name, object);
            return Ok(());
        }
        self.run_agent(&name)
    }

    fn observe_offer(&mut self, framework: &str, offer: &Value) {
        let phase = offer["status"]["phase"].as_str().unwrap_or("Open");
        let spec = &offer["spec"];
        self.cluster.log(&format!(
            "the offer to {framework} of {} on {} is {phase}",
            spec["resources"], spec["agent"]
        ));
        if phase == "Open"
            && let Some(scheduler) = self.mesos.get_mut(framework)
        {
            scheduler.on_offer(offer, self.cluster.sim.now_ms());
        }
    }

    fn observe_end(&mut self, framework: &str, name: &str, task: &Value) {
        let has_run = self.running.remove(name).is_some();
        self.ends.remove(name);
        if let Some(scheduler) = self.mesos.get_mut(framework) {
            scheduler.on_end(name, task, has_run);
        }
        if let Some(backlog) = self.backlogs.get_mut(framework) {
            backlog.alive.remove(name);
        }
    }

    /// Starts a task that is bound, or begins to stop one that is evicted.
    fn run_agent(&mut self, name: &str) -> PromiseResult {
        let now_ms = self.cluster.sim.now_ms();
        let task = self.cluster.get("tasks", name);
        if state(task) == TaskState::Staging {
            let run = observed_run(name, task, now_ms);
            return self.start(run);
        }

        let is_killed = task["spec"]["killed"] == true;
        let is_evicted = is_killed || task["status"]["eviction"].is_object();
        let end = self.ends.get(name);
        let is_stopping = end.is_some_and(|(_, status)| status["state"] == "Killed");
        if state(task) == TaskState::Running && is_evicted && !is_stopping {
            self.evictions.push(observed_run(name, task, now_ms));
            let message = &task["status"]["eviction"]["message"];
            self.cluster.log(&format!("{name} is evicted: {message}"));
            let reason = if is_killed {
                KILL_REQUESTED
            } else {
                SPEC_CHANGED
            };
            let status = json!({ "state": TaskState::Killed, "reason": reason });
            self.ends
                .insert(name.to_owned(), (now_ms + GRACE_MS, status));
        }
        Ok(())
    }

    fn start(&mut self, run: ObservedRun) -> PromiseResult {
        self.cluster
            .log(&format!("{} starts on {}", run.task, run.agent));
        let started = txn::format_micro_time(run.at_ms);
        let status = json!({ "status": { "state": TaskState::Running, "startedAt": started } });
        self.cluster.patch("tasks", &run.task, &status)?;

        if let Some((min_s, max_s)) = self.run_s {
            let end_ms = run.at_ms + 1_000 * self.rng.between(min_s, max_s);
            self.finish_at(&run.task, end_ms);
        }
        self.running.insert(run.task.clone(), run.clone());
        self.starts.push(run);
        Ok(())
    }

    /// Returns whether any task has ended.
    fn report_ends(&mut self) -> PromiseResult<bool> {
        let now_ms = self.cluster.sim.now_ms();
        let due = self.ends.extract_if(.., |_, (at_ms, _)| *at_ms <= now_ms);
        let due: Vec<_> = due.collect();
        for (name, (_, status)) in &due {
            self.cluster.log(&format!("{name} is {}", status["state"]));
            self.cluster
                .patch("tasks", name, &json!({ "status": status }))?;
        }
        Ok(!due.is_empty())
    }

    /// Lets one scheduler act. Returns false if none is due.
    fn run_scheduler(&mut self) -> PromiseResult<bool> {
        let now_ms = self.cluster.sim.now_ms();
        let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let mut libraries = self.libraries.values_mut();
        if let Some(library) = libraries.find(|library| is_due(library.due_ms())) {
            return library.run(self.cluster).map(|()| true);
        }
        let mut mesos = self.mesos.values_mut();
        let due = mesos.find(|scheduler| is_due(scheduler.due_ms()));
        Ok(due.map(|scheduler| scheduler.reply(self.cluster)).is_some())
    }

    fn fill_backlogs(&mut self) {
        for (framework, backlog) in &mut self.backlogs {
            while let Some(name) = backlog.next_task(framework) {
                let mut task = json!({ "metadata": { "name": name }, "spec": backlog.spec });
                task["spec"]["framework"] = framework.as_str().into();
                // Its user gives up on a task that the quota refuses.
                if let Err(refusal) = self.cluster.put("Task", task) {
                    self.cluster.log(&format!("{name} is refused: {refusal}"));
                }
            }
        }
    }
}

fn observed_run(name: &str, task: &Value, at_ms: u64) -> ObservedRun {
    let spec = &task["spec"];
    let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
    let resources = parse_resources(&spec["resources"]).unwrap_or_default();
    ObservedRun {
        task: name.to_owned(),
        framework: text("framework"),
        agent: text("agent"),
        milli_cpus: resources.get("cpus").get(),
        at_ms,
    }
}
