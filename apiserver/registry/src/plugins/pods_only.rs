//! The label that lets a namespace run only Pods, so that the policies and webhooks for Pods see all
//! its new processes.
//!
//! Groups, accepts and Mesos frameworks all create Tasks through admission. The Task of a Pod is
//! stored together with its Pod, and does not pass here.

use manifests::kinds::GROUP;
use objects::status::{StatusCause, StatusError};
use objects::{keys, metadata};
use serde_json::{Value, json};

use super::{AdmissionAttributes, host_permissions, pool_access, security};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;

pub(super) const LABEL: &str = "stoa.dev/pods-only";

fn label(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["labels"][LABEL].as_str()
}

/// Whether the namespace with this name runs only Pods.
pub(crate) fn applies_to(staged: &mut StagedTxn, name: &str) -> bool {
    let namespace = staged.read(&keys::object("", "namespaces", None, name));
    // Fails closed: only `false` opens a namespace that has the label.
    namespace.is_some_and(|namespace| !matches!(label(&namespace), None | Some("false")))
}

/// Rejects a Task or a TaskGroup that has a new or changed process.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    // A run that a restore adopts has started already.
    if !request.is_enforced() || request.context.adopted_uid.is_some() {
        return Ok(());
    }
    let name = request.namespace();
    if !applies_to(request.staged, name) {
        return Ok(());
    }
    // What was there before the label can still be stopped, resized and deleted.
    let changed = security::changed_specs(&request.write.resource, &request.object, request.old);
    if request.old.is_some() && changed.is_empty() {
        return Ok(());
    }
    Err(request.forbidden(&format!(
        "namespace {name:?} runs only Pods, because it has the label {LABEL}; use a Pod or a Job, or \
         contact an administrator"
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
