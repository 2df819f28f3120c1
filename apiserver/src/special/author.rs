//! The user for whom the controllers write the members of a TaskGroup. The group records who last changed its spec,
//! and each member is admitted as that user's own task would be.

use manifests::kinds::{Author, GROUP};
use objects::keys;
use objects::user::User;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::world::World;
use crate::write::{Action, Write};

#[derive(Deserialize)]
struct Member {
    spec: MemberSpec,
}

#[derive(Deserialize)]
struct MemberSpec {
    group: String,
}

#[derive(Deserialize)]
struct Group {
    status: GroupStatus,
}

#[derive(Deserialize)]
struct GroupStatus {
    author: Author,
}

/// Sets `status.author` of a TaskGroup: the user if the spec changes, and otherwise what it was.
pub fn record(write: &Write, user: &User, object: &mut Value, old: Option<&Value>) {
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

/// True when the controllers write the spec of a task as its group has it now. A person has changed the group, so the
/// task is completed and admitted like a new one.
#[must_use]
pub fn is_remade(write: &Write, user: &User) -> bool {
    write.is_task() && user.is_system() && write.input.value.pointer("/spec/command").is_some()
}

/// The author of the group whose member the controllers create or remake. None for every other write, and for a group
/// whose spec was last changed by commit cc235a3 or earlier.
#[must_use]
pub fn of_member(world: &World, write: &Write, user: &User) -> Option<User> {
    let member = if write.action == Action::Create && write.is_task() && user.is_system() {
        Member::deserialize(&write.input.value).ok()?
    } else if is_remade(write, user) {
        world.peek(&write.key())?
    } else {
        return None;
    };
    let namespace = write.namespace.as_deref();
    let key = keys::object(GROUP, "taskgroups", namespace, &member.spec.group);
    let author = world.peek::<Group>(&key)?.status.author;
    Some(User {
        name: author.username,
        groups: author.groups,
        ..User::default()
    })
}
