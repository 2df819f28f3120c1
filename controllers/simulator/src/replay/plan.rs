//! `ReplayPlan`: the hosts, pools and frameworks of a simulation, and the arrival times of its
//! tasks.
//!
//! A plan is read from ordinary manifests, in the form that `kubectl apply` accepts and `kubectl
//! get -o yaml` prints. It is also read from `Simulation` documents, a kind that only the simulator
//! knows:
//!
//! ```yaml
//! apiVersion: stoa.dev/v1
//! kind: Simulation
//! metadata: {name: day}
//! spec:
//!   until: 24h
//!   agents: [{name: node, count: 20, resources: {cpus: 16, mem: 64Gi}, attributes: {rack: r1}}]
//!   frameworks: [{name: f, model: Slow, roundTime: 3s}]
//!   tasks:
//!   - {name: report, count: 500, at: 8h, every: 1m..3m, lasts: 5m..20m, spec: {framework: f, resources: {cpus: 2}}}
//! ```

mod entry;
mod import;
mod schedulers;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_manifests::codec;
use stoa_manifests::decode::{self, ManifestDocument, ManifestProblem};
use stoa_manifests::dependency::{After, WorkKind};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{API_VERSION, AgentGroup};

use super::ReplayError;
use super::job::ReplayJob;
use crate::server::key_of;

pub(super) use entry::agent;
use entry::{AgentSetSpec, TaskSetSpec};
use schedulers::FrameworkApi;
pub use schedulers::SchedulerModel;

/// Maximum number of tasks. This many fit in the memory of a small host.
const TASKS_MAX: usize = 1_000_000;

/// Maximum number of agents: the supported cluster size plus a margin.
const AGENTS_MAX: usize = 100_000;

/// The complete input of a simulation.
#[derive(Clone, Debug, Default)]
pub struct ReplayPlan {
    /// The initial objects, each with its API resource name, such as `agents`.
    pub(super) objects: Vec<(&'static str, Value)>,
    /// Additions, changes and removals of hosts, as (time, key, Agent object). The object is `None`
    /// for a removal.
    pub(super) host_events: Vec<(u64, ObjectKey, Option<Value>)>,
    /// The jobs, sorted by arrival once the plan is complete.
    pub(super) jobs: Vec<ReplayJob>,
    /// The time at which the simulation stops. With `None`, it stops after the last event.
    pub(super) until_ms: Option<u64>,
    host_start: Option<Span>,
    /// The group of each imported task that has one.
    imported_members: BTreeMap<ObjectKey, ObjectKey>,
    /// The external frameworks among the manifests.
    external: BTreeMap<ObjectKey, FrameworkApi>,
    /// The stated model of each framework's scheduler.
    models: BTreeMap<ObjectKey, SchedulerModel>,
    /// Messages about input that was ignored.
    pub notes: Vec<String>,
}

/// The spec of a `Simulation` document.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SimulationSpec {
    #[serde(default)]
    until: Option<Span>,
    #[serde(default)]
    host_start: Option<Span>,
    #[serde(default)]
    agents: Vec<Value>,
    #[serde(default)]
    frameworks: Vec<Value>,
    #[serde(default)]
    tasks: Vec<Value>,
}

impl ReplayPlan {
    /// Adds a document to the plan.
    ///
    /// # Errors
    /// Returns all problems in the document, each with its line.
    pub fn add(&mut self, document: &ManifestDocument) -> Result<(), Vec<ManifestProblem>> {
        let kind = document.object["kind"].as_str().unwrap_or_default();
        if kind == "Simulation" {
            return self.add_simulation(document);
        }
        let found = decode::check(document);
        if found.iter().any(|problem| !problem.warning) {
            return Err(found.into_iter().filter(|one| !one.warning).collect());
        }
        if self.import(&document.object).is_none() {
            let name = key_of(&document.object).name;
            self.notes.push(format!(
                "{kind} {name} has ended or does not affect allocation, and is left out"
            ));
        }
        Ok(())
    }

    /// Sets the end time of the simulation, overriding any `until` in the documents.
    pub fn stop_at(&mut self, until: Span) {
        self.until_ms = Some(until.ms());
    }

    fn add_simulation(&mut self, document: &ManifestDocument) -> Result<(), Vec<ManifestProblem>> {
        let spec = document.object.get("spec").unwrap_or(&Value::Null);
        let spec = codec::from_value::<Option<SimulationSpec>>(spec);
        let spec = spec.map_err(|error| vec![problem(document, "spec", error.to_string())])?;
        let spec = spec.unwrap_or_default();
        let mut problems = envelope_problems(document);
        for (index, value) in spec.agents.iter().enumerate() {
            let path = format!("spec.agents[{index}]");
            match AgentSetSpec::parse(value) {
                Ok(nodes) if self.objects.len() + nodes.count() <= AGENTS_MAX => {
                    self.objects.extend(nodes.objects());
                }
                Ok(_) => {
                    let text =
                        format!("this entry brings the total to more than {AGENTS_MAX} agents");
                    problems.push(problem(document, &path, text));
                }
                Err(text) => problems.push(problem(document, &path, text)),
            }
        }
        for (index, value) in spec.frameworks.iter().enumerate() {
            if let Err(text) = self.add_model(value) {
                let path = format!("spec.frameworks[{index}]");
                problems.push(problem(document, &path, text));
            }
        }
        for (index, value) in spec.tasks.iter().enumerate() {
            let path = format!("spec.tasks[{index}]");
            match TaskSetSpec::parse(value) {
                Ok(batch) if self.task_count() + batch.task_count() <= TASKS_MAX => {
                    self.jobs.extend(batch.jobs());
                }
                Ok(_) => {
                    let text =
                        format!("this entry brings the total to more than {TASKS_MAX} tasks");
                    problems.push(problem(document, &path, text));
                }
                Err(errors) => {
                    let errors = errors.into_iter();
                    problems.extend(
                        errors.map(|(inner, text)| {
                            problem(document, &format!("{path}{inner}"), text)
                        }),
                    );
                }
            }
        }
        self.host_start = spec.host_start.or(self.host_start);
        if let Some(until) = spec.until {
            self.stop_at(until);
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }

    fn task_count(&self) -> usize {
        self.jobs.iter().map(ReplayJob::task_count).sum()
    }

    /// Creates the frameworks and pools that are referenced but not defined, and sorts the jobs.
    pub(super) fn complete(&mut self) -> Result<(), ReplayError> {
        self.complete_groups()?;
        if self.agents().next().is_none() && self.keys("agentgroups").is_empty() {
            return Err(ReplayError::NoAgents);
        }
        // A group creates its tasks itself.
        let groups = self.keys("taskgroups");
        let members = &self.imported_members;
        self.jobs
            .retain(|job| members.get(&job.key).is_none_or(|it| !groups.contains(it)));
        if self.jobs.is_empty() && groups.is_empty() {
            return Err(ReplayError::NoTasks);
        }
        self.jobs.sort_by_key(|job| job.at_ms);
        self.host_events.sort_by_key(|(at_ms, ..)| *at_ms);
        let known = self.keys("frameworks");
        let named = self
            .specs()
            .filter_map(|(key, spec)| Some(key.sibling(spec["framework"].as_str()?)))
            .chain(self.models.keys().cloned());
        let missing: BTreeSet<ObjectKey> = named.filter(|key| !known.contains(key)).collect();
        for key in missing {
            let spec = json!({ "pool": &*key.name });
            self.objects
                .push(("frameworks", object("Framework", &key, &spec)));
        }
        let known = self.keys("resourcepools");
        let frameworks = self.objects.iter().filter(|(of, _)| *of == "frameworks");
        let pools = frameworks.filter_map(|(_, object)| object["spec"]["pool"].as_str());
        let pools = pools.map(|pool| ObjectKey::new("", pool));
        let missing: BTreeSet<ObjectKey> = pools.filter(|key| !known.contains(key)).collect();
        for key in missing {
            self.objects
                .push(("resourcepools", object("ResourcePool", &key, &json!({}))));
        }
        Ok(())
    }

    /// Checks that hosts start in time. An agent whose group is not in the plan stays.
    fn complete_groups(&mut self) -> Result<(), ReplayError> {
        let groups = self.keys("agentgroups");
        let start = self.host_start();
        for (_, object) in &mut self.objects {
            let group = object["spec"]["group"]["name"].as_str();
            if group.is_some_and(|name| !groups.contains(&ObjectKey::new("", name))) {
                object["spec"]["group"].take();
            }
            if object["kind"] == "AgentGroup"
                && codec::from_value::<AgentGroup>(object)
                    .is_ok_and(|group| group.spec.start_timeout().ms() <= start.ms())
            {
                let why = format!(
                    "its startTimeout must be longer than the Simulation's hostStart of {start}"
                );
                return Err(ReplayError::Rejected {
                    what: format!("AgentGroup {}", key_of(object).name),
                    why,
                });
            }
        }
        Ok(())
    }

    /// Returns how long the host of an AgentGroup takes to register.
    pub(super) fn host_start(&self) -> Span {
        self.host_start.unwrap_or(Span::from_secs(60))
    }

    /// Returns the initial agents, and each later version of an agent.
    pub(super) fn agents(&self) -> impl Iterator<Item = &Value> {
        let initial = self.objects.iter().filter(|(of, _)| *of == "agents");
        let later = self
            .host_events
            .iter()
            .filter_map(|(_, _, agent)| agent.as_ref());
        initial.map(|(_, agent)| agent).chain(later)
    }

    /// Returns the spec of each task and group.
    fn specs(&self) -> impl Iterator<Item = (ObjectKey, &Value)> {
        let groups = self.objects.iter().filter(|(of, _)| *of == "taskgroups");
        let groups = groups.map(|(_, group)| (key_of(group), &group["spec"]));
        let jobs = self.jobs.iter();
        groups.chain(jobs.map(|job| (job.key.clone(), &job.template.spec)))
    }

    /// Returns the tasks and groups that others depend on.
    pub(super) fn parents(&self) -> BTreeSet<ObjectKey> {
        let mut parents = BTreeSet::new();
        for (key, spec) in self.specs() {
            let after = spec.get("after").and_then(|it| codec::from_value(it).ok());
            let named = After::dependencies(&after.unwrap_or_default(), WorkKind::Task);
            parents.extend(named.iter().map(|it| key.sibling(&it.parent.name)));
        }
        parents
    }

    pub(super) fn keys(&self, plural: &str) -> BTreeSet<ObjectKey> {
        let objects = self.objects.iter().filter(|(of, _)| *of == plural);
        objects.map(|(_, object)| key_of(object)).collect()
    }
}

/// Builds a manifest from a kind, a key and a spec.
pub(super) fn object(kind: &str, key: &ObjectKey, spec: &Value) -> Value {
    let mut object = json!({
        "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": &*key.name }, "spec": spec,
    });
    if !key.namespace.is_empty() {
        object["metadata"]["namespace"] = Value::from(&*key.namespace);
    }
    object
}

/// Checks the fields of a Simulation outside its spec.
fn envelope_problems(document: &ManifestDocument) -> Vec<ManifestProblem> {
    let fields = document.object.as_object().into_iter().flatten();
    let problems = fields.filter_map(|(field, value)| {
        let message = match field.as_str() {
            "apiVersion" if value != API_VERSION => format!("must be {API_VERSION}"),
            "apiVersion" | "kind" | "metadata" | "spec" => return None,
            _other => "unknown field; `until`, `agents` and `tasks` belong in `spec`".to_owned(),
        };
        Some(problem(document, field, message))
    });
    problems.collect()
}

fn problem(document: &ManifestDocument, path: &str, message: String) -> ManifestProblem {
    ManifestProblem {
        document: document.index,
        line: document.line_of(path),
        path: path.to_owned(),
        message,
        ..ManifestProblem::default()
    }
}
