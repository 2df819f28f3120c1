//! Plan entries: sets of identical agents, and sets of identical tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};
use stoa_controllers::model::{ObjectKey, ObjectName};
use stoa_manifests::codec;
use stoa_manifests::decode::{ManifestDocument, ManifestProblem, check};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AbilitySet;
use stoa_manifests::resources::ResourceList;

use super::super::duration_range::DurationRange;
use super::super::job::{GANG_SIZE_MAX, JobTemplate, ReplayJob};
use super::object;

/// Default namespace for tasks.
pub(super) const NAMESPACE: &str = "default";

/// A set of identical agents.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct AgentSetSpec {
    name: String,
    #[serde(default)]
    count: Option<u32>,
    resources: ResourceList,
    #[serde(default)]
    attributes: BTreeMap<String, String>,
    #[serde(default)]
    taints: Vec<Value>,
}

impl AgentSetSpec {
    pub(super) fn parse(value: &Value) -> Result<Self, String> {
        let nodes = codec::from_value::<Self>(value).map_err(|error| error.to_string())?;
        let errors = nodes.resources.exact().err().unwrap_or_default();
        if let Some(error) = errors.first() {
            return Err(format!("resources.{}: {}", error.key, error.message));
        }
        let agent = object("Agent", &ObjectKey::new("", &nodes.name), &nodes.spec());
        let problem = admission_problems(agent).next();
        problem.map_or(Ok(nodes), |one| {
            let field = one
                .path
                .split_once('.')
                .map_or(&*one.path, |(_, field)| field);
            Err(format!("{field}: {}", one.message))
        })
    }

    fn spec(&self) -> Value {
        json!({ "attributes": self.attributes, "taints": self.taints })
    }

    pub(super) fn count(&self) -> usize {
        usize::try_from(self.count.unwrap_or(1)).unwrap_or(usize::MAX)
    }

    pub(super) fn objects(self) -> impl Iterator<Item = (&'static str, Value)> {
        let spec = self.spec();
        let names = names(&self.name, self.count);
        names.map(move |name| ("agents", agent(&name, &spec, &json!(self.resources))))
    }
}

/// Returns the problems for which a real server would reject the object. The model does not.
fn admission_problems(object: Value) -> impl Iterator<Item = ManifestProblem> {
    let document = ManifestDocument {
        object,
        ..ManifestDocument::default()
    };
    check(&document).into_iter().filter(|one| !one.warning)
}

/// Builds a Ready agent.
pub(in crate::replay) fn agent(name: &str, spec: &Value, resources: &Value) -> Value {
    let mut agent = object("Agent", &ObjectKey::new("", name), spec);
    agent["status"] =
        json!({ "phase": "Ready", "allocatable": resources, "abilities": all_abilities() });
    agent
}

/// Returns the abilities of a simulated agent.
pub(in crate::replay) fn all_abilities() -> Vec<String> {
    AbilitySet::default().missing_names()
}

/// Returns `NAME`, or `NAME-1`, `NAME-2` and so on if a count is given.
fn names(name: &str, count: Option<u32>) -> impl Iterator<Item = String> + use<> {
    let name = name.to_owned();
    let numbered = count.is_some();
    (1..=count.unwrap_or(1)).map(move |n| {
        if numbered {
            format!("{name}-{n}")
        } else {
            name.clone()
        }
    })
}

/// A set of identical tasks that arrive one after another.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct TaskSetSpec {
    name: String,
    #[serde(default)]
    namespace: Option<String>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    count: Option<u32>,
    /// Arrival time of the first task.
    #[serde(default)]
    at: Option<Span>,
    /// Interval between task arrivals. If absent, all tasks arrive at once.
    #[serde(default)]
    every: Option<DurationRange>,
    /// Duration of each task. If absent, the tasks run until the simulation ends.
    #[serde(default)]
    lasts: Option<DurationRange>,
    /// Whether to set `expectedDuration` to the actual duration.
    #[serde(default)]
    #[serde(rename = "told")]
    declares_duration: bool,
    /// If not zero, each arrival is a gang of this many tasks.
    #[serde(default)]
    gang: u32,
    /// The task spec, as in a manifest. The command may be omitted.
    spec: Value,
}

impl TaskSetSpec {
    /// Parses one entry of a Simulation's `spec.tasks`. Each error is a pair of a path within that
    /// entry and a message.
    pub(super) fn parse(value: &Value) -> Result<Self, Vec<(String, String)>> {
        let batch = codec::from_value::<Self>(value);
        let mut batch = batch.map_err(|error| vec![(String::new(), error.to_string())])?;
        if !batch.spec.is_object() {
            let text = "must be an object, for example {framework: f, resources: {cpus: 1}}";
            return Err(vec![(".spec".to_owned(), text.to_owned())]);
        }
        let runs = ["command", "args", "image", "containers", "executor"];
        if runs.iter().all(|field| batch.spec[*field].is_null()) {
            batch.spec["command"] = json!(["true"]);
        }
        let namespace = batch.namespace.as_deref().unwrap_or(NAMESPACE);
        let mut task = object("Task", &ObjectKey::new(namespace, &batch.name), &batch.spec);
        task["metadata"]["labels"] = json!(batch.labels);
        let mut errors: Vec<(String, String)> = admission_problems(task)
            .map(|one| {
                (
                    format!(".{}", one.path.trim_start_matches("metadata.")),
                    one.message,
                )
            })
            .collect();
        if batch.gang > GANG_SIZE_MAX {
            errors.push((
                ".gang".to_owned(),
                format!("must be at most {GANG_SIZE_MAX}"),
            ));
        }
        if errors.is_empty() {
            Ok(batch)
        } else {
            Err(errors)
        }
    }

    pub(super) fn task_count(&self) -> usize {
        let tasks = u64::from(self.count.unwrap_or(1)) * u64::from(self.gang.max(1));
        usize::try_from(tasks).unwrap_or(usize::MAX)
    }

    pub(super) fn jobs(self) -> impl Iterator<Item = ReplayJob> {
        let namespace: ObjectName = self.namespace.as_deref().unwrap_or(NAMESPACE).into();
        let model = Arc::new(JobTemplate {
            class: self.name.as_str().into(),
            metadata: json!({ "labels": self.labels }),
            spec: self.spec,
            declares_duration: self.declares_duration,
            gang_size: self.gang,
            last_member_resources: None,
        });
        let every = self.every.unwrap_or_default();
        let lasts = self.lasts;
        let mut at_ms = self.at.map_or(0, Span::ms);
        let names = names(&self.name, self.count);
        (0_u32..).zip(names).map(move |(number, name)| {
            if number > 0 {
                at_ms = at_ms.saturating_add(every.interval_ms(number));
            }
            ReplayJob {
                at_ms,
                key: ObjectKey {
                    namespace: namespace.clone(),
                    name: name.into(),
                },
                duration_ms: lasts.map(|lasts| lasts.duration_ms(number)),
                template: Arc::clone(&model),
            }
        })
    }
}
