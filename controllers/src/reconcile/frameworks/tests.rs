//! Tests of the cleanup of a framework's tasks.

use serde_json::Value;

use super::*;
use crate::reconcile::tests::ReconcilerFixture;

#[test]
fn new_task_with_the_name_of_a_displaced_one_is_kept() {
    let task = |n: u64, uid: &str, state: &str| {
        json!({
            "metadata": { "uid": uid },
            "spec": { "framework": "f", "mesos": {} },
            "status": { "state": state, "finishedAt": txn::format_micro_time(1_000 + n) },
        })
    };
    for (is_new, expected) in [(false, 1), (true, 0)] {
        let mut fixture = ReconcilerFixture::new(FrameworkReconciler::default());
        fixture.observe("frameworks", "f", json!({ "spec": { "pool": "p" } }));
        for n in 0..=1_000 {
            fixture.observe("tasks", &format!("t{n}"), task(n, "old", "Finished"));
        }
        if is_new {
            fixture.observe("tasks", "t0", task(0, "new", "Running"));
        }
        assert_eq!(fixture.reconcile().writes.len(), expected);
    }
}

#[test]
fn the_tasks_of_a_displaced_framework_become_rows() {
    let mut fixture = ReconcilerFixture::new(FrameworkReconciler::default());
    for n in 0..=50_u64 {
        let status = json!({ "endedAt": txn::format_micro_time(1_000 + n) });
        let framework = json!({ "spec": { "pool": "p", "mesos": {} }, "status": status });
        fixture.observe("frameworks", &format!("f{n}"), framework);
    }
    let task = json!({
        "metadata": { "uid": "uid-t" },
        "spec": { "framework": "f0", "mesos": {} },
        "status": { "state": "Finished" },
    });
    fixture.observe("tasks", "t", task);

    let writes = fixture.reconcile().writes;
    let write = writes.iter().find(|write| &*write.object.key.name == "f0");
    let [_release, task, framework] = &write.unwrap().operations[..] else {
        panic!("{writes:?}");
    };
    assert_eq!(task.body[KEEP_ROWS], true);
    assert_eq!([&task.target.name, &framework.target.name], ["t", "f0"]);
}

#[test]
fn task_launched_for_a_deleted_framework_is_deleted() {
    let owner = json!([{
        "apiVersion": "stoa.dev/v1", "kind": "Framework", "name": "f", "uid": "uid-f",
    }]);
    for (owners, mesos, is_there, expected) in [
        (json!([]), json!({}), false, 1),
        (json!([]), json!({}), true, 0),
        (json!([]), Value::Null, false, 0),
        // It is garbage-collected with its owner.
        (owner, json!({}), false, 0),
    ] {
        let mut fixture = ReconcilerFixture::new(FrameworkReconciler::default());
        let task = json!({
            "metadata": { "uid": "uid-t", "ownerReferences": owners },
            "spec": { "framework": "f", "mesos": mesos },
            "status": { "state": "Running" },
        });
        let text = task.to_string();
        fixture.observe("tasks", "t", task);
        if is_there {
            fixture.observe("frameworks", "f", json!({ "spec": { "pool": "p" } }));
        }
        assert_eq!(fixture.reconcile().writes.len(), expected, "{text}");
    }
}

#[test]
fn the_updates_of_an_ended_framework_are_trimmed() {
    let ended = Some(txn::format_micro_time(1_000));
    for (ended_at, revision, expected) in [(&ended, 7, true), (&ended, 6, true), (&None, 7, false)]
    {
        let mut fixture = ReconcilerFixture::new(FrameworkReconciler::default());
        let task = json!({
            "metadata": { "uid": "uid-t", "resourceVersion": "7" },
            "spec": { "framework": "f", "mesos": {} },
            "status": { "state": "Finished", "updates": [{ "state": "TASK_FINISHED" }] },
        });
        let mut framework = json!({ "spec": { "pool": "p" } });
        fixture.observe("frameworks", "f", framework.clone());
        fixture.observe("tasks", "t", task);
        framework["status"] = json!({ "endedAt": ended_at, "acknowledgedRevision": revision });
        fixture.observe("frameworks", "f", framework);
        let writes = fixture.reconcile().writes;
        let mut operations = writes.iter().flat_map(|write| &write.operations);
        let is_trimmed =
            operations.any(|operation| operation.body["status"] == json!({ "updates": null }));
        assert_eq!(is_trimmed, expected, "{ended_at:?}, {revision}");
    }
}
