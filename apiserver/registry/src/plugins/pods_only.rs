//! A namespace runs only Pods if it has a label that says so, or if a Task would get around one of its
//! policies or webhooks for Pods.
//!
//! Groups, accepts and Mesos frameworks all create Tasks through admission. The Task of a Pod is
//! stored together with its Pod, and does not pass here.

use serde_json::{Value, json};
use stoa_manifests::kinds::GROUP;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use super::coverage::{self, OwnChange};
use super::{AdmissionAttributes, host_permissions, pool_access, security};
use crate::admission::guards::Counterparts;
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;
use crate::write::WriteContext;

const LABEL: &str = "stoa.dev/pods-only";

fn label(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["labels"][LABEL].as_str()
}

/// Returns why the namespace runs only Pods, if that forbids this change of a Task with the labels of `object`.
pub(crate) fn cause(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    (name, object): (&str, &Value),
    change: OwnChange<'_>,
) -> Option<String> {
    let namespace = staged.read(&keys::object("", "namespaces", None, name))?;
    // Fails closed: only `false` opens a namespace that has the label.
    let has_label = !matches!(label(&namespace), None | Some("false"));
    if has_label && !matches!(change, OwnChange::Relabel(_)) {
        return Some(format!(
            "it has the label {LABEL}, which an administrator can remove"
        ));
    }
    coverage::bypassed_guard(staged, context, Counterparts::TASKS, (name, object), change)
}

/// Rejects a Task or a TaskGroup that has a new or changed process.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    // A run that a restore adopts has started already.
    if !request.is_enforced() || request.context.adopted_uid.is_some() {
        return Ok(());
    }
    let name = request.namespace();
    let object = &request.object;
    let mut cause_of = |change| cause(request.staged, request.context, (name, object), change);
    let cause = match request.old {
        None => cause_of(OwnChange::Create),
        // What was there before can still be stopped, resized and deleted.
        Some(old) => match cause_of(OwnChange::Update) {
            Some(_)
                if security::changed_specs(&request.write.resource, object, Some(old))
                    .is_empty() =>
            {
                cause_of(OwnChange::Relabel(old))
            }
            cause => cause,
        },
    };
    let Some(cause) = cause else {
        return Ok(());
    };
    Err(request.forbidden(&format!(
        "use a Pod or a Job: namespace {name:?} runs only Pods, because {cause}"
    )))
}

/// Checks a change of the label, and warns of the Tasks that stay.
pub(crate) fn check_namespace(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let value = label(&request.object);
    if value == request.old.and_then(label) {
        return Ok(());
    }
    if request.old.is_some() {
        let setting = format!("the label {LABEL}");
        pool_access::check_cluster_wide_write(request.context, &request.object, &setting)
            .map_err(|text| request.forbidden(&text))?;
    }
    match value {
        None | Some("false") => Ok(()),
        Some("true") => {
            let warning = existing_tasks(request).map(|names| {
                format!("existing Tasks can run and restart until you delete them: {names}")
            });
            request.warnings.extend(warning);
            Ok(())
        }
        Some(other) => {
            let field = format!("metadata.labels[{LABEL}]");
            let cause = StatusCause::invalid(field, &json!(other), "must be true or false");
            request
                .write
                .resource
                .reject_invalid(&request.object, vec![cause])
        }
    }
}

/// Names the first Tasks of the admitted Namespace that run no Pod.
fn existing_tasks(request: &AdmissionAttributes<'_>) -> Option<String> {
    let namespace = metadata::text(&request.object, "name");
    let prefix = keys::object(GROUP, "tasks", Some(namespace), "");
    let names = request.staged.stored_keys(&prefix).filter_map(|key| {
        let task: Value = request.staged.peek(&key)?;
        (!is_pod_task(&task)).then(|| metadata::text(&task, "name").to_owned())
    });
    host_permissions::join_findings(names)
}
