//! The user on whose behalf the controllers write the members of a TaskGroup. The group records who
//! last changed its spec, and each member is admitted as if that user had created it.

use manifests::kinds::{Author, GROUP};
use objects::keys;
use objects::user::User;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction};

#[derive(Deserialize)]
struct GroupMemberJson {
    spec: GroupMemberSpecJson,
}

#[derive(Deserialize)]
struct GroupMemberSpecJson {
    group: String,
}

#[derive(Deserialize)]
struct AuthoredGroupJson {
    status: AuthoredGroupStatusJson,
}

#[derive(Deserialize)]
struct AuthoredGroupStatusJson {
    author: Author,
}

/// Sets `status.author` of a TaskGroup to the user if the spec changes, and otherwise keeps it.
pub(crate) fn record(write: &ObjectWrite, user: &User, object: &mut Value, old: Option<&Value>) {
    if write.resource.group != GROUP || write.resource.kind != "TaskGroup" {
        return;
    }
    let before = old.and_then(|old| old["status"].get("author"));
    if old.is_none_or(|old| old["spec"] != object["spec"]) && !user.is_system() {
        object["status"]["author"] = json!(Author {
            username: user.name.clone(),
            groups: user.groups.clone(),
        });
    } else if let Some(before) = before {
        object["status"]["author"] = before.clone();
    } else if let Some(Value::Object(status)) = object.get_mut("status") {
        status.remove("author");
    }
}

/// Returns true when the controllers rewrite a task's spec from its group's current template. A
/// user has changed the group, so the task is defaulted and admitted like a new one.
#[must_use]
pub(crate) fn is_rewritten_member(write: &ObjectWrite, user: &User) -> bool {
    write.is_task() && user.is_system() && write.input.value.pointer("/spec/command").is_some()
}

/// Returns the author of the group whose member the controllers are creating or rewriting. Returns
/// `None` for any other write, and for a group whose spec was last changed by commit cc235a3 or
/// earlier.
#[must_use]
pub(crate) fn member_author(staged: &StagedTxn, write: &ObjectWrite, user: &User) -> Option<User> {
    let member = if write.action == WriteAction::Create && write.is_task() && user.is_system() {
        GroupMemberJson::deserialize(&write.input.value).ok()?
    } else if is_rewritten_member(write, user) {
        staged.peek(&write.key())?
    } else {
        return None;
    };
    let namespace = write.namespace.as_deref();
    let key = keys::object(GROUP, "taskgroups", namespace, &member.spec.group);
    let author = staged.peek::<AuthoredGroupJson>(&key)?.status.author;
    Some(User {
        name: author.username,
        groups: author.groups,
        ..User::default()
    })
}
