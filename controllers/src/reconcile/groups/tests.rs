//! Tests the writes for groups with members in every state.

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::GroupMember;
use stoa_manifests::lifecycle::TaskState;

use super::GroupReconciler;
use crate::reconcile::tests::ReconcilerFixture;

const UID: &str = "uid-g";

/// Returns the entry of a member that runs `true`.
fn entry(name: &str) -> Value {
    json!({ "name": name, "spec": { "command": ["true"] } })
}

fn digest(name: &str) -> String {
    let entry: GroupMember = serde_json::from_value(entry(name)).unwrap();
    entry.digest()
}

/// Returns a task owned by the group with this uid.
fn task(uid: &str, state: TaskState) -> Value {
    let owner = json!({
        "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "name": "g", "uid": uid,
    });
    let spec = json!({ "framework": "f", "group": "g", "agent": "n1", "command": ["true"] });
    json!({
        "metadata": { "uid": "uid-t", "resourceVersion": "7", "ownerReferences": [owner] },
        "spec": spec, "status": { "state": state },
    })
}

fn group(members: &[&str], status: &Value) -> Value {
    let members: Vec<Value> = members.iter().map(|name| entry(name)).collect();
    let spec = json!({ "framework": "f", "tasks": members });
    json!({ "metadata": { "uid": UID }, "spec": spec, "status": status })
}

/// Sets up a group with these members, and a task `g-NAME` for each of `tasks`.
fn fixture(
    members: &[&str],
    status: &Value,
    tasks: &[(&str, Value)],
) -> ReconcilerFixture<GroupReconciler> {
    let mut fixture = ReconcilerFixture::new(GroupReconciler::default());
    for (name, task) in tasks {
        fixture.observe("tasks", &format!("g-{name}"), task.clone());
    }
    fixture.observe("taskgroups", "g", group(members, status));
    fixture
}

/// Summarises the phase and conditions, e.g. `Failed Created=True Complete=False Failed=True`.
fn summarise(status: &Value) -> String {
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let conditions = conditions.map(|c| format!("{}={}", text(&c["type"]), text(&c["status"])));
    let all: Vec<String> = [text(&status["phase"])]
        .into_iter()
        .chain(conditions)
        .collect();
    all.join(" ")
}

const FINISHED: &str = "Finished Created=True Complete=True";
const FAILED: &str = "Failed Created=True Complete=False Failed=True Stalled=True";
const RUNNING: &str = "Running Created=True";

#[test]
fn a_group_is_complete_when_all_its_members_finished() {
    for state in TaskState::ALL {
        let expected = match state {
            TaskState::Finished => FINISHED,
            // A task that never started is restarted elsewhere, regardless of its policy.
            TaskState::Dropped | TaskState::Pending => "Running Created=True Reconciling=True",
            TaskState::Staging
            | TaskState::Starting
            | TaskState::Running
            | TaskState::Killing
            | TaskState::Unreachable
            | TaskState::Unknown => RUNNING,
            TaskState::Failed
            | TaskState::Killed
            | TaskState::Error
            | TaskState::Lost
            | TaskState::Gone
            | TaskState::GoneByOperator => FAILED,
        };
        let tasks = [
            ("a", task(UID, TaskState::Finished)),
            ("b", task(UID, state)),
        ];
        let mut rig = fixture(&["a", "b"], &json!({}), &tasks);
        assert_eq!(summarise(&rig.writes()[0]["status"]), expected, "{state}");
    }
}

#[test]
fn deleted_member_keeps_its_final_state() {
    let pending = TaskState::Pending;
    let running = TaskState::Running;
    for (ended, other, expected) in [
        (json!("Finished"), TaskState::Finished, FINISHED),
        (json!("Failed"), TaskState::Finished, FAILED),
        // It was deleted before it terminated, and no final state was recorded.
        (Value::Null, TaskState::Finished, FAILED),
        (Value::Null, running, RUNNING),
        (
            json!("Failed"),
            running,
            "Running Created=True Stalled=True",
        ),
        (
            Value::Null,
            pending,
            "Pending Created=True Reconciling=True",
        ),
    ] {
        let record = json!({ "name": "a", "digest": digest("a"), "ended": ended });
        let status = json!({ "members": [record] });
        let mut rig = fixture(&["a", "b"], &status, &[("b", task(UID, other))]);
        let written = rig.writes();
        assert_eq!(
            summarise(&written[0]["status"]),
            expected,
            "{ended} {other}"
        );
    }
}

#[test]
fn a_name_conflict_is_reported_and_nothing_is_created() {
    let stranger = json!({ "spec": { "framework": "f", "group": "g", "command": ["true"] } });
    let mut rig = fixture(&["a", "b"], &json!({}), &[("b", stranger)]);
    let written = rig.writes();
    assert_eq!(written.len(), 1);
    let created = &written[0]["status"]["conditions"][0];
    assert_eq!(
        (&created["status"], &created["reason"]),
        (&json!("False"), &json!("NameTaken"))
    );
    let message = created["message"].as_str().unwrap();
    assert!(message.contains("task g-b exists"), "{message}");
    assert_eq!(written[0]["status"]["running"], 0);
}

#[test]
fn group_waits_for_tasks_of_an_earlier_group_of_the_same_name() {
    let left = task("uid-before", TaskState::Running);
    let mut rig = fixture(&["a"], &json!({}), &[("a", left)]);
    assert_eq!(
        summarise(&rig.writes()[0]["status"]),
        "Pending Created=Unknown Reconciling=True"
    );
}

#[test]
fn entry_readded_while_its_task_terminates_gets_a_new_task() {
    let record = json!({ "name": "a", "digest": digest("a") });
    let status = json!({ "phase": "Running", "members": [record] });
    let mut going = task(UID, TaskState::Killing);
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let tasks = [("a", task(UID, TaskState::Running)), ("b", going)];
    let mut rig = fixture(&["a", "b"], &status, &tasks);
    let written = rig.writes();
    assert_eq!(summarise(&written[0]["status"]), "Running Created=Unknown");
    // With a record, the second would count as killed by a user.
    let members = written[0]["status"]["members"].as_array().unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
}

#[test]
fn a_rejection_is_reported_and_retried() {
    let mut rig = fixture(&["a"], &json!({}), &[]);
    assert_eq!(rig.reject_writes(403, "exceeded quota"), 1);
    let written = rig.writes();
    let created = &written[0]["status"]["conditions"][0];
    assert!(
        created["message"]
            .as_str()
            .unwrap()
            .contains("exceeded quota")
    );
    rig.observe("taskgroups", "g", group(&["a"], &written[0]["status"]));
    assert!(rig.writes().is_empty(), "it is reported once");
    rig.now += Span::from_secs(10);
    let kinds: Vec<_> = rig
        .writes()
        .iter()
        .map(|body| body["kind"].clone())
        .collect();
    assert_eq!(kinds, [Value::Null, json!("Task")]);
}

#[test]
fn a_changed_entry_changes_its_task_and_no_other() {
    let record = |name: &str, digest: &str| json!({ "name": name, "digest": digest });
    let members = [
        record("a", "of another entry"),
        record("b", &digest("b")),
        record("gone", "of another entry"),
        record("stays-away", &digest("stays-away")),
    ];
    let tasks = [
        ("a", task(UID, TaskState::Finished)),
        ("b", task(UID, TaskState::Running)),
        ("removed", task(UID, TaskState::Running)),
    ];
    let status = json!({ "phase": "Running", "members": members });
    let mut rig = fixture(&["a", "b", "gone", "stays-away", "new"], &status, &tasks);
    let writes = rig.reconcile().writes;
    let operations = writes.iter().flat_map(|write| &write.operations);
    let reported = operations.map(|o| format!("{:?} {}", o.verb, o.target.name));
    assert_eq!(
        reported.collect::<Vec<_>>(),
        [
            "Patch g",
            "Delete g-removed",
            "Patch g-a",
            "Create g-gone",
            "Create g-new"
        ]
    );
    let rewrite = &writes[0].operations[2];
    assert_eq!(rewrite.subresource.as_deref(), Some("member"));
    let spec = &rewrite.body["spec"];
    assert_eq!(spec["command"], json!(["true"]));
    // A user may have killed it, and the entry's `killed` did not change.
    assert!(spec.get("killed").is_none(), "{spec}");
}
