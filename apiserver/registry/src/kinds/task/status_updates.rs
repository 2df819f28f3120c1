//! Mesos status updates. Every state change of a Mesos task, whoever made it, is queued in the task
//! itself until its framework acknowledges it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use stoa_manifests::kinds::{GROUP, Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_mesos_types::{check_status, launch, network_status, status};
use stoa_objects::{keys, metadata, object};

use crate::field::{Field, field};
use crate::staged_txn::StagedTxn;
use crate::task_fields::decode_status;

/// Maximum number of updates kept per task. A framework that acknowledges none receives only the
/// newest.
const UPDATES_MAX: usize = 64;

const UPDATES: Field<Vec<Value>> = field!(Task, status?.updates);

/// Appends the state changes of a write to `status.updates`.
pub(crate) fn queue_updates(object: &mut Value, old: &Value, at: Timestamp) {
    let info = field!(Task, spec.mesos?.task).json(object);
    if !info.is_object() || without_updates(object).eq(without_updates(old)) {
        return;
    }
    let Some(mut now) = decode_status(object) else {
        return;
    };
    let before = decode_status(old).unwrap_or_default();
    now.updated_at = Some(event_time(&before, &now, at));
    let id = launch::task_id(info).to_owned();
    let uid = metadata::text(object, "uid").to_owned();
    let seed = format!("{uid} {}", metadata::text(old, "resourceVersion"));
    let mut new_updates = Vec::new();
    let uuid = |status: &Value| status["uuid"].as_str().map(str::to_owned);
    let reported_uuid = now.report.as_ref().and_then(uuid);
    if reported_uuid.is_some() && reported_uuid != before.report.as_ref().and_then(uuid) {
        // Use the executor's own status update.
        new_updates.extend(now.report.clone().map(Into::into));
    } else if is_reportable(&before, &now) {
        let mut add = |state: TaskState| {
            let mut shown = now.clone();
            if state != now.state {
                // It ran, although the Running state was never reported.
                shown = TaskStatus {
                    state,
                    reason: None,
                    message: None,
                    finished_at: None,
                    updated_at: None,
                    ..shown
                };
            }
            if state == TaskState::Running {
                // New results of checks get updates of their own.
                (shown.healthy, shown.check_result) = (before.healthy, before.check_result);
            }
            let mut update = status::from_status(&shown, &id, &uid, Some(info));
            update.uuid = update_uuid(&seed, state).into();
            new_updates.push(update);
        };
        let unseen = matches!(
            status::reported_state(&before),
            TaskState::Staging | TaskState::Starting
        );
        if unseen && now.state.is_terminal() && now.started_at.is_some() {
            add(TaskState::Running);
        }
        add(now.state);
    }
    for reason in check_status::update_reasons(&before, &now) {
        now.updated_at = Some(MicroTime(at));
        let mut update = status::from_status(&now, &id, &uid, Some(info));
        update.reason = Some(reason.to_owned());
        update.uuid = update_uuid(&format!("{seed} {reason}"), now.state).into();
        new_updates.push(update);
    }
    if new_updates.is_empty() {
        return set_updated_at(object, before.updated_at.as_ref());
    }
    let mesos = field!(Task, spec.mesos?).get(object).unwrap_or_default();
    set_updated_at(object, now.updated_at.as_ref());
    for update in &mut new_updates {
        network_status::add(update, &now, &mesos);
    }
    let mut updates = now.updates;
    updates.extend(new_updates.into_iter().map(Value::from));
    let surplus = updates.len().saturating_sub(UPDATES_MAX);
    updates.drain(..surplus);
    UPDATES.set_json(object, updates.into());
}

/// Removes the updates that the framework has acknowledged, from a task that is written anyway.
pub(crate) fn trim_acknowledged(staged: &StagedTxn, key: &Bytes, task: &mut Value) {
    if UPDATES.items(task).is_empty() {
        return;
    }
    let framework = field!(Task, spec.framework).text(task).unwrap_or_default();
    let uuids = acknowledged_uuids(staged, key, framework).unwrap_or_default();
    if uuids.is_empty() {
        return;
    }

    if let Some(Value::Array(updates)) = UPDATES.json_mut(task) {
        updates.retain(|update| !uuids.iter().any(|it| update["uuid"] == *it.uuid));
        if updates.is_empty() {
            UPDATES.remove(task);
        }
    }
}

#[derive(Deserialize)]
struct WithStatus<S> {
    status: S,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcknowledgingFramework {
    acknowledged_revision: u64,
}

#[derive(Deserialize)]
struct QueuedUpdates {
    updates: Vec<QueuedUpdate>,
}

#[derive(Deserialize)]
struct QueuedUpdate {
    uuid: String,
}

/// Reads the stored task, because the revision says nothing about what this transaction has added. The
/// Framework needs no guard: what it has acknowledged stays so.
fn acknowledged_uuids(
    staged: &StagedTxn,
    key: &Bytes,
    framework: &str,
) -> Option<Vec<QueuedUpdate>> {
    let framework = keys::object(GROUP, "frameworks", keys::parse(key)?.namespace, framework);
    let framework: WithStatus<AcknowledgingFramework> = staged.peek(&framework)?;
    let stored = staged.view().get(key);
    let stored = stored.filter(|it| it.mod_revision <= framework.status.acknowledged_revision)?;
    let task: WithStatus<QueuedUpdates> = object::decode_as(&stored.value)?;
    Some(task.status.updates)
}

/// Returns the fields of the status that an acknowledgement leaves unchanged.
fn without_updates(task: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let fields = field!(Task, status).json(task).as_object();
    let updates = field!(TaskStatus, updates).path();
    fields
        .into_iter()
        .flatten()
        .filter(move |(name, _)| *name != updates)
}

/// Returns when a change happened: the agent's time for a start, and otherwise that of the write.
fn event_time(before: &TaskStatus, now: &TaskStatus, at: Timestamp) -> MicroTime {
    let has_just_started = now.state == TaskState::Running && before.started_at.is_none();
    if has_just_started && let Some(started_at) = &now.started_at {
        return started_at.clone();
    }
    MicroTime(at)
}

fn set_updated_at(object: &mut Value, at: Option<&MicroTime>) {
    field!(Task, status?.updated_at?).set_or_remove(object, at.cloned());
}

/// Returns true if a framework is notified of this change. It already knows that a task is Staging.
fn is_reportable(before: &TaskStatus, now: &TaskStatus) -> bool {
    status::reported_state(now) == now.state
        && status::reported_state(before) != now.state
        && !matches!(now.state, TaskState::Pending | TaskState::Staging)
}

/// Derives the update's uuid, which stays the same if the write is planned again.
fn update_uuid(seed: &str, state: TaskState) -> String {
    let digest = Sha256::digest(format!("{seed} {state}").as_bytes());
    let bytes: [u8; 16] = std::array::from_fn(|n| digest[n]);
    STANDARD.encode(
        uuid::Builder::from_random_bytes(bytes)
            .into_uuid()
            .as_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn queue_updates(object: &mut Value, old: &Value) {
        super::queue_updates(object, old, Timestamp::from_second(9).unwrap());
    }

    fn task(status: &Value) -> Value {
        json!({
            "metadata": {"name": "f.t", "uid": "u", "resourceVersion": "7"},
            "spec": {"mesos": {"task": {"task_id": {"value": "T"}}}}, "status": status,
        })
    }

    fn states(object: &Value) -> Vec<&str> {
        let updates = object["status"]["updates"].as_array().into_iter().flatten();
        updates
            .filter_map(|update| update["state"].as_str())
            .collect()
    }

    #[test]
    fn each_change_of_state_is_kept_once() {
        let staged = task(&json!({"state": "Staging"}));
        let mut running = task(&json!({"state": "Running", "agent": "a1"}));
        queue_updates(&mut running, &staged);
        assert_eq!(states(&running), ["TASK_RUNNING"]);
        let update = &running["status"]["updates"][0];
        assert_eq!(
            STANDARD
                .decode(update["uuid"].as_str().unwrap())
                .unwrap()
                .len(),
            16
        );
        let mut same = running.clone();
        queue_updates(&mut same, &running);
        assert_eq!(same, running);
        let mut ended = running.clone();
        ended["status"]["state"] = "Finished".into();
        queue_updates(&mut ended, &running);
        assert_eq!(states(&ended), ["TASK_RUNNING", "TASK_FINISHED"]);
    }

    #[test]
    fn a_mass_partition_is_reported_only_if_the_agent_stays_away() {
        let with = |state: &str, reason: Option<&str>| {
            task(
                &json!({"state": state, "reason": reason, "startedAt": "2026-01-01T00:00:00.000000Z"}),
            )
        };
        let running = with("Running", None);
        let held = with("Unreachable", Some("MostAgentsSilent"));
        let lost = with("Unreachable", Some("AgentUnreachable"));
        for (old, new, expected) in [
            (&running, &held, ""),
            (&held, &running, ""),
            (&held, &lost, "TASK_UNREACHABLE"),
        ] {
            let mut new = new.clone();
            queue_updates(&mut new, old);
            assert_eq!(states(&new).concat(), expected);
        }
    }

    #[test]
    fn a_short_task_still_reports_running() {
        let staged = task(&json!({"state": "Staging"}));
        let started = "2026-01-01T00:00:00.000000Z";
        let mut quick = task(&json!({"state": "Finished", "startedAt": started, "exitCode": 0}));
        queue_updates(&mut quick, &staged);
        assert_eq!(states(&quick), ["TASK_RUNNING", "TASK_FINISHED"]);
        let mut never = task(&json!({"state": "Failed"}));
        queue_updates(&mut never, &staged);
        assert_eq!(states(&never), ["TASK_FAILED"]);
    }

    #[test]
    fn executor_updates_are_forwarded_unchanged() {
        let running =
            task(&json!({"state": "Running", "report": {"uuid": "QQ==", "state": "TASK_RUNNING"}}));
        let mut again = running.clone();
        again["status"]["report"] =
            json!({"uuid": "Qg==", "state": "TASK_RUNNING", "data": "aGk="});
        queue_updates(&mut again, &running);
        assert_eq!(again["status"]["updates"][0]["data"], "aGk=");
    }

    #[test]
    fn an_update_has_the_time_of_its_change() {
        let started = "1970-01-01T00:00:02.000000Z";
        let mut old = task(&json!({"state": "Staging"}));
        for (state, seconds) in [("Running", 2.0), ("Unreachable", 9.0), ("Running", 9.0)] {
            let mut new = task(&json!({"state": state, "startedAt": started}));
            queue_updates(&mut new, &old);
            let update = &new["status"]["updates"][0];
            assert_eq!(update["timestamp"], seconds, "{state}");
            let lost = update["unreachable_time"]["nanoseconds"].as_i64();
            assert_eq!(lost, (state == "Unreachable").then_some(9_000_000_000));
            old = new;
        }
    }

    #[test]
    fn other_tasks_have_no_updates() {
        let mut own = json!({"metadata": {}, "spec": {}, "status": {"state": "Running"}});
        queue_updates(&mut own, &json!({"status": {"state": "Staging"}}));
        assert!(own["status"].get("updates").is_none());
    }
}
