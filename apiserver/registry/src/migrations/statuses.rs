//! Repairs what releases up to 0.4.0 left in the statuses of Agents and Reservations.
//!
//! - An agent could become Ready and keep the conditions of an unreachable one.
//! - The notice of a host was stored without its time.
//! - Up to 0.3.0, a reservation with a start had no `endsAt`. An extension would have applied unchecked.

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::agent::{FRAMEWORKS_NOTIFIED, TASKS_REPLACED};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};

use super::{Step, edit, keys_of};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "the statuses of agents and reservations",
    runs_on_copies: false,
    keys: |view| {
        [
            keys_of(view, GROUP, "agents"),
            keys_of(view, GROUP, "reservations"),
        ]
        .concat()
    },
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    edit(staged, key, |_, object| {
        if keys::parse(key)?.plural == "agents" {
            remove_loss_conditions(object);
            date_notice(object, context.now);
        } else {
            record_end(object);
        }
        Some(())
    });
    Ok(())
}

fn remove_loss_conditions(agent: &mut Value) {
    if agent["status"]["phase"] == "Ready"
        && let Some(Value::Array(conditions)) = agent.pointer_mut("/status/conditions")
    {
        conditions.retain(|condition| {
            condition["type"] != TASKS_REPLACED && condition["type"] != FRAMEWORKS_NOTIFIED
        });
    }
}

/// The real time is lost. With a later one, a host may be started in vain, but no replica lacks one.
fn date_notice(agent: &mut Value, now: Timestamp) {
    let host = &agent["status"]["provisioning"];
    if !host["endsAt"].is_null() && host["noticedAt"].is_null() {
        agent["status"]["provisioning"]["noticedAt"] = metadata::format_time(now).into();
    }
}

fn record_end(reservation: &mut Value) {
    let spec = &reservation["spec"];
    let status = &reservation["status"];
    let is_booked = !spec["startsAt"].is_null() && !status["phase"].is_null();
    if is_booked && status["endsAt"].is_null() && !spec["expiresAt"].is_null() {
        reservation["status"]["endsAt"] = reservation["spec"]["expiresAt"].clone();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::{NOW, TestStore};

    const START: &str = "2030-01-01T00:00:00Z";
    const END: &str = "2030-01-02T00:00:00Z";

    fn migrated_status(kind: &str, spec: &Value, status: &Value) -> Value {
        let mut metadata = json!({"name": "x", "uid": "u"});
        if kind == "Reservation" {
            metadata["namespace"] = "n".into();
        }
        let mut store = TestStore::with(&[json!({
            "apiVersion": "stoa.dev/v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status,
        })]);
        store.migrate(&STEP);
        store.get(kind, "n", "x")["status"].take()
    }

    #[test]
    fn only_a_ready_agent_loses_the_conditions_of_an_unreachable_one() {
        for (phase, left) in [("Ready", 1), ("Unreachable", 3)] {
            let conditions = ["Ready", TASKS_REPLACED, FRAMEWORKS_NOTIFIED]
                .map(|kind| json!({"type": kind, "status": "False"}));
            let status = json!({"phase": phase, "conditions": conditions});
            let status = migrated_status("Agent", &json!({}), &status);
            assert_eq!(status["conditions"].as_array().unwrap().len(), left);
        }
    }

    #[test]
    fn a_notice_gets_a_time_if_it_has_none() {
        let now = metadata::format_time(NOW);
        for (before, after) in [(None, now.as_str()), (Some(START), START)] {
            let status =
                json!({"provisioning": {"state": "Started", "endsAt": END, "noticedAt": before}});
            let status = migrated_status("Agent", &json!({}), &status);
            assert_eq!(status["provisioning"]["noticedAt"], after);
        }
    }

    #[test]
    fn a_reservation_with_a_start_gets_its_end() {
        for (start, end) in [(Some(START), Some(END)), (None, None)] {
            let spec = json!({"pool": "p", "startsAt": start, "expiresAt": END});
            let status = migrated_status("Reservation", &spec, &json!({"phase": "Confirmed"}));
            assert_eq!(status["endsAt"].as_str(), end);
        }
    }
}
