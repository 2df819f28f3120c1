//! Rejects a Task, TaskGroup or Job whose dependencies form a cycle, and makes a changed one wait again.
//!
//! Only an object that others already wait for can close a cycle. Those others record that a parent is
//! missing, and so do their dependants. The search therefore follows every parent only at first, and
//! then only those that have such a record or none yet. A long chain is not read again for each link.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::dependency::{self, After, Dependency, DependencyState, WorkKind, WorkRef};
use stoa_manifests::kinds::{Task, TaskGroup, TaskGroupSpec, TaskSpec};
use stoa_manifests::lifecycle;
use stoa_manifests::validate::job_dependency_errors;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use crate::draft::DraftObject;
use crate::field::field;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;

/// The number of ancestors that are read whatever their conditions say. Those may be out of date.
const ANCESTORS_ALWAYS_READ: usize = 32;

/// The number of objects that a message names.
const NAMED_MAX: usize = 8;

/// The fields of a Task, TaskGroup or Job that are read here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DependantJson {
    metadata: DependantMetadataJson,
    spec: DependantSpecJson,
    status: DependantStatusJson,
}

#[derive(Default, Deserialize)]
struct DependantMetadataJson {
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
struct DependantSpecJson {
    after: Option<After>,
}

#[derive(Default, Deserialize)]
struct DependantStatusJson {
    conditions: Option<Vec<Condition>>,
}

/// Validates the dependencies, if any is new.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    let kinds = [WorkKind::Task, WorkKind::TaskGroup, WorkKind::Job];
    let Some(kind) = kinds
        .into_iter()
        .find(|kind| kind.resource() == resource.id())
    else {
        return Ok(());
    };
    let object: &Value = &request.object;
    let named = |object| named_parents(kind, object);
    let field = parents_path(kind);
    if named(object).is_null() || request.old.map(named) == Some(named(object)) {
        return Ok(());
    }
    let own = WorkRef {
        kind,
        name: metadata::text(object, "name").to_owned(),
    };
    let parents = written_dependencies(kind, &request.object).unwrap_or_default();
    let mut causes = Vec::new();
    if kind == WorkKind::Job {
        causes.extend(job_causes(object, &parents));
    }
    // An earlier leader would leave out the entry, and start the work at once.
    if parents.iter().any(|parent| parent.indexes.is_some()) && !request.are_servers_upgraded() {
        let text = "the servers are being upgraded, and a dependency on indexes needs the new release on all of them";
        causes.push(StatusCause::forbidden(field, text));
    }
    let namespace = request.write.namespace.as_deref();
    if let Some(cycle) = find_cycle(request.staged, namespace, &own, parents) {
        let text = format!("the dependencies form a cycle: {}", describe(&cycle));
        causes.push(StatusCause::invalid_because(field, text));
    }
    resource.reject_invalid(object, causes)
}

/// Removes what a Task or TaskGroup has recorded about its parents if it is to run something else, so
/// that it cannot start before the controllers have looked again. The record of a deleted parent stays.
pub(crate) fn reset_conditions(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let object: &Value = &request.object;
    let kind = if request.write.is_task() {
        WorkKind::Task
    } else {
        WorkKind::TaskGroup
    };
    let Some(old) = request
        .old
        .filter(|old| !named_parents(kind, old).is_null())
    else {
        return Ok(());
    };
    let mut fields = lifecycle::restarting_fields().chain([field!(TaskGroupSpec, tasks).path()]);
    if fields.all(|field| old["spec"][field] == object["spec"][field]) {
        return Ok(());
    }
    let namespace = request.write.namespace.as_deref();
    let before = codec::from_value::<DependantJson>(old).unwrap_or_default();
    let mut parents = before.dependencies(kind);
    parents.retain(|dependency| {
        request
            .staged
            .exists(&work_key(namespace, &dependency.parent))
    });
    let types: Vec<String> = parents.iter().map(Dependency::condition_type).collect();
    // A TaskGroup has its conditions in the same place.
    if let Some(Value::Array(all)) =
        field!(Task, status?.conditions).json_mut(request.object.json_mut())
    {
        all.retain(|condition| types.iter().all(|type_| condition["type"] != *type_));
    }
    Ok(())
}

/// Warns of a parent that is a CronJob, and of a CronJob whose Jobs would be rejected for their parents.
pub(crate) fn warn_of_cron_jobs(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let object: &Value = &request.object;
    let (kind, dependant) = match request.write.resource.id().1 {
        "tasks" => (WorkKind::Task, object),
        "taskgroups" => (WorkKind::TaskGroup, object),
        "jobs" => (WorkKind::Job, object),
        _cron_jobs => {
            let template = &object["spec"]["jobTemplate"];
            for error in job_dependency_errors(template) {
                let text = format!(
                    "spec.jobTemplate.{}: {}; no Job can be created",
                    error.path, error.message
                );
                request.warnings.push(text);
            }
            (WorkKind::Job, template)
        }
    };
    if named_parents(kind, dependant).is_null() || request.context.user.is_system() {
        return Ok(());
    }
    let namespace = request.write.namespace.as_deref();
    let dependant = codec::from_value::<DependantJson>(dependant).unwrap_or_default();
    for Dependency { parent, .. } in dependant.dependencies(kind) {
        let cron_job = keys::object("batch", "cronjobs", namespace, &parent.name);
        if request.staged.exists(&cron_job) && !request.staged.exists(&work_key(namespace, &parent))
        {
            request.warnings.push(format!(
                "the parent {parent} does not exist, and the CronJob of that name cannot be a parent; \
                 name one of its Jobs, or run both steps in one Job"
            ));
        }
    }
    Ok(())
}

fn written_dependencies(kind: WorkKind, object: &DraftObject) -> Option<Vec<Dependency>> {
    let after = match kind {
        WorkKind::Task => object.spec::<TaskSpec>().ok()?.after.as_deref(),
        WorkKind::TaskGroup => object.spec::<TaskGroupSpec>().ok()?.after.as_ref(),
        WorkKind::Job => {
            let job = codec::from_value::<DependantJson>(object).ok()?;
            return Some(job.dependencies(kind));
        }
    };
    Some(after?.dependencies(kind))
}

fn work_key(namespace: Option<&str>, work: &WorkRef) -> Bytes {
    let (group, plural) = work.kind.resource();
    keys::object(group, plural, namespace, &work.name)
}

const fn parents_path(kind: WorkKind) -> &'static str {
    match kind {
        WorkKind::Task | WorkKind::TaskGroup => "spec.after",
        WorkKind::Job => "metadata.annotations",
    }
}

fn named_parents(kind: WorkKind, object: &Value) -> &Value {
    match kind {
        WorkKind::Task => field!(Task, spec.after).json(object),
        WorkKind::TaskGroup => field!(TaskGroup, spec.after).json(object),
        WorkKind::Job => &object["metadata"]["annotations"],
    }
}

fn job_causes(job: &Value, parents: &[Dependency]) -> Vec<StatusCause> {
    let errors = job_dependency_errors(job).into_iter();
    let mut causes: Vec<StatusCause> = errors.map(StatusCause::from).collect();
    let manager = job["spec"]["managedBy"].as_str();
    let own = [
        "kubernetes.io/job-controller",
        stoa_manifests::workload::ARRAY_MANAGER,
    ];
    if manager.is_some_and(|manager| !own.contains(&manager))
        && parents.iter().any(|dependency| !dependency.is_optional)
    {
        let text = "another controller would start the Job without waiting for its parents";
        causes.push(StatusCause::forbidden("spec.managedBy", text));
    }
    causes
}

impl DependantJson {
    fn dependencies(&self, kind: WorkKind) -> Vec<Dependency> {
        match kind {
            WorkKind::Job => dependency::all_of_job(self.metadata.annotations.as_ref()),
            WorkKind::Task | WorkKind::TaskGroup => {
                let after = self.spec.after.as_ref();
                after
                    .map(|after| after.dependencies(kind))
                    .unwrap_or_default()
            }
        }
    }

    /// Returns the parents through which the object may wait for one that is being created.
    fn open_parents(&self, kind: WorkKind, trusts_conditions: bool) -> Vec<Dependency> {
        let conditions = self.status.conditions.as_deref().unwrap_or_default();
        let mut all = self.dependencies(kind);
        all.retain(|dependency| match dependency.recorded(conditions) {
            Some(DependencyState::Met | DependencyState::Waiting) => !trusts_conditions,
            Some(
                DependencyState::ParentMissing
                | DependencyState::ParentIncomplete
                | DependencyState::NeverMet,
            )
            | None => true,
        });
        all
    }
}

/// Returns a path from `own` back to itself, on which each object waits for the next.
fn find_cycle(
    staged: &mut StagedTxn,
    namespace: Option<&str>,
    own: &WorkRef,
    parents: Vec<Dependency>,
) -> Option<Vec<WorkRef>> {
    let key = |work: &WorkRef| work_key(namespace, work);
    // Others may wait for an object that exists without recording anything.
    let is_new = !staged.exists(&key(own));
    let mut reached_from: BTreeMap<WorkRef, WorkRef> = BTreeMap::new();
    let mut edges = VecDeque::from_iter(
        parents
            .into_iter()
            .map(|dependency| (own.clone(), dependency.parent)),
    );
    while let Some((child, parent)) = edges.pop_front() {
        if parent == *own {
            let back = std::iter::successors(Some(child), |work| reached_from.get(work).cloned());
            let mut path: Vec<WorkRef> = std::iter::once(parent).chain(back).collect();
            path.reverse();
            return Some(path);
        }
        if reached_from.contains_key(&parent) {
            continue;
        }
        reached_from.insert(parent.clone(), child);
        let Some(stored) = staged.peek::<DependantJson>(&key(&parent)) else {
            // It may be being created with a dependency on this object.
            staged.read_encoded(&key(&parent));
            continue;
        };
        let trusts_conditions = is_new && reached_from.len() > ANCESTORS_ALWAYS_READ;
        let further = stored.open_parents(parent.kind, trusts_conditions);
        edges.extend(
            further
                .into_iter()
                .map(|dependency| (parent.clone(), dependency.parent)),
        );
    }
    None
}

fn describe(cycle: &[WorkRef]) -> String {
    let mut names: Vec<String> = cycle.iter().map(ToString::to_string).collect();
    if names.len() > NAMED_MAX {
        let skipped = format!("{} more", names.len() - NAMED_MAX);
        names.splice(NAMED_MAX - 1..names.len() - 1, [skipped]);
    }
    names.join(" after ")
}
