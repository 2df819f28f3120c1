//! Table tests of the progress tracker: events in, lines out.

use serde_json::{Value, json};
use stoa_manifests::kinds::RestartPolicy;
use stoa_manifests::lifecycle::process_at_bind;

use super::*;

fn task(name: &str, state: TaskState, attempt: u32, policy: RestartPolicy) -> Event {
    let mut task = Task::new(
        name,
        TaskSpec {
            restart_policy: policy,
            ..TaskSpec::default()
        },
    );
    task.metadata.namespace = Some("default".into());
    let mut status = TaskStatus {
        state,
        attempt,
        ..TaskStatus::default()
    };
    if state == TaskState::Failed {
        status.exit_code = Some(3);
    }
    if state == TaskState::Pending {
        status.waiting = Some(stoa_manifests::explain::Explanation {
            summary: "no agents".into(),
            ..stoa_manifests::explain::Explanation::default()
        });
    } else {
        status.agent = Some("a1".into());
    }
    task.status = Some(status);
    Event::TaskUpdated(Box::new(task))
}

fn key(name: &str) -> TrackedKey {
    TrackedKey {
        namespace: "default".into(),
        name: name.into(),
    }
}

fn tracker_for(names: &[&str]) -> ProgressTracker {
    ProgressTracker::new(
        names
            .iter()
            .map(|name| ProgressTarget::Task(key(name)))
            .collect(),
    )
}

fn texts(lines: Vec<ProgressLine>) -> Vec<String> {
    lines.into_iter().map(|line| line.text).collect()
}

#[test]
fn each_transition_is_printed() {
    let mut board = tracker_for(&["t"]);
    let never = RestartPolicy::Never;
    let mut see = |state, now| texts(board.observe(task("t", state, 0, never), now));
    assert_eq!(see(TaskState::Pending, 0), ["task/t  Pending"]);
    assert_eq!(see(TaskState::Pending, 1), Vec::<String>::new());
    assert_eq!(
        see(TaskState::Running, 2),
        ["task/t  Pending → Running  on a1"]
    );
    assert_eq!(see(TaskState::Finished, 3), ["task/t  Running → Finished"]);
    assert!(board.is_done() && board.failures().is_empty());
    assert_eq!(board.summary(), "1 task: 1 Finished");
}

#[test]
fn retried_failure_is_not_final() {
    let mut board = tracker_for(&["t"]);
    board.observe(task("t", TaskState::Failed, 0, RestartPolicy::OnFailure), 0);
    assert!(!board.is_done());
    board.observe(
        task("t", TaskState::Finished, 1, RestartPolicy::OnFailure),
        9,
    );
    assert!(board.is_done() && board.failures().is_empty());
}

#[test]
fn permanent_failure_reports_its_reason() {
    let mut board = tracker_for(&["t", "u"]);
    board.observe(task("t", TaskState::Failed, 0, RestartPolicy::Never), 0);
    assert!(!board.is_done(), "u has not been seen");
    board.observe(task("u", TaskState::Running, 0, RestartPolicy::Never), 0);
    assert_eq!(
        texts(board.observe(Event::Listed([key("t")].into()), 1)),
        ["task/u  was deleted"]
    );
    let failures = board.failures();
    assert_eq!(failures[0].reason, "Failed: exit code 3");
    assert!(failures[1].log.is_none() && board.is_done());
}

#[test]
fn pending_reason_is_printed_once_after_a_delay() {
    let mut board = tracker_for(&["t"]);
    board.observe(
        task("t", TaskState::Pending, 0, RestartPolicy::Never),
        1_000,
    );
    assert!(board.tick(2_000).is_empty());
    assert_eq!(texts(board.tick(4_000)), ["task/t  pending: no agents"]);
    assert!(board.tick(5_000).is_empty());
    assert_eq!(
        board.rows(5_000).next().unwrap(),
        ["task/t", "Pending", "", "4.0s", "no agents"]
    );
    assert_eq!(board.unfinished(), ["task/t is Pending: no agents"]);
}

#[test]
fn untracked_tasks_are_ignored() {
    let mut board = tracker_for(&["t"]);
    assert!(
        board
            .observe(task("x", TaskState::Failed, 0, RestartPolicy::Never), 0)
            .is_empty()
    );
    assert!(board.observe(Event::TaskDeleted(key("x")), 0).is_empty());
}

/// Returns a task of group `g` that should run `word`, and whose last run ran `made`.
fn member(name: &str, state: &str, word: &str, made: &str, version: u32) -> Event {
    let spec = |word: &str| json!({"framework": "f", "command": [word]});
    let before: TaskSpec = serde_json::from_value(spec(made)).unwrap();
    let task = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {
            "namespace": "default", "name": name, "resourceVersion": version.to_string(),
            "ownerReferences": [{"apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "name": "g", "uid": "u"}],
        },
        "spec": spec(word),
        "status": {"state": state, "process": process_at_bind(&before, &TaskStatus::default())},
    });
    Event::TaskUpdated(Box::new(serde_json::from_value(task).unwrap()))
}

fn group(status: &Value) -> Event {
    let group = json!({
        "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"namespace": "default", "name": "g"},
        "spec": {"framework": "f", "tasks": []}, "status": status,
    });
    Event::GroupUpdated(Box::new(serde_json::from_value(group).unwrap()))
}

/// Follows the group `g` of the tasks `g-a` and `g-b`, which both run `word`.
fn follow(word: &str) -> ProgressTracker {
    let spec = json!({"framework": "f", "command": [word]});
    let spec: TaskSpec = serde_json::from_value(spec).unwrap();
    let members = ["g-a", "g-b"].map(|name| (key(name), Some(spec.clone())));
    ProgressTracker::new(vec![ProgressTarget::Group(
        key("g"),
        Some("u".into()),
        members.to_vec(),
    )])
}

#[test]
fn tasks_of_an_earlier_group_are_ignored() {
    let members = vec![(key("g-a"), None)];
    let mut board = ProgressTracker::new(vec![ProgressTarget::Group(
        key("g"),
        Some("new".into()),
        members,
    )]);
    board.observe(member("g-a", "Finished", "1", "1", 1), 0);
    assert!(!board.is_done());
    assert!(board.observe(Event::TaskDeleted(key("g-a")), 1).is_empty());
    assert!(!board.is_done() && board.failures().is_empty());
}

#[test]
fn a_group_ends_with_its_tasks() {
    let mut board = follow("1");
    board.observe(member("g-a", "Finished", "1", "1", 1), 0);
    assert!(!board.is_done());
    board.observe(member("g-b", "Finished", "1", "1", 2), 0);
    assert!(board.is_done() && board.failures().is_empty());
    assert_eq!(board.summary(), "2 tasks: 2 Finished");
}

#[test]
fn task_with_another_owner_is_ignored() {
    let mut board = follow("1");
    let never = RestartPolicy::Never;
    assert!(
        board
            .observe(task("g-a", TaskState::Finished, 0, never), 0)
            .is_empty()
    );
    board.observe(member("g-b", "Pending", "1", "1", 1), 0);
    assert!(!board.is_done());
    let taken = json!({"phase": "Pending", "conditions": [
        {"type": "Created", "status": "False", "reason": "NameTaken", "message": "g-a is there"},
    ]});
    let line = "taskgroup/g  its tasks cannot be created: NameTaken, g-a is there";
    assert_eq!(texts(board.observe(group(&taken), 1)), [line]);
    assert!(
        board.observe(group(&taken), 2).is_empty(),
        "it is printed once"
    );
    assert!(board.is_done());
    let failures = board.failures();
    assert_eq!(failures.len(), 1);
    assert_eq!(failures[0].subject, "taskgroup/g");
}

#[test]
fn changed_group_waits_for_its_tasks_to_rerun() {
    let mut board = follow("2");
    board.observe(group(&json!({"phase": "Finished"})), 0);
    for name in ["g-a", "g-b"] {
        board.observe(member(name, "Finished", "1", "1", 1), 0);
    }
    board.tick(1_000);
    assert!(!board.is_done(), "the change is on its way");
    for name in ["g-a", "g-b"] {
        board.observe(member(name, "Running", "2", "2", 5), 2_000);
        // A delayed event.
        board.observe(member(name, "Finished", "1", "1", 3), 2_001);
    }
    board.tick(9_000);
    assert!(!board.is_done());
    for name in ["g-a", "g-b"] {
        board.observe(member(name, "Finished", "2", "2", 7), 9_500);
    }
    assert!(board.is_done());
}

#[test]
fn tentative_result_is_accepted_after_a_timeout() {
    let mut board = follow("2");
    for name in ["g-a", "g-b"] {
        board.observe(member(name, "Finished", "1", "1", 1), 0);
    }
    board.tick(TRUST_STATUS_AFTER_MS);
    assert!(board.is_done());
}

#[test]
fn the_group_status_covers_missing_tasks() {
    for (status, failures) in [
        (json!({"phase": "Finished"}), 0),
        (json!({"phase": "Failed"}), 1),
    ] {
        let mut board = follow("1");
        board.observe(group(&status), 0);
        board.observe(member("g-a", "Finished", "1", "1", 1), 0);
        board.tick(TRUST_STATUS_AFTER_MS - 1);
        assert!(!board.is_done(), "the status may be an old one");
        board.tick(TRUST_STATUS_AFTER_MS);
        assert!(board.is_done());
        assert_eq!(board.failures().len(), failures, "{status}");
    }
    let mut board = follow("1");
    board.observe(Event::GroupDeleted(key("g")), 0);
    assert!(board.is_done() && board.failures().len() == 1);
}

#[test]
fn a_task_that_runs_again_is_awaited_and_explained_again() {
    let mut board = tracker_for(&["t"]);
    let never = RestartPolicy::Never;
    board.observe(task("t", TaskState::Pending, 0, never), 0);
    board.observe(task("t", TaskState::Finished, 0, never), 1_000);
    assert!(board.is_done());

    board.observe(task("t", TaskState::Pending, 1, never), 2_000);
    assert!(!board.is_done());
    assert!(board.tick(4_000).is_empty(), "the first wait is over");
    assert_eq!(texts(board.tick(5_000)), ["task/t  pending: no agents"]);
}
