//! `status.queuedAt` of a Task or TaskGroup, which orders it in its framework's queue.
//! `creationTimestamp` cannot do that, because it has a resolution of one second.

use jiff::SignedDuration;
use manifests::kinds::GROUP;
use objects::keys;
use serde::Deserialize;
use serde_json::Value;

use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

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

fn is_queued(write: &ObjectWrite) -> bool {
    write.resource.group == GROUP && matches!(write.resource.kind.as_str(), "Task" | "TaskGroup")
}

/// Sets the time of a new object. The objects of one transaction get consecutive microseconds.
/// Planning one of them takes longer than that, so the client's next request gets a later time.
pub(crate) fn assign(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
    object: &mut Value,
) {
    if !is_queued(write) {
        return;
    }
    // Any user may name a group in a task, but only the controllers create its members.
    let group = object["spec"]["group"].as_str();
    let group = group.filter(|_| context.user.is_system()).and_then(|name| {
        let key = keys::object(GROUP, "taskgroups", write.namespace.as_deref(), name);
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
    object["status"][FIELD] = time.into();
}

/// Undoes any change of the time in a write of the status.
pub(crate) fn restore(write: &ObjectWrite, object: &mut Value, old: &Value) {
    if !is_queued(write) {
        return;
    }
    match (old["status"].get(FIELD), object.get_mut("status")) {
        (Some(time), Some(Value::Object(_)) | None) => object["status"][FIELD] = time.clone(),
        (None, Some(Value::Object(status))) => _ = status.remove(FIELD),
        // Validation rejects a status that is not an object.
        (Some(_) | None, Some(_) | None) => {}
    }
}
