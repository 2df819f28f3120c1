//! `ReplayJob`: a task or task group with an arrival time and a duration.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_controllers::model::{ObjectKey, ObjectName};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::API_VERSION;

/// Maximum number of tasks in a TaskGroup, as in its schema.
pub(super) const GANG_SIZE_MAX: u32 = 256;

/// A planned task or task group. A plan may have a million jobs, so identical jobs share a
/// template.
#[derive(Clone, Debug)]
pub(super) struct ReplayJob {
    /// Arrival time, relative to the start of the simulation.
    pub(super) at_ms: u64,
    /// Namespace and name.
    pub(super) key: ObjectKey,
    /// Duration of a run. `None` means that the run lasts until the simulation ends.
    pub(super) duration_ms: Option<u64>,
    pub(super) template: Arc<JobTemplate>,
}

/// The fields that identical jobs share.
#[derive(Clone, Debug, Default)]
pub(super) struct JobTemplate {
    /// The name under which the report aggregates these jobs.
    pub(super) class: ObjectName,
    /// Labels and annotations.
    pub(super) metadata: Value,
    /// The task spec, as in a manifest.
    pub(super) spec: Value,
    /// Whether to declare the job's duration to the scheduler, in `expectedDuration`.
    pub(super) declares_duration: bool,
    /// Gang size, or 0 for single tasks.
    pub(super) gang_size: u32,
    /// The resources of the gang's last task, if they differ from those in `spec`.
    pub(super) last_member_resources: Option<Value>,
}

impl ReplayJob {
    /// Returns the API resource name, such as `tasks`, and the object to create for this job.
    pub(super) fn object(&self) -> (&'static str, Value) {
        let mut spec = self.template.spec.clone();
        if self.template.declares_duration
            && let Some(ms) = self.duration_ms
        {
            spec["expectedDuration"] = json!(Span::from_ms(ms));
        }
        let (resource, kind, spec) = match self.template.gang_size {
            0 => ("tasks", "Task", spec),
            size => {
                let after = spec.as_object_mut().and_then(|it| it.remove("after"));
                let members = (1..=size).map(|n| json!({ "name": n.to_string(), "spec": spec }));
                let mut members: Vec<Value> = members.collect();
                if let Some((last, resources)) = members
                    .last_mut()
                    .zip(self.template.last_member_resources.as_ref())
                {
                    last["spec"]["resources"] = resources.clone();
                }
                let framework = &spec["framework"];
                let group = json!({ "framework": framework, "placement": "Spread", "after": after, "tasks": members });
                ("taskgroups", "TaskGroup", group)
            }
        };
        let mut metadata = self.template.metadata.clone();
        metadata["namespace"] = Value::from(&*self.key.namespace);
        metadata["name"] = Value::from(&*self.key.name);
        let object = json!({
            "apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec,
        });
        (resource, object)
    }

    /// Returns the number of tasks.
    pub(super) fn task_count(&self) -> usize {
        usize::try_from(self.template.gang_size.max(1)).unwrap_or(usize::MAX)
    }
}
