//! Framework: its tolerations apply to all its tasks, so they need the permission that a task's need.

use std::collections::HashSet;

use stoa_manifests::kinds::{Framework, GROUP};
use stoa_objects::status::StatusError;

use crate::field::field;
use crate::plugins::AdmissionAttributes;

/// Checks that a user who adds a toleration may create tasks in the namespace.
///
/// # Errors
/// 403.
pub(crate) fn check_tolerations(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    let context = request.context;
    let tolerations = field!(Framework, spec.tolerations);
    let before: HashSet<_> = tolerations.items(old).iter().collect();
    let mut all = tolerations.items(&request.object).iter();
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
