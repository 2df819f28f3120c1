//! Waiting launches on the server model: the new tasks of a Mesos framework that a `maxRunning` refuses stay
//! pending. The model has no quotas, executors or Mesos task groups.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_manifests::accept::{LaunchRefusal, LaunchReview, RefusalCause, ReviewedTask};
use stoa_manifests::codec;
use stoa_manifests::lifecycle::TaskState;

use super::ServerModel;

/// The tasks that may wait, by the index of their accept and their path in its body.
pub(super) type WaitableTasks = BTreeMap<(usize, String), ObjectKey>;

/// Returns the new Mesos tasks of a review.
pub(super) fn may_wait(server: &ServerModel, review: &LaunchReview) -> WaitableTasks {
    let mut found = WaitableTasks::new();
    for (at, launch) in review.launches.iter().enumerate() {
        for (n, ReviewedTask { task, .. }) in launch.tasks.iter().enumerate() {
            let name = task.metadata.name.as_deref().unwrap_or_default();
            let key = ObjectKey::new(&launch.namespace, name);
            if task.spec.mesos.is_some() && server.objects.get("tasks", &key).is_none() {
                found.insert((at, format!("tasks[{n}]")), key);
            }
        }
    }
    found
}

/// Returns those of them that a `maxRunning` refuses.
pub(super) fn capped(tasks: &WaitableTasks, refusals: &[LaunchRefusal]) -> Vec<ObjectKey> {
    let key_of = |LaunchRefusal { launch, refusal }: &LaunchRefusal| {
        if refusal.cause != RefusalCause::MaxRunningReached {
            return None;
        }
        let path = refusal.field.split('.').next()?;
        tasks.get(&(*launch, path.to_owned())).cloned()
    };
    refusals.iter().filter_map(key_of).collect()
}

/// Turns the planned binding of a task into its choice.
pub(super) fn keep_pending(object: &mut Value, reviewed: &mut ReviewedTask) {
    let choice = json!({ "agent": object["spec"]["agent"], "pool": object["spec"]["pool"] });
    if let Some(spec) = object["spec"].as_object_mut() {
        spec.retain(|field, _| !["agent", "pool", "reservation"].contains(&field.as_str()));
    }
    reviewed.task.status.get_or_insert_default().choice = codec::from_value(&choice).ok();
    object["status"] = json!({ "state": TaskState::Pending, "attempt": 0, "choice": choice });
}
