//! Records who has submitted each task in a namespace of colleagues. Its commands run as that user's
//! account, so only the server writes the name.

use serde_json::Value;
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::kinds::submitter::{RUN_AS_ANNOTATION, RUN_AS_SUBMITTER};
use stoa_manifests::lifecycle;
use stoa_objects::keys;
use stoa_objects::status::{StatusCause, StatusError};

use super::{AdmissionAttributes, namespace_uid};
use crate::field::{Field, field};
use crate::kinds::pod::pair::read_task;
use crate::kinds::task::specs::{self, EmbeddedTaskSpec};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

const SUBMITTER: Field<String> = field!(TaskSpec, submitter?);

fn annotation(namespace: &Value) -> &Value {
    &namespace["metadata"]["annotations"][RUN_AS_ANNOTATION]
}

/// Returns the submitter of what the requester creates in the namespace, if that records submitters.
pub(super) fn of_request(
    staged: &mut StagedTxn,
    namespace: &str,
    context: &WriteContext<'_>,
) -> Option<String> {
    let namespace = staged.read(&keys::object("", "namespaces", None, namespace))?;
    (*annotation(&namespace) == RUN_AS_SUBMITTER).then(|| context.requester().name.clone())
}

/// Checks a change of a Namespace's annotation.
pub(crate) fn check_namespace(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let value = annotation(&request.object);
    if value == annotation(request.old.unwrap_or_default()) {
        return Ok(());
    }
    namespace_uid::check_permissions(request, RUN_AS_ANNOTATION)
        .map_err(|text| request.forbidden(&text))?;
    let field = format!("metadata.annotations[{RUN_AS_ANNOTATION}]");
    let is_valid = value.is_null() || *value == RUN_AS_SUBMITTER;
    let cause = (!is_valid).then(|| StatusCause::invalid(field, value, "must be submitter"));
    request
        .write
        .resource
        .reject_invalid(&request.object, Vec::from_iter(cause))
}

/// Sets the submitter of a Task, or of each member of a TaskGroup. Rejects a name of the writer's own.
pub(crate) fn record(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let context = request.context;
    // The controllers copy a group's entries, whose submitters this step has set.
    if context.user.is_system() || !request.is_enforced() {
        return Ok(());
    }
    let writer = Value::from(of_request(request.staged, request.namespace(), context));
    let resource = &request.write.resource;
    let mut changes = Vec::new();
    let mut causes = Vec::new();
    for spec in specs::all(resource, &request.object, request.old) {
        let stored = SUBMITTER.json(spec.before.unwrap_or_default());
        let wanted = if is_submission(&spec) {
            &writer
        } else {
            stored
        };
        if stored != wanted
            && let (Some(before), Some(now)) = (stored.as_str(), wanted.as_str())
        {
            request.warnings.push(change_warning(before, now));
        }
        let given = SUBMITTER.json(spec.now);
        if given == wanted {
            continue;
        }
        if given.is_null() || given == stored {
            changes.push((spec.pointer, wanted.clone()));
        } else {
            let text = "the server records who submits a task; leave it out";
            causes.push(StatusCause::forbidden(
                format!("{}.{}", spec.path, SUBMITTER.path()),
                text,
            ));
        }
    }
    resource.reject_invalid(&request.object, causes)?;
    for (pointer, wanted) in changes {
        if let Some(spec) = request.object.json_mut().pointer_mut(&pointer) {
            SUBMITTER.set_json(spec, wanted);
        }
    }
    Ok(())
}

/// Tells a user that her write has taken over a colleague's work.
pub(super) fn change_warning(before: &str, now: &str) -> String {
    format!("{now} is now the submitter, so it no longer runs as the account of {before}")
}

/// Whether the write changes what runs, or can start it again. A colleague may stop a task, or change its
/// priority or time limit, and it stays its submitter's.
pub(super) fn is_submission(spec: &EmbeddedTaskSpec<'_>) -> bool {
    let Some(before) = spec.before else {
        return true;
    };
    let fields = lifecycle::restarting_fields().chain([
        field!(TaskSpec, restart_policy).path(),
        field!(TaskSpec, retry).path(),
    ]);
    let killed = field!(TaskSpec, killed);
    let is_revived = killed.is_true(before) && !killed.is_true(spec.now);
    is_revived
        || fields
            .filter(|name| *name != SUBMITTER.path())
            .any(|name| before.get(name) != spec.now.get(name))
}

/// Rejects a colleague's ephemeral container, which would run as the Pod's submitter.
pub(crate) fn check_ephemeral_containers(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let added = |pod: &Value| {
        pod["spec"]["ephemeralContainers"]
            .as_array()
            .map_or(0, Vec::len)
    };
    let Some(old) = request
        .old
        .filter(|old| added(old) != added(&request.object))
    else {
        return Ok(());
    };
    let task = read_task(request.staged, old);
    match task.as_ref().and_then(|task| task.spec.host_account()) {
        Some(account) if account != request.context.requester().name => Err(request.forbidden(
            &format!("it runs as the account of {account}, so only that user may add a container"),
        )),
        Some(_) | None => Ok(()),
    }
}
