//! The rows of what gives way.

use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::stored_bytes::{FULL_ANNOTATION, QUOTA_ENTRY};
use stoa_manifests::workload::INDEX_FAILURES_KEY;
use stoa_objects::keys;

use super::fixture::{APPLY, CONTROLLER, HistoryFixture, RUN, indexed_job, merged, pod, task};
use crate::admission::quota::stored_bytes::mark_full;

const TASKS: &str = "count/tasks.stoa.dev";
const JOBS: &str = "count/jobs.batch";

/// Returns a namespace in which each run displaces the one before.
fn one_place() -> HistoryFixture {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({TASKS: 1}));
    fixture
}

#[test]
fn each_run_that_a_task_remembers_becomes_a_row() {
    let mut fixture = one_place();
    fixture.create(RUN, &task("old")).unwrap();
    let status = json!({
        "state": "Finished", "attempt": 1, "agent": "n1", "exitCode": 0, "peakMemoryBytes": 2048,
        "startedAt": "1970-01-01T00:00:05.000000Z", "finishedAt": "1970-01-01T00:00:07.000000Z",
        "cpuMilliseconds": 9, "createdBy": "ann",
        "earlierRuns": [
            {"attempt": 0, "state": "Failed", "exitCode": 3, "agent": "n0", "resources": {"cpus": 2}},
        ],
    });
    fixture.store("Task", "old", &json!({"status": status}));
    fixture.create(RUN, &task("new")).unwrap();

    let head = fixture.histories().remove(0);
    assert_eq!(head.name_any(), RunHistory::TASKS_HEAD);
    let [first, last] = Vec::from_iter(head.spec.runs.iter())[..] else {
        panic!("{head:?}");
    };
    assert_eq!(first.result.state, TaskState::Failed);
    assert_eq!((first.run, first.result.exit_code), (0, Some(3)));
    assert_eq!((last.run, last.finished_ms), (1, 7_000));
    assert_eq!(last.duration_ms, Some(2_000));
    assert_eq!(last.peak_memory_kib, Some(2));
    let source = last.source.unwrap();
    assert_eq!((source.attempt, source.agent.as_deref()), (1, Some("n1")));
    assert_eq!(
        (source.user.as_deref(), last.cpu_ms),
        (Some("ann"), Some(9))
    );
    let source = first.source.unwrap();
    assert_eq!(
        json!([source.agent, source.resources]),
        json!(["n0", {"cpus": 2}])
    );
}

#[test]
fn the_rows_of_a_job_are_its_own_until_it_gives_way() {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({TASKS: 2, JOBS: 1}));
    fixture.create(RUN, &indexed_job("a")).unwrap();
    fixture.run_index_to_end("a", 0);
    let failures = json!({"metadata": {"annotations": {INDEX_FAILURES_KEY: "2"}}});
    fixture.store("Pod", "a-0", &failures);
    fixture.run_index_to_end("a", 1);
    fixture.run_index_to_end("a", 2);

    let head = fixture.histories().remove(0);
    assert_eq!(head.owner_references()[0].name, "a");
    let rows = head.spec.runs.iter().map(|row| (row.index, row.run));
    assert_eq!(Vec::from_iter(rows), [(Some(0), 2)]);

    fixture.end_job("a");
    fixture.create(RUN, &indexed_job("b")).unwrap();
    assert_eq!([fixture.names("Job"), fixture.names("Task")], ["b", ""]);
    assert_eq!(fixture.rows(), "a-0 a-1 a-2");
    assert!(fixture.histories()[0].owner_references().is_empty());
    fixture.assert_usage_is_exact();
}

#[test]
fn a_pilot_counts_as_a_pod_and_keeps_its_place_and_its_array() {
    let mut fixture = HistoryFixture::new();
    fixture.create(RUN, &indexed_job("a")).unwrap();
    let pilot = json!({
        "spec": {"pilot": {"job": "a", "jobUid": "u"}}, "status": {"state": "Running"},
    });
    fixture.store("Task", "a-x", &merged(task("a-x"), &pilot));
    fixture.limit(&json!({TASKS: 1, JOBS: 1, "tasks": 9, "pods": 9}));
    let quota = fixture.cluster.list("ResourceQuota").remove(0);
    assert_eq!(quota["status"]["used"]["pods"], "1");

    fixture.end("a-x", "Finished");
    fixture.end_job("a");
    fixture.create(RUN, &task("new")).unwrap_err();
    fixture.create(RUN, &indexed_job("b")).unwrap();
    assert_eq!(fixture.names("Job"), "a b");
    assert_eq!(fixture.names("Task"), "a-x");
}

#[test]
fn the_tasks_of_a_framework_go_with_it_as_rows() {
    let mut fixture = HistoryFixture::new();
    let status = json!({"endedAt": "1970-01-01T00:00:00.000000Z"});
    let ended = json!({"spec": {"pool": "p", "mesos": {}}, "status": status});
    fixture.store("Framework", "f", &ended);
    let mesos = json!({"spec": {"mesos": {}}, "status": {"state": "Finished"}});
    fixture.store("Task", "m", &merged(task("m"), &mesos));
    fixture.limit(&json!({"count/frameworks.stoa.dev": 1}));

    let new = json!({"kind": "Framework", "metadata": {"name": "g"}, "spec": {"pool": "p"}});
    fixture.create(APPLY, &new).unwrap();
    assert_eq!(
        [fixture.names("Framework"), fixture.names("Task")],
        ["g", ""]
    );
    assert_eq!(fixture.rows(), "m");
}

#[test]
fn only_the_controllers_have_a_deleted_pod_kept_as_a_row() {
    let mut fixture = HistoryFixture::new();
    let finished = pod("p", "Never");
    fixture.create(APPLY, &finished).unwrap();
    fixture.end("p", "Finished");
    let refusal = fixture.collect(APPLY, &finished).unwrap_err();
    assert!(refusal.contains("keepRows"), "{refusal}");

    fixture.collect(CONTROLLER, &finished).unwrap();
    assert_eq!([fixture.names("Pod"), fixture.names("Task")], [""; 2]);
    assert_eq!(fixture.rows(), "p");
}

#[test]
fn nothing_gives_way_during_an_upgrade() {
    let mut fixture = HistoryFixture::before_upgrade();
    fixture.limit(&json!({TASKS: 1}));
    fixture.run_to_end(RUN, "a");
    fixture.run_to_end(RUN, "b");
    fixture.collect(CONTROLLER, &task("a")).unwrap_err();
    assert_eq!([fixture.names("Task"), fixture.rows()], ["a b", ""]);
}

#[test]
fn new_rows_do_not_go_with_a_head_that_is_being_deleted() {
    let mut fixture = one_place();
    fixture.run_to_end(RUN, "a");
    fixture.run_to_end(RUN, "b");
    let deleting = json!({"metadata": {
        "deletionTimestamp": "1970-01-01T00:00:00Z", "finalizers": ["foregroundDeletion"],
    }});
    fixture.store("RunHistory", "tasks", &deleting);
    let old_uid = fixture.histories()[0].uid();

    fixture.run_to_end(RUN, "c");
    let head = fixture.histories().remove(0);
    assert_ne!(head.uid(), old_uid);
    assert_eq!(head.metadata.deletion_timestamp, None);
    assert_eq!(fixture.rows(), "b");
}

#[test]
fn a_chunk_replaces_that_of_a_deleted_head_unless_it_was_orphaned() {
    let owner =
        json!({"apiVersion": "stoa.dev/v1", "kind": "RunHistory", "name": "tasks", "uid": "gone"});
    for (owners, expected) in [
        (json!([owner]), "tasks tasks.0"),
        (json!([]), "tasks tasks.0 tasks.0.u"),
    ] {
        let mut fixture = one_place();
        let left = json!({"metadata": {"uid": "u", "ownerReferences": owners}, "spec": {}});
        fixture.store("RunHistory", "tasks.0", &left);
        fixture.run_to_end(RUN, "a");
        fixture.run_to_end(RUN, "b");
        let full = json!({"spec": {"runs": {"results": vec![json!({}); 200]}}});
        fixture.store("RunHistory", "tasks", &full);

        fixture.run_to_end(RUN, "c");
        assert_eq!(fixture.names("RunHistory"), expected);
        assert_eq!(fixture.rows(), "a b");
        let histories = fixture.histories();
        let owner = &histories[1].owner_references()[0];
        assert_eq!(Some(&owner.uid), histories[0].metadata.uid.as_ref());
    }
}

#[test]
fn rows_that_fill_the_stored_bytes_stay_until_they_are_deleted() {
    fn is_full(fixture: &mut HistoryFixture) -> bool {
        let planned = fixture.cluster.plan(|staged, context| {
            mark_full(staged, "n", &context.displacement);
            Ok(Vec::new())
        });
        planned.unwrap();
        let quota = fixture.cluster.list("ResourceQuota").remove(0);
        quota["metadata"]["annotations"][FULL_ANNOTATION] == "true"
    }

    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({QUOTA_ENTRY: "64Ki"}));
    fixture.run_to_end(RUN, "a");
    assert!(!is_full(&mut fixture));
    let rows = json!({"spec": {"runs": {"rows": "\n".repeat(64 << 10)}}});
    fixture.store("RunHistory", "tasks", &rows);
    assert!(is_full(&mut fixture));
    let refusal = fixture.create(RUN, &task("b")).unwrap_err();
    assert!(
        refusal.contains("`stoa delete runhistory NAME"),
        "{refusal}"
    );

    let planned = fixture.cluster.plan(|staged, _| {
        staged.remove(&keys::object(
            "stoa.dev",
            "runhistories",
            Some("n"),
            "tasks",
        ));
        Ok(Vec::new())
    });
    planned.unwrap();
    assert!(!is_full(&mut fixture));
}
