//! Imports manifests. An object that was exported from a server is reset to its initial state.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::object_cache::RESOURCE_TYPES;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::dependency::{After, DependencyState, RequiredEnd, WorkKind};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{AgentPhase, Demand, FrameworkSpec, Scheduler, TaskGroup, TaskSpec};
use stoa_manifests::lifecycle::TaskState;

use super::ReplayPlan;
use super::entry::{NAMESPACE, all_abilities};
use super::schedulers::FrameworkApi;
use crate::replay::job::{JobTemplate, ReplayJob};

/// The parts of a manifest of any kind that a simulation keeps.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct ImportedObject {
    api_version: Option<String>,
    kind: String,
    metadata: ImportedMetadata,
    spec: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<ImportedStatus>,
}

#[derive(Debug, Deserialize, Serialize)]
struct ImportedMetadata {
    name: Option<String>,
    namespace: Option<String>,
    labels: Option<Map<String, Value>>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct ImportedStatus {
    /// Of a task.
    #[serde(default, skip_serializing)]
    state: Value,
    /// Of a task or group.
    #[serde(default, skip_serializing)]
    conditions: Vec<Condition>,
    /// Of an agent.
    allocatable: Option<Map<String, Value>>,
    #[serde(skip_deserializing)]
    phase: Option<AgentPhase>,
    #[serde(skip_deserializing)]
    abilities: Vec<String>,
}

impl ReplayPlan {
    /// Adds a manifest. Returns `None` if its kind does not affect allocation, or it is a
    /// terminated task or group.
    pub(super) fn import(&mut self, manifest: &Value) -> Option<()> {
        let mut object: ImportedObject = codec::from_value(manifest).ok()?;
        let resource = RESOURCE_TYPES.iter().find(|it| it.kind == object.kind)?;
        let namespace = object.metadata.namespace.take();
        object.metadata.namespace = resource
            .namespaced
            .then(|| namespace.unwrap_or_else(|| NAMESPACE.to_owned()));
        let status = object.status.take().unwrap_or_default();
        match resource.plural.as_str() {
            "services" => return None,
            "tasks" if codec::from_value(&status.state).is_ok_and(TaskState::is_terminal) => {
                return None;
            }
            "tasks" => {
                // A task loses its conditions when it starts.
                if codec::from_value(&status.state).is_ok_and(TaskState::is_active) {
                    object.remove_spec_fields(&["after"]);
                }
                object.remove_met_parents(WorkKind::Task, &status.conditions);
                let job = object.into_job();
                if let Some(group) = manifest["spec"]["group"].as_str() {
                    self.imported_members
                        .insert(job.key.clone(), job.key.sibling(group));
                }
                self.jobs.push(job);
                return Some(());
            }
            "taskgroups" => {
                object.remove_met_parents(WorkKind::TaskGroup, &status.conditions);
                if let Ok(TaskGroup {
                    mut spec,
                    status: Some(own),
                    ..
                }) = codec::from_value(manifest)
                {
                    for ended in own.members.iter().filter(|it| it.ended.is_some()) {
                        spec.tasks.retain(|it| it.name != ended.name);
                    }
                    if spec.tasks.is_empty() {
                        return None;
                    }
                    object
                        .spec
                        .as_mut()?
                        .insert("tasks".to_owned(), json!(spec.tasks));
                }
            }
            "agents" => {
                let phase = Some(AgentPhase::Ready);
                object.status = Some(ImportedStatus {
                    phase,
                    abilities: all_abilities(),
                    ..status
                });
            }
            "frameworks" => self.import_framework(&mut object),
            "agentgroups" | "resourcepools" | "reservations" | "poddisruptionbudgets" => {}
            _other => return None,
        }
        self.objects.push((&resource.plural, json!(object)));
        Some(())
    }

    /// Records an external framework, and removes the state of its real scheduler.
    fn import_framework(&mut self, framework: &mut ImportedObject) {
        let key = framework.key();
        let Some(fields) = &mut framework.spec else {
            return;
        };
        let spec: FrameworkSpec = codec::from_value(&json!(fields)).unwrap_or_default();
        match (spec.scheduler, spec.mesos) {
            (Scheduler::Builtin, _) => self.external.remove(&key),
            (Scheduler::External, None) => self.external.insert(key, FrameworkApi::Stoa),
            (Scheduler::External, Some(_)) => self.external.insert(key, FrameworkApi::Mesos),
        };

        // Without a stream, a Mesos framework would get no offers and be torn down.
        fields.remove("mesos");
        if let Some(demand) = spec.demand {
            let declared = Demand {
                suppressed: false,
                chooses_agents: false,
                suppressed_pools: Vec::new(),
                requested: None,
                ..demand
            };
            fields.insert("demand".to_owned(), json!(declared));
        }
    }
}

impl ImportedObject {
    fn key(&self) -> ObjectKey {
        ObjectKey::new(
            self.metadata.namespace.as_deref().unwrap_or_default(),
            self.metadata.name.as_deref().unwrap_or_default(),
        )
    }

    fn remove_spec_fields(&mut self, fields: &[&str]) {
        if let Some(spec) = &mut self.spec {
            spec.retain(|field, _| !fields.contains(&field.as_str()));
        }
    }

    /// Parents that have ended are left out, so their dependants would wait for them forever.
    fn remove_met_parents(&mut self, kind: WorkKind, conditions: &[Condition]) {
        let Some(after) = self.spec.as_mut().and_then(|spec| spec.get_mut("after")) else {
            return;
        };
        let named = codec::from_value::<After>(after).unwrap_or_default();
        let mut unmet = named.dependencies(kind);
        unmet.retain(|it| it.recorded(conditions) != Some(DependencyState::Met));
        for required in RequiredEnd::ALL {
            let listed = unmet.iter().filter(|it| it.required == required);
            after[required.field()] = listed.map(|it| it.parent.to_string()).collect();
        }
    }

    fn into_job(mut self) -> ReplayJob {
        self.remove_spec_fields(&["agent", "reservation", "pool", "mesos", "group"]);
        let key = self.key();
        let metadata = json!(self.metadata);
        let spec = Value::from(self.spec);
        // The server model reports an invalid spec when the task arrives.
        let task: TaskSpec = codec::from_value(&spec).unwrap_or_default();
        ReplayJob {
            at_ms: 0,
            key,
            duration_ms: task.expected_duration.map(Span::ms),
            template: Arc::new(JobTemplate {
                class: task.framework.into(),
                metadata,
                spec,
                ..JobTemplate::default()
            }),
        }
    }
}
