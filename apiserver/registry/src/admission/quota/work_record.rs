//! `WorkRecord`: what decides whether a stored object may be displaced, or keeps another one.

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use kube::ResourceExt;
use serde_json::Value;
use stoa_manifests::dependency::{self, After, RequiredEnd, WorkKind};
use stoa_manifests::kinds::{Framework, GROUP, Task, TaskGroup};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::workload::JOB_NAME_LABEL;
use stoa_manifests::{codec, derived};
use stoa_objects::{keys, metadata, object, partial, partial_structs};
use stoa_store::{KvItem, Revision, StoreView};

use super::task_rows;
use crate::task_fields::AGENT_FINALIZER;

/// The field manager of `stoa run` and `stoa rerun`.
pub(crate) const RUN_MANAGER: &str = "stoa-run";

/// The resources that have records. A Pod shares that of its Task.
pub(super) const RECORDED: [(&str, &str); 5] = [
    (GROUP, "frameworks"),
    ("batch", "jobs"),
    ("batch", "cronjobs"),
    (GROUP, "taskgroups"),
    (GROUP, "tasks"),
];

partial_structs! {
    struct ParentFields {
        metadata: ParentAnnotations,
        spec: ParentSpecFields,
    }

    struct ParentSpecFields {
        after: After,
        job_template: ParentTemplateFields,
    }

    struct ParentTemplateFields {
        metadata: ParentAnnotations,
    }

    struct ParentAnnotations {
        annotations: std::collections::BTreeMap<String, String>,
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WorkRecordKind {
    Task,
    Pod,
    Job,
    Group,
    Framework,
    /// A CronJob, or an object that cannot be decoded. It never ends.
    #[default]
    Other,
}

#[derive(Debug, Default)]
pub(super) struct WorkRecord {
    pub(super) kind: WorkRecordKind,
    pub(super) revision: Revision,
    pub(super) bytes: usize,
    /// Whose work a task is.
    pub(super) user: Option<String>,
    /// The size of the rows that an ended task leaves when it gives way.
    pub(super) row_bytes: usize,
    /// Set once it has ended, and no retry follows.
    pub(super) ended_at: Option<Timestamp>,
    pub(super) has_succeeded: bool,
    /// Whether it came from no manifest, so that nothing would create it again.
    pub(super) is_one_off: bool,
    /// Whether it has a finalizer, or is being deleted already.
    pub(super) is_held: bool,
    /// The key of the Job of a Pod or pilot, or of another task's Framework.
    pub(super) owner: Option<Bytes>,
    /// Whether the owner's `members_give_way` applies to it.
    pub(super) follows_owner: bool,
    /// For a Job or Framework: whether its ended tasks may give way.
    pub(super) members_give_way: bool,
    pub(super) parents: Vec<(Bytes, RequiredEnd)>,
    /// The key of its group. No object has that key if a Mesos framework launched the group.
    pub(super) group: Option<Bytes>,
}

impl WorkRecord {
    pub(super) fn read(view: &StoreView, item: &KvItem) -> Option<Self> {
        let parts = keys::parse(&item.key)?;
        let namespace = parts.namespace?;
        let object = object::decode(item);
        let record = match parts.plural {
            "tasks" => Self::of_task(&object, namespace),
            "jobs" => Self::of_job(&object),
            "taskgroups" => Self::of_group(&object),
            "frameworks" => Self::of_framework(&object),
            _cron_jobs => None,
        };

        let mut record = record.unwrap_or_default();
        record.revision = item.mod_revision;
        record.parents = parents((parts.group, parts.plural), namespace, &object);
        record.bytes = view.size(&item.key)?;
        if record.kind == WorkRecordKind::Pod {
            record.bytes += view.size(&pod_key(&item.key)?).unwrap_or(0);
        }
        Some(record)
    }

    fn of_task(object: &Value, namespace: &str) -> Option<Self> {
        let task: Task = codec::from_value(object).ok()?;
        let status = task.status.as_ref()?;
        let key = |group, plural, name: &String| keys::object(group, plural, Some(namespace), name);
        // A pilot may have rows that are not recorded yet, and its controller deletes it once they are.
        // Until then it counts as running, which also keeps its array.
        if let Some(pilot) = &task.spec.pilot {
            return Some(Self {
                kind: WorkRecordKind::Task,
                user: task.user().map(str::to_owned),
                owner: Some(key("batch", "jobs", &pilot.job)),
                ..Self::default()
            });
        }

        let mut record = Self {
            kind: WorkRecordKind::Task,
            user: task.user().map(str::to_owned),
            has_succeeded: status.state == TaskState::Finished,
            is_one_off: task.spec.mesos.is_some()
                || is_created_by_run(&task.metadata, "f:framework"),
            is_held: is_held(&task.metadata),
            owner: Some(key(GROUP, "frameworks", &task.spec.framework)),
            // A Mesos framework that has not ended must get its updates first.
            follows_owner: task.spec.mesos.is_some() && !status.updates.is_empty(),
            group: (task.spec.group.as_ref()).map(|name| key(GROUP, "taskgroups", name)),
            ..Self::default()
        };
        if status.state.is_terminal() && lifecycle::should_retry(&task.spec, status, 0).is_none() {
            let finished = status.finished_at.as_ref().map(|time| time.0);
            record.ended_at = Some(finished.unwrap_or_default());
            record.row_bytes = task_rows::stored_bytes(&task);
        }
        if task.spec.pod.is_none() {
            return Some(record);
        }

        record.owner = (task.labels().get(JOB_NAME_LABEL)).map(|name| key("batch", "jobs", name));
        // Nothing creates the record of a run again, so it gives way even if its Job was applied.
        if derived::is_run_record(&task.metadata) {
            record.is_one_off = true;
            return Some(record);
        }
        record.kind = WorkRecordKind::Pod;
        record.follows_owner = true;
        Some(record)
    }

    fn of_job(object: &Value) -> Option<Self> {
        let job: Job = codec::from_value(object).ok()?;
        let conditions = dependency::job_conditions(job.status.as_ref());
        let end = conditions.iter().find(|condition| {
            condition.status == "True" && matches!(&*condition.kind, "Complete" | "Failed")
        });
        let is_one_off = is_created_by_run(&job.metadata, "f:completionMode");
        Some(Self {
            kind: WorkRecordKind::Job,
            ended_at: end.and_then(|end| Some(end.last_transition_time.as_ref()?.0)),
            has_succeeded: end.is_some_and(|end| end.kind == "Complete"),
            is_one_off,
            is_held: is_held(&job.metadata),
            members_give_way: is_one_off,
            ..Self::default()
        })
    }

    fn of_group(object: &Value) -> Option<Self> {
        let group: TaskGroup = codec::from_value(object).ok()?;
        let result = dependency::group_result(group.status.as_ref()?, group.metadata.generation);
        Some(Self {
            kind: WorkRecordKind::Group,
            // A group is never displaced, so the time does not matter.
            ended_at: result.map(|_| Timestamp::UNIX_EPOCH),
            has_succeeded: result == Some(true),
            ..Self::default()
        })
    }

    fn of_framework(object: &Value) -> Option<Self> {
        let framework: Framework = codec::from_value(object).ok()?;
        let ended_at = framework.status?.ended_at.map(|time| time.0);
        let is_mesos = framework.spec.mesos.is_some();
        Some(Self {
            kind: WorkRecordKind::Framework,
            ended_at,
            is_one_off: is_mesos,
            is_held: is_held(&framework.metadata),
            members_give_way: is_mesos && ended_at.is_some(),
            ..Self::default()
        })
    }
}

/// Returns the key of the Pod that a Task with this key would run.
pub(super) fn pod_key(task: &[u8]) -> Option<Bytes> {
    let parts = keys::parse(task)?;
    Some(keys::object("", "pods", parts.namespace, parts.name))
}

/// Returns the keys of what an object waits for. For a CronJob, that is what its Jobs will wait for.
pub(super) fn parents(
    resource: (&str, &str),
    namespace: &str,
    object: &Value,
) -> Vec<(Bytes, RequiredEnd)> {
    let fields = || partial::read::<ParentFields>(object);
    let dependencies = match resource {
        (GROUP, "tasks") => fields().spec.after.dependencies(WorkKind::Task),
        (GROUP, "taskgroups") => fields().spec.after.dependencies(WorkKind::TaskGroup),
        ("batch", "jobs") => dependency::all_of_job(Some(&fields().metadata.annotations)),
        ("batch", "cronjobs") => {
            dependency::all_of_job(Some(&fields().spec.job_template.metadata.annotations))
        }
        _ => Vec::new(),
    };
    let mut parents = Vec::new();
    for dependency in dependencies {
        let (group, plural) = dependency.parent.kind.resource();
        let key = keys::object(group, plural, Some(namespace), &dependency.parent.name);
        parents.push((key, dependency.required));
    }
    parents
}

/// Whether `stoa run` has created the object, and nobody has applied a manifest to it since.
///
/// `stoa rerun` has the same field manager, also on applied objects. But only the creator can own a
/// field of the spec that never changes.
fn is_created_by_run(object: &ObjectMeta, immutable_field: &str) -> bool {
    let entries = object.managed_fields.as_deref().unwrap_or_default();
    let is_apply = |entry: &ManagedFieldsEntry| entry.operation.as_deref() == Some("Apply");
    if entries.iter().any(is_apply) || annotation(object, metadata::LAST_APPLIED).is_some() {
        return false;
    }
    entries
        .iter()
        .filter(|entry| entry.manager.as_deref() == Some(RUN_MANAGER))
        .filter_map(|entry| entry.fields_v1.as_ref())
        .any(|fields| fields.0["f:spec"].get(immutable_field).is_some())
}

/// The agent's finalizer only waits for a process to stop, so it holds nothing that has ended.
fn is_held(object: &ObjectMeta) -> bool {
    let mut finalizers = object.finalizers.iter().flatten();
    object.deletion_timestamp.is_some() || finalizers.any(|name| name != AGENT_FINALIZER)
}

fn annotation<'a>(object: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    object.annotations.as_ref()?.get(key).map(String::as_str)
}
