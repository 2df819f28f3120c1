//! Keeps Stoa's own kinds from getting around a policy, a webhook or a quota that was written for
//! Kubernetes' kinds.

use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, partial};

use crate::admission::guards::{self, Counterparts, OwnWrite};
use crate::admission::matching::EXEMPT_ANNOTATION;
use crate::admission::quota::QuotaFields;
use crate::admission::quota::scopes::{PRIORITY_CLASS, QuotaScopes};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// How a write changes a Task, a TaskGroup or a Volume.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OwnChange<'a> {
    Create,
    /// What it runs, or its size.
    Update,
    /// At most its labels. The value is the stored object.
    Relabel(&'a Value),
}

/// If a policy or webhook for Pods or claims would not see the write, returns a clause that names it,
/// and its remedies.
pub(super) fn bypassed_guard(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    resources: Counterparts,
    (namespace, object): (&str, &Value),
    change: OwnChange<'_>,
) -> Option<String> {
    let snapshot = (context.staged_admission.as_ref()).or(context.admission.snapshot)?;
    let mut all = guards::all(snapshot).peekable();
    all.peek()?;

    let namespace = staged.read(&keys::object("", "namespaces", None, namespace))?;
    let (operation, relabelled) = match change {
        OwnChange::Create => ("CREATE", None),
        OwnChange::Update => ("UPDATE", None),
        OwnChange::Relabel(old) => ("UPDATE", Some(old)),
    };
    let write = OwnWrite {
        resources,
        operation,
        namespace: &namespace,
        object,
        relabelled,
    };
    let guard = all.find(|guard| guard.is_bypassed_by(&write))?;
    let subject = format!("{}/{}", guard.plural, guard.name);
    let Counterparts { core, own } = resources;
    Some(format!(
        "{subject} checks {core}, and has no rule for {operation} of {own}. An administrator can add one \
         (apiGroups: [{GROUP}], resources: [{own}]), or, if it guards nothing, run `stoa annotate \
         {subject} {EXEMPT_ANNOTATION}={own}`"
    ))
}

/// Rejects a Volume that would get around a policy or webhook for claims.
pub(crate) fn check_volume(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.is_enforced() || request.context.adopted_uid.is_some() {
        return Ok(());
    }
    let change = match request.old {
        None => OwnChange::Create,
        Some(old) if old["spec"]["size"] == request.object["spec"]["size"] => {
            OwnChange::Relabel(old)
        }
        Some(_) => OwnChange::Update,
    };
    let volume = (request.namespace(), &*request.object);
    let resources = Counterparts::VOLUMES;
    match bypassed_guard(request.staged, request.context, resources, volume, change) {
        Some(text) => Err(request.forbidden(&format!("use a claim, because {text}"))),
        None => Ok(()),
    }
}

/// Warns if a quota selects Pods by their PriorityClass, which a Task does not have.
pub(crate) fn warn_of_scopes(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let QuotaFields { spec, .. } = partial::read(&request.object);
    let QuotaScopes(scopes) = QuotaScopes::of(&spec);
    if request.changes_spec()
        && scopes
            .iter()
            .any(|scope| scope.scope_name == PRIORITY_CLASS)
    {
        request.warnings.push(format!(
            "Tasks have spec.priority instead of a PriorityClass, and count as Pods without one; \
             restrict that field with a ValidatingAdmissionPolicy for tasks of {GROUP}"
        ));
    }
    Ok(())
}
