//! The user on whose behalf the controllers write the members of a TaskGroup. The group records who
//! last changed its spec, and each member is admitted as if that user had created it.

use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::kinds::{Author, GROUP, TaskGroup};
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;

use crate::field::field;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;
use crate::write::{ObjectWrite, WriteAction};

#[derive(Deserialize)]
struct AuthoredGroupJson {
    status: AuthoredGroupStatusJson,
}

#[derive(Deserialize)]
struct AuthoredGroupStatusJson {
    author: Author,
}

/// Sets `status.author` of a TaskGroup to the user if the spec changes, and otherwise keeps it.
pub(crate) fn record(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let user = request.context.user;
    let author = field!(TaskGroup, status?.author?);
    if request.changes_spec() && !user.is_system() {
        let writer = Author {
            username: user.name.clone(),
            groups: user.groups.clone(),
        };
        author.set(request.object.json_mut(), writer);
    } else {
        author.copy(request.old.unwrap_or_default(), request.object.json_mut());
    }
    Ok(())
}

/// Returns the author of the group whose member the controllers are creating or rewriting. Returns
/// `None` for any other write, and for a group without an author, such as one of the controllers' own.
#[must_use]
pub(crate) fn member_author(staged: &StagedTxn, write: &ObjectWrite, user: &User) -> Option<User> {
    let stored: Value;
    let member = if write.action == WriteAction::Create && write.is_task() && user.is_system() {
        &write.input.value
    } else if write.action == WriteAction::RewriteMember {
        stored = staged.peek(&write.key())?;
        &stored
    } else {
        return None;
    };
    let namespace = write.namespace.as_deref();
    let key = keys::object(
        GROUP,
        "taskgroups",
        namespace,
        TaskFields::of(member).spec.group?,
    );
    let author = staged.peek::<AuthoredGroupJson>(&key)?.status.author;
    Some(User {
        name: author.username,
        groups: author.groups,
        ..User::default()
    })
}
