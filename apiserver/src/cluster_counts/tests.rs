//! Tests which attributes of stored objects are counted.

use serde_json::{Value, json};

use super::*;

fn counted(kind: CountedKind, status: &Value) -> CountedObject {
    let object = json!({
        "metadata": {"name": "x", "creationTimestamp": "2027-01-15T08:00:00Z"},
        "spec": {"env": {"status": "{\"state\": \"Failed\"}"}},
        "status": status,
    });
    CountedObject::parse(kind, object.to_string().as_bytes()).unwrap()
}

fn task(status: &Value) -> CountedObject {
    counted(CountedKind::Task, status)
}

/// 2027-01-15T08:00:00Z.
const CREATED_S: i64 = 1_800_000_000;

#[test]
fn task_attributes_are_parsed() {
    for (status, state, reason, since) in [
        (json!(null), TaskState::Pending, "", Some(CREATED_S)),
        (
            json!({"state": "Pending", "reason": "CommandFailed", "finishedAt": "2027-01-15T08:00:30.000001Z",
                   "notBefore": "2027-01-15T08:01:00Z",
                   "waiting": {"summary": "s", "refusals": [{"cause": "Backoff"}, {"cause": "Insufficient"}]}}),
            TaskState::Pending,
            "Backoff",
            Some(CREATED_S + 60),
        ),
        (
            // The status between two runs.
            json!({"state": "Pending", "reason": "Retry", "conditions": [
                {"type": "Scheduled", "status": "False", "lastTransitionTime": "2027-01-15T09:00:00Z"}]}),
            TaskState::Pending,
            "Retry",
            Some(CREATED_S + 3_600),
        ),
        (
            json!({"state": "Failed", "reason": "MemoryLimit", "waiting": {"refusals": [{"cause": "NoAgents"}]}}),
            TaskState::Failed,
            "MemoryLimit",
            None,
        ),
        (
            json!({"conditions": [{"type": "AfterSuccess:task/a", "status": "False", "reason": "WaitingForParent"}]}),
            TaskState::Pending,
            "WaitingForParent",
            None,
        ),
        (
            json!({"conditions": [{"type": "AfterSuccess:task/a", "status": "True", "reason": "Met",
                                   "lastTransitionTime": "2027-01-15T09:00:00Z"}]}),
            TaskState::Pending,
            "",
            Some(CREATED_S + 3_600),
        ),
        (json!({"state": "Finished"}), TaskState::Finished, "", None),
        (json!({"state": "Levitating"}), TaskState::Unknown, "", None),
    ] {
        let expected = CountedObject::Task {
            state,
            reason: reason.to_owned(),
            waits_since_s: since,
        };
        assert_eq!(task(&status), expected, "{status}");
    }
    assert_eq!(CountedObject::parse(CountedKind::Task, b"no JSON"), None);
    assert_eq!(
        CountedObject::parse(CountedKind::Task, b"{\"metadata\":3}"),
        None
    );
}

#[test]
fn counts_follow_a_task_through_its_lifecycle() {
    let mut metrics = ClusterCounts::default();
    let pending = task(&json!(null));
    let running = task(&json!({"state": "Running"}));
    let failed = task(&json!({"state": "Failed", "reason": "CommandFailed"}));
    let count = |metrics: &ClusterCounts, wanted: TaskState| {
        let mut states = metrics.states();
        states.find(|(state, _)| *state == wanted).unwrap().1
    };
    metrics.apply_change(None, Some(&pending));
    metrics.apply_change(None, Some(&pending));
    assert_eq!(count(&metrics, TaskState::Pending), 2);
    assert_eq!(metrics.waiting().collect::<Vec<_>>(), [("", 2)]);
    assert_eq!(metrics.longest_wait_s(CREATED_S + 90), 90);
    assert_eq!(metrics.longest_wait_s(CREATED_S - 90), 0, "a clock was set");

    metrics.apply_change(Some(&pending), Some(&running));
    metrics.apply_change(Some(&running), Some(&failed));
    // A label change does not count as ending a second time.
    metrics.apply_change(Some(&failed), Some(&failed));
    metrics.apply_change(Some(&pending), None);
    assert_eq!(count(&metrics, TaskState::Pending), 0);
    assert_eq!(count(&metrics, TaskState::Failed), 1);
    assert_eq!(metrics.longest_wait_s(CREATED_S + 90), 0);

    metrics.apply_change(Some(&failed), None);
    assert!(metrics.states().all(|(_, count)| count == 0));
    let ended: Vec<_> = metrics.ended().collect();
    assert_eq!(ended, [(TaskState::Failed, "CommandFailed", 1)]);

    metrics.replace(ClusterCounts::count([running].into_iter()));
    assert_eq!(count(&metrics, TaskState::Running), 1);
    assert_eq!(metrics.ended().count(), 1, "the ends stay");
}

#[test]
fn agents_by_phase() {
    let mut metrics = ClusterCounts::default();
    let ready = counted(CountedKind::Agent, &json!({"phase": "Ready"}));
    let conditions =
        json!([{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "True"}]);
    let full = json!({"phase": "Ready", "conditions": conditions});
    let full = counted(CountedKind::Agent, &full);
    let other = counted(CountedKind::Agent, &json!({"phase": "Draining"}));
    metrics.apply_change(None, Some(&ready));
    metrics.apply_change(Some(&ready), Some(&full));
    metrics.apply_change(None, Some(&other));
    let phases = metrics.phases();
    let phases: Vec<(&str, u64)> = phases.iter().map(|(phase, n)| (&**phase, *n)).collect();
    let expected = [
        ("Registering", 0),
        ("Ready", 1),
        ("Unreachable", 0),
        ("Draining", 1),
    ];
    assert_eq!(phases, expected);
    assert_eq!(metrics.disk_pressure(), 1);
    assert_eq!(metrics.agent_problems()["DiskPressure"], 1);
    assert_eq!(metrics.agent_problems()["NetworkDegraded"], 0);
    metrics.apply_change(Some(&full), None);
    assert_eq!(metrics.disk_pressure(), 0);
}

#[test]
fn labels_are_bounded_and_decrements_match_increments() {
    let mut metrics = ClusterCounts::default();
    let reasons: Vec<String> = (0..LABELS_MAX * 2).map(|n| format!("Reason{n}")).collect();
    let waits = |reason: &String| task(&json!({"waiting": {"refusals": [{"cause": reason}]}}));
    for reason in &reasons {
        metrics.apply_change(None, Some(&waits(reason)));
    }
    assert_eq!(metrics.waiting().count(), LABELS_MAX + 1);
    let other = metrics.waiting().find(|(label, _)| *label == OTHER);
    assert_eq!(other, Some((OTHER, LABELS_MAX as u64)));
    for reason in &reasons {
        metrics.apply_change(Some(&waits(reason)), None);
    }
    assert!(metrics.waiting().all(|(_, count)| count == 0));
}
