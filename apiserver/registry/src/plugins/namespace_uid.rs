//! The annotation that gives a namespace's user one uid on all hosts, and its copy in each task.
//!
//! A record in the store names the namespace that got each uid last. It guards the commit, so two
//! concurrent writes cannot both take a uid.

use manifests::kinds::namespace_uid::{UID_ANNOTATION, parse_uid};
use manifests::kinds::{GROUP, Task, TaskSpec};
use objects::status::{StatusCause, StatusError};
use objects::{keys, metadata};
use serde_json::{Value, json};

use super::host_permissions::{self, AGENT_USERS};
use super::{AdmissionAttributes, pool_access, security};
use crate::field::{Field, field};
use crate::kinds::task::specs;
use crate::staged_txn::StagedTxn;

const UID: Field<u32> = field!(Task, spec.namespace_uid?);

fn annotation(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["annotations"][UID_ANNOTATION].as_str()
}

fn last_owner(staged: &mut StagedTxn, uid: u32) -> Option<String> {
    let record = staged.read(&keys::namespace_uid(uid))?;
    Some(metadata::text(&record, "name").to_owned())
}

/// Returns the namespace's uid, if it has one. An annotation counts only with the record that [`claim`]
/// writes, which proves that an administrator has set it.
pub(crate) fn assigned(staged: &mut StagedTxn, name: &str) -> Option<u32> {
    let namespace = staged.read(&keys::object("", "namespaces", None, name))?;
    let uid = parse_uid(annotation(&namespace)?).ok()?;
    (last_owner(staged, uid)? == name).then_some(uid)
}

/// Checks a change of a Namespace's annotation, and records the new owner of the uid.
pub(crate) fn claim(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let value = annotation(&request.object);
    if value == request.old.and_then(annotation) {
        return Ok(());
    }
    check_permissions(request, UID_ANNOTATION).map_err(|text| request.forbidden(&text))?;
    let Some(value) = value else {
        return Ok(());
    };
    let name = metadata::text(&request.object, "name");
    let field = format!("metadata.annotations[{UID_ANNOTATION}]");
    let problem = record_owner(request.staged, name, value).err();
    let cause = problem.map(|text| StatusCause::invalid(field, &json!(value), &text));
    let resource = &request.write.resource;
    resource.reject_invalid(&request.object, Vec::from_iter(cause))
}

/// Whoever chooses the users of a namespace reaches their files on every host, as with the permission
/// `agentusers`.
pub(super) fn check_permissions(
    request: &AdmissionAttributes<'_>,
    annotation: &str,
) -> Result<(), String> {
    let setting = format!("the annotation {annotation}");
    pool_access::check_cluster_wide_write(request.context, &request.object, &setting)?;
    let name = metadata::text(&request.object, "name");
    if host_permissions::may_use(name, request.context, AGENT_USERS) {
        return Ok(());
    }
    let missing = format!("{setting} needs {AGENT_USERS}");
    Err(host_permissions::denial(&missing, name, request.context))
}

fn record_owner(staged: &mut StagedTxn, name: &str, value: &str) -> Result<(), String> {
    let uid = parse_uid(value)?;
    if let Some(other) = last_owner(staged, uid).filter(|owner| owner != name) {
        if assigned(staged, &other) == Some(uid) {
            return Err(format!("namespace {other:?} has this uid; choose another"));
        }
        // Even a task that has ended can run again.
        let tasks = staged.keys(&keys::object(GROUP, "tasks", Some(&other), ""));
        let mut tasks = tasks.iter().filter_map(|key| staged.peek::<Task>(key));
        if tasks.any(|task| task.spec.namespace_uid == Some(uid)) {
            return Err(format!(
                "tasks of namespace {other:?} still have this uid; delete them, or choose another"
            ));
        }
    }
    // The store's encoding expects the header of an object.
    let record = json!({"kind": "UidOwner", "apiVersion": "internal", "metadata": {"name": name}});
    staged.put(&keys::namespace_uid(uid), record);
    Ok(())
}

/// Sets `spec.namespaceUid`, and rejects a value of the writer's own.
pub(crate) fn set_on_task(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    let wanted = uid_of_task(request, UID.get(old));
    let task = &*request.object;
    if *UID.json(task) == json!(wanted) {
        return Ok(());
    }
    // A run that a restore adopts may have started with a uid that the snapshot does not know.
    if UID.is_set(task) && UID.differs(old, task) && request.context.adopted_uid.is_none() {
        let resource = &request.write.resource;
        return resource.reject_invalid(task, vec![set_by_server("spec")]);
    }
    UID.set_or_remove(request.object.json_mut(), wanted);
    Ok(())
}

/// A task keeps its uid until its process changes, so a new annotation stops and reruns nothing.
fn uid_of_task(request: &mut AdmissionAttributes<'_>, stored: Option<u32>) -> Option<u32> {
    if !field!(Task, spec.namespace_user?).is_true(&request.object) {
        return None;
    }
    let namespace = request.namespace();
    let changed = security::changed_specs(&request.write.resource, &request.object, request.old);
    match changed.first() {
        None => stored,
        Some(task) if task.spec.runs_as_namespace_user() => assigned(request.staged, namespace),
        Some(_) => None,
    }
}

/// Rejects the field in the entries of a TaskGroup. Its tasks get it when they are created.
pub(crate) fn check_group(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    let entries = specs::all(resource, &request.object, None).into_iter();
    let with_uid = entries.filter(|entry| field!(TaskSpec, namespace_uid?).is_set(entry.now));
    let causes = with_uid.map(|entry| set_by_server(&entry.path));
    resource.reject_invalid(&request.object, causes.collect())
}

fn set_by_server(path: &str) -> StatusCause {
    let text = format!(
        "the server copies it from the namespace's annotation {UID_ANNOTATION}; leave it out"
    );
    StatusCause::forbidden(format!("{path}.namespaceUid"), &text)
}
