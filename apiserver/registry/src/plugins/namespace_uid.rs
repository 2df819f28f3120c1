//! The annotation that gives a namespace's user one uid on all hosts. Each task has a copy of it, and
//! of the namespace's identity.
//!
//! A record in the store names the namespace that got each uid last. It guards the commit, so two
//! concurrent writes cannot both take a uid.

use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::kinds::namespace_uid::{NamespaceIdentity, UID_ANNOTATION, parse_uid};
use stoa_manifests::kinds::{GROUP, Task, TaskSpec};
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use super::host_permissions::{self, AGENT_USERS};
use super::{AdmissionAttributes, pool_access, security};
use crate::data_version::stored_version;
use crate::field::{Field, field};
use crate::kinds::task::specs;
use crate::staged_txn::StagedTxn;

const UID: Field<u32> = field!(Task, spec.namespace_uid?);
const IDENTITY: Field<Box<NamespaceIdentity>> = field!(Task, spec.namespace_identity?);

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

/// Returns the namespace's identity, once every server knows that field of a task.
pub(crate) fn identity(staged: &mut StagedTxn, name: &str) -> Option<Box<NamespaceIdentity>> {
    #[cfg(test)]
    let _reads = crate::testing::UnorderedReads::enter();
    if stored_version(staged.view()) <= DataVersion::BASELINE {
        return None;
    }
    let namespace = staged.read(&keys::object("", "namespaces", None, name))?;
    codec::from_value(&namespace["metadata"]).ok()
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

/// Sets `spec.namespaceUid` and `spec.namespaceIdentity`, and rejects values of the writer's own.
pub(crate) fn set_on_task(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    let namespace = request.namespace();
    let (uid, identity) = match user_change(request) {
        UserChange::Kept => (UID.get(old), IDENTITY.get(old)),
        UserChange::Chosen => (
            assigned(request.staged, namespace),
            identity(request.staged, namespace),
        ),
        UserChange::Absent => (None, None),
    };

    // A new task may be the copy of one in another namespace.
    if request.old.is_none() && IDENTITY.is_set(&request.object) {
        IDENTITY.remove(request.object.json_mut());
    }
    set_field(request, &UID.untyped(), json!(uid))?;
    set_field(request, &IDENTITY.untyped(), json!(identity))
}

fn set_field(
    request: &mut AdmissionAttributes<'_>,
    field: &Field<Value>,
    wanted: Value,
) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    let task = &*request.object;
    if *field.json(task) == wanted {
        return Ok(());
    }
    // A run that a restore adopts may have started with a uid that the snapshot does not know.
    if field.is_set(task) && field.differs(old, task) && request.context.adopted_uid.is_none() {
        let resource = &request.write.resource;
        return resource.reject_invalid(task, vec![set_by_server(field.path().to_owned())]);
    }
    field.set_json(request.object.json_mut(), wanted);
    Ok(())
}

/// What a write does to a task's namespace user.
enum UserChange {
    Kept,
    Chosen,
    Absent,
}

/// A task keeps its user until its process changes, so a new annotation stops and reruns nothing.
fn user_change(request: &AdmissionAttributes<'_>) -> UserChange {
    if !field!(Task, spec.namespace_user?).is_true(&request.object) {
        return UserChange::Absent;
    }
    let changed = security::changed_specs(&request.write.resource, &request.object, request.old);
    match changed.first() {
        None => UserChange::Kept,
        Some(task) if task.spec.runs_as_namespace_user() => UserChange::Chosen,
        Some(_) => UserChange::Absent,
    }
}

/// Rejects these fields in the entries of a TaskGroup. Its tasks get them when they are created.
pub(crate) fn check_group(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    let fields = [
        field!(TaskSpec, namespace_uid?).untyped(),
        field!(TaskSpec, namespace_identity?).untyped(),
    ];
    let mut causes = Vec::new();
    for entry in specs::all(resource, &request.object, None) {
        for field in fields.iter().filter(|field| field.is_set(entry.now)) {
            causes.push(set_by_server(format!("{}.{}", entry.path, field.path())));
        }
    }
    resource.reject_invalid(&request.object, causes)
}

fn set_by_server(path: String) -> StatusCause {
    let text = "the server copies it from the task's Namespace; leave it out";
    StatusCause::forbidden(path, text)
}
