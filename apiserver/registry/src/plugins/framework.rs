//! Framework: its tolerations apply to all its tasks, so they need the permission that a task's need.

use std::collections::HashSet;

use manifests::kinds::GROUP;
use objects::status::StatusError;

use crate::plugins::AdmissionAttributes;

/// Checks that a user who adds a toleration may create tasks in the namespace.
///
/// # Errors
/// 403.
pub(crate) fn check_tolerations(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    let context = request.context;
    let [before, now] =
        [old, &*request.object].map(|framework| framework["spec"]["tolerations"].as_array());
    let before: HashSet<_> = before.into_iter().flatten().collect();
    let mut all = now.into_iter().flatten();
    if all.all(|toleration| before.contains(toleration)) {
        return Ok(());
    }
    let tasks = context.registry.by_plural(GROUP, "tasks");
    let tasks = tasks.ok_or_else(StatusError::no_such_resource)?;
    if context
        .may_create(&tasks, Some(request.namespace()), "")
        .is_ok()
    {
        return Ok(());
    }
    Err(request.forbidden(&format!(
        "spec.tolerations apply to the framework's tasks, and user {:?} may not create tasks in this \
         namespace; leave them out, or contact an administrator",
        context.user.name
    )))
}
