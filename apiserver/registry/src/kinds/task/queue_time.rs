//! `status.queuedAt` of a Task or TaskGroup, which orders it in its framework's queue.
//! `creationTimestamp` cannot do that, because it has a resolution of one second.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_objects::{keys, metadata};

use crate::draft::DraftObject;
use crate::field::{Field, field};
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;
use crate::write::WriteContext;

/// A TaskGroup has it in the same place.
const QUEUED_AT: Field<MicroTime> = field!(Task, status?.queued_at?);

#[derive(Deserialize)]
struct QueuedGroupJson {
    status: QueuedGroupStatusJson,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct QueuedGroupStatusJson {
    queued_at: MicroTime,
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
            MicroTime(time)
        }
    };
    QUEUED_AT.set(object.json_mut(), time);
}

/// Undoes any change of the time in a write of the status.
pub(super) fn restore(object: &mut Value, old: &Value) {
    QUEUED_AT.copy(old, object);
}
