//! "No dependant runs on a parent's outdated result": a pipeline of Tasks and TaskGroups is edited
//! while it runs, one object at a time and in any order. It uses the real verbs, because admission
//! takes part.
//!
//! Meanwhile runs fail and the leader changes. Each pipeline must also finish.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_manifests::lifecycle::SPEC_CHANGED;

use super::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

/// A Task, or a group of two. Its version is the argument of its command.
struct PipelineStep {
    name: String,
    is_group: bool,
    parents: Vec<usize>,
    /// The version in the user's file.
    wanted: u64,
    /// The version on the server.
    written: u64,
}

struct PipelineScenario<'a> {
    cluster: &'a mut PromiseCluster,
    rng: &'a mut ScenarioRng,
    steps: Vec<PipelineStep>,
    /// The version of the latest edit.
    version: u64,
    /// The version that each task has last started with.
    started: BTreeMap<String, u64>,
    /// The version that each task has last succeeded with.
    results: BTreeMap<String, u64>,
}

/// A run starts only when all its ancestors have succeeded with their current versions, and in the end
/// every step has.
pub(super) fn runs_on_current_results(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    cluster.sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    let setup = format!(
        "pool p\nframework f pool=p\nagent n1 cpus={}",
        rng.between(2, 4)
    );
    let setup = setup.parse::<SimScenario>().map_err(|it| it.to_string())?;
    for (_, command) in &setup.commands {
        cluster.sim.execute(command).map_err(|it| it.to_string())?;
    }
    let steps = (0..rng.one_of(&[2_usize, 3, 4, 5])).map(|at| PipelineStep {
        name: format!("step{at}"),
        is_group: rng.one_in(3),
        parents: (0..at).filter(|_| rng.one_in(2)).collect(),
        wanted: 0,
        written: 0,
    });
    let steps = steps.collect();
    let mut scenario = PipelineScenario {
        cluster,
        rng,
        steps,
        version: 0,
        started: BTreeMap::new(),
        results: BTreeMap::new(),
    };
    for _ in 0..4 {
        scenario.apply()?;
        for _ in 0..scenario.rng.below(16) {
            if scenario.rng.one_in(12) {
                scenario.cluster.change_leader();
            }
            scenario.pass(1_000)?;
        }
    }
    scenario.finish()
}

impl PipelineScenario<'_> {
    /// Creates all steps, or changes some, as kubectl does.
    fn apply(&mut self) -> PromiseResult {
        self.version += 1;
        let mut changed: Vec<usize> = (0..self.steps.len()).collect();
        changed.retain(|_| self.version == 1 || !self.rng.one_in(3));
        self.rng.shuffle(&mut changed);
        for at in &changed {
            self.steps[*at].wanted = self.version;
        }
        for at in changed {
            self.write(at)?;
            self.pass(300)?;
        }
        Ok(())
    }

    fn write(&mut self, at: usize) -> PromiseResult {
        self.steps[at].written = self.version;
        let step = &self.steps[at];
        let parents = step.parents.iter().map(|it| &self.steps[*it]);
        let parents = Vec::from_iter(parents.map(|it| format!("{}/{}", it.resource(), it.name)));
        let line = format!(
            "{} gets version {}, after {parents:?}",
            step.name, step.written
        );
        self.cluster.log(&line);
        let mut spec = json!({
            "command": ["echo", step.written.to_string()], "resources": { "cpus": "1" },
            "restartPolicy": "OnFailure", "retry": { "maxBackoff": "2s" },
        });
        if step.is_group {
            let tasks = ["a", "b"].map(|name| json!({ "name": name, "spec": spec }));
            spec = json!({ "tasks": tasks });
        }
        spec["framework"] = "f".into();
        if !parents.is_empty() {
            spec["after"] = json!({ "success": parents });
        }
        let object = json!({ "metadata": { "name": step.name }, "spec": spec });
        match (self.version, step.is_group) {
            (1, true) => self.cluster.put("TaskGroup", object),
            (1, false) => self.cluster.put("Task", object),
            _ => self.cluster.patch(step.resource(), &step.name, &object),
        }
    }

    /// Lets time pass, and then ends some of the runs.
    fn pass(&mut self, ms: u64) -> PromiseResult {
        self.cluster.now_s += ms / 1_000;
        self.start_runs(ms)?;
        for name in Vec::from_iter(self.steps.iter().flat_map(PipelineStep::task_names)) {
            let task = self.cluster.get("tasks", &name);
            if task["status"]["state"] != "Running" || self.rng.one_in(2) {
                continue;
            }
            let version = self.started[&name];
            // An outdated run may also end by itself before its agent stops it.
            let status = if version != version_of(task) && self.rng.one_in(2) {
                json!({ "state": "Killed", "reason": SPEC_CHANGED })
            } else if self.rng.one_in(5) {
                json!({ "state": "Failed" })
            } else {
                self.results.insert(name.clone(), version);
                json!({ "state": "Finished" })
            };
            self.report(&name, &status)?;
        }
        self.start_runs(0)
    }

    /// Starts and checks the runs that are bound within this time.
    fn start_runs(&mut self, ms: u64) -> PromiseResult {
        self.cluster.sim.advance(ms).map_err(|it| it.to_string())?;
        for at in 0..self.steps.len() {
            for name in self.steps[at].task_names() {
                let task = self.cluster.get("tasks", &name);
                if task["status"]["state"] == "Staging" {
                    let version = version_of(task);
                    self.started.insert(name.clone(), version);
                    self.report(&name, &json!({ "state": "Running" }))?;
                    self.check_ancestors(at, version == self.version)?;
                }
            }
        }
        Ok(())
    }

    fn report(&mut self, name: &str, status: &Value) -> PromiseResult {
        let version = self.started[name];
        self.cluster
            .log(&format!("{name}, version {version}: {status}"));
        self.cluster
            .patch("tasks", name, &json!({ "status": status }))
    }

    /// A run that the latest edit has caused also needs the part of that edit that is not written yet.
    fn check_ancestors(&self, at: usize, is_of_latest_edit: bool) -> PromiseResult {
        self.steps[at].parents.iter().try_for_each(|&at| {
            let parent = &self.steps[at];
            let version = if is_of_latest_edit {
                parent.wanted
            } else {
                parent.written
            };
            ensure(self.has_result(parent, version), || {
                format!(
                    "a run started before version {version} of {} had succeeded",
                    parent.name
                )
            })?;
            self.check_ancestors(at, is_of_latest_edit)
        })
    }

    fn has_result(&self, step: &PipelineStep, version: u64) -> bool {
        let names = step.task_names();
        names
            .iter()
            .all(|it| self.results.get(it) == Some(&version))
    }

    fn finish(&mut self) -> PromiseResult {
        for _ in 0..300 {
            if self.steps.iter().all(|it| self.has_result(it, it.wanted)) {
                return Ok(());
            }
            self.pass(1_000)?;
        }
        Err(format!("the pipeline does not finish: {:?}", self.results))
    }
}

impl PipelineStep {
    fn resource(&self) -> &'static str {
        if self.is_group { "taskgroups" } else { "tasks" }
    }

    fn task_names(&self) -> Vec<String> {
        if self.is_group {
            vec![format!("{}-a", self.name), format!("{}-b", self.name)]
        } else {
            vec![self.name.clone()]
        }
    }
}

fn version_of(task: &Value) -> u64 {
    let argument = task["spec"]["command"][1].as_str();
    argument.and_then(|it| it.parse().ok()).unwrap_or_default()
}
