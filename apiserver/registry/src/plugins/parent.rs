//! Admission of `spec.mesos.parent`. A task can change the files that the other tasks of its
//! executor run, so joining an executor needs the permission that starting it needed.

use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use super::host_permissions::{self, AGENT_USERS};
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;
use crate::write::WriteContext;

/// Checks a task that is created or bound.
///
/// # Errors
/// 422 if the writer may not use the agent's users, and the parent does not run as the namespace's
/// user.
pub(crate) fn check(
    staged: &mut StagedTxn,
    namespace: &str,
    context: &WriteContext<'_>,
    task: &Value,
) -> Result<(), StatusError> {
    let Some(name) = TaskFields::of(task).spec.mesos.parent else {
        return Ok(());
    };
    if host_permissions::may_use(namespace, context, AGENT_USERS) {
        return Ok(());
    }
    let parent = staged.read(&keys::object(GROUP, "tasks", Some(namespace), name));
    if parent.is_some_and(|parent| TaskFields::of(&parent).spec.namespace_user) {
        return Ok(());
    }
    let text = format!(
        "without the permission {AGENT_USERS}, it must name an existing task that runs as the \
         namespace's user"
    );
    let causes = vec![StatusCause::forbidden("spec.mesos.parent", &text)];
    let name = metadata::text(task, "name");
    Err(StatusError::invalid(GROUP, "Task", name, causes))
}
