//! `status.queuedAt` of a Task or TaskGroup, which orders it in its framework's queue.
//! `creationTimestamp` cannot do that, because it has a resolution of one second.

use jiff::SignedDuration;
use manifests::kinds::GROUP;
use objects::{keys, metadata};
use serde::Deserialize;
use serde_json::Value;

use crate::draft::DraftObject;
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;
use crate::write::WriteContext;

const FIELD: &str = "queuedAt";

#[derive(Deserialize)]
struct QueuedGroupJson {
    status: QueuedGroupStatusJson,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct QueuedGroupStatusJson {
    queued_at: String,
}

/// Sets the time of a new object. The objects of one transaction get consecutive microseconds.
/// Planning one of them takes longer than that, so the client's next request gets a later time.
pub(super) fn assign(staged: &StagedTxn, context: &mut WriteContext<'_>, object: &mut DraftObject) {
    // Any user may name a group in a task, but only the controllers create its members.
    let task = context.user.is_system().then(|| TaskFields::of(object));
    let group = task.and_then(|task| {
        let namespace = metadata::text(object, "namespace");
        let name = task.spec.group?;
        let key = keys::object(GROUP, "taskgroups", Some(namespace), name);
        staged.peek::<QueuedGroupJson>(&key)
    });
    let time = match group {
        Some(group) => group.status.queued_at,
        None => {
            let time = context.now + SignedDuration::from_micros(context.queued_count);
            context.queued_count += 1;
            format!("{time:.6}")
        }
    };
    object.json_mut()["status"][FIELD] = time.into();
}

/// Undoes any change of the time in a write of the status.
pub(super) fn restore(object: &mut Value, old: &Value) {
    match (old["status"].get(FIELD), object.get_mut("status")) {
        (Some(time), Some(Value::Object(_)) | None) => object["status"][FIELD] = time.clone(),
        (None, Some(Value::Object(status))) => _ = status.remove(FIELD),
        // Validation rejects a status that is not an object.
        (Some(_) | None, Some(_) | None) => {}
    }
}
