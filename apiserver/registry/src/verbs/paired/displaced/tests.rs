//! What gives way under a full quota, and what never does.

use serde_json::json;
use stoa_objects::keys;

use super::fixture::{APPLY, CONTROLLER, HistoryFixture, RUN, indexed_job, merged, pod, task};
use crate::verbs::admit::fixture::object_write;
use crate::write::WriteAction;

const TASKS: &str = "count/tasks.stoa.dev";
const JOBS: &str = "count/jobs.batch";
const BYTES: &str = "count/stored-bytes.stoa.dev";
const LONG_AGO: &str = "1970-01-01T00:00:00.000000Z";

/// Returns a full namespace in which `old` has ended before `last`.
fn two_runs() -> HistoryFixture {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({TASKS: 2}));
    fixture.run_to_end(RUN, "old");
    fixture.run_to_end(RUN, "last");
    fixture
}

#[test]
fn the_oldest_run_gives_way_to_any_new_work() {
    for (manager, object) in [
        (RUN, task("new")),
        (APPLY, task("new")),
        (CONTROLLER, task("new")),
        (APPLY, pod("new", "Always")),
    ] {
        let mut fixture = two_runs();
        assert_eq!(fixture.names("Event"), "");
        fixture.create(manager, &object).unwrap();
        assert_eq!(fixture.names("Task"), "last new");
        assert_eq!(fixture.rows(), "old");
        let event = fixture.cluster.list("Event").remove(0);
        assert!(event["message"].as_str().unwrap().ends_with("task/old"));
        fixture.assert_usage_is_exact();
    }
}

#[test]
fn a_run_that_is_needed_or_applied_stays() {
    let after = json!({"annotations": {"stoa.dev/after-end": "task/old"}});
    let dependant =
        json!({"spec": {"framework": "f", "tasks": [], "after": {"success": ["task/old"]}}});
    for (kind, patch) in [
        ("Task", json!({"spec": {"restartPolicy": "Always"}})),
        ("Task", json!({"metadata": {"finalizers": ["a.example/b"]}})),
        (
            "Task",
            json!({"metadata": {"annotations": {stoa_objects::metadata::LAST_APPLIED: "{}"}}}),
        ),
        ("TaskGroup", dependant),
        ("Job", json!({"metadata": after})),
        (
            "CronJob",
            json!({"spec": {"jobTemplate": {"metadata": after}}}),
        ),
    ] {
        let mut fixture = two_runs();
        fixture.store(kind, "old", &patch);
        fixture.create(RUN, &task("new")).unwrap();
        assert_eq!(fixture.names("Task"), "new old", "{patch}");
    }
}

#[test]
fn a_parent_stays_from_the_creation_of_its_dependant_to_its_end() {
    let mut fixture = two_runs();
    let after = json!({"spec": {"after": {"success": ["old"]}}});
    fixture.create(RUN, &merged(task("child"), &after)).unwrap();
    fixture.create(RUN, &task("a")).unwrap();
    assert_eq!(fixture.names("Task"), "a child old");
    fixture.end("child", "Finished");
    fixture.create(RUN, &task("b")).unwrap();
    assert_eq!(fixture.names("Task"), "a b");
}

#[test]
fn a_refused_write_and_another_namespace_displace_nothing() {
    let mut fixture = two_runs();
    let refusal = fixture.create(RUN, &task("old")).unwrap_err();
    assert!(refusal.contains("already exists"), "{refusal}");
    fixture
        .cluster
        .create_all(&["a", "b", "c"].map(task))
        .unwrap_err();

    let elsewhere = json!({"metadata": {"namespace": "n2"}});
    let quota =
        json!({"kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": {TASKS: 1}}});
    fixture
        .create(
            APPLY,
            &json!({"kind": "Namespace", "metadata": {"name": "n2"}}),
        )
        .unwrap();
    fixture.create(APPLY, &merged(quota, &elsewhere)).unwrap();
    fixture.create(RUN, &merged(task("x"), &elsewhere)).unwrap();
    fixture
        .create(RUN, &merged(task("y"), &elsewhere))
        .unwrap_err();
    assert_eq!(fixture.names("Task"), "last old x");
    assert_eq!(fixture.rows(), "");
}

#[test]
fn a_concurrent_change_of_the_victim_fails_the_commit() {
    let planned = two_runs().cluster.plan(|staged, context| {
        let key = keys::object("stoa.dev", "tasks", Some("n"), "old");
        let revision = staged.view().revision_of(&key).unwrap();
        let mut trial = crate::staged_txn::StagedTxn::new(staged.view().clone());
        crate::verbs::run(
            &mut trial,
            &object_write(WriteAction::Create, "", &task("new")),
            context,
        )?;
        super::remove(&mut trial, context)?;
        let guards = trial.commit(0, 0)?.txn.guards;
        assert!(guards.contains(&stoa_store::TxnGuard::Revision { key, revision }));
        Ok(Vec::new())
    });
    planned.unwrap();
}

#[test]
fn applied_tasks_stay_within_a_ceiling_and_never_block_a_service() {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({TASKS: 2}));
    fixture.run_to_end(APPLY, "a");
    fixture.run_to_end(APPLY, "b");
    // This is what `stoa rerun` sends.
    fixture.patch(
        RUN,
        &merged(task("a"), &json!({"spec": {"maxRunTime": "1h"}})),
    );
    let refusal = fixture.create(APPLY, &task("c")).unwrap_err();
    assert!(refusal.contains("`stoa get tasks"), "{refusal}");

    fixture.run_to_end(RUN, "run");
    for name in ["p1", "p2"] {
        fixture.create(APPLY, &pod(name, "Never")).unwrap();
        fixture.end(name, "Finished");
    }
    fixture.create(APPLY, &pod("p3", "Never")).unwrap_err();
    for (name, is_admitted) in [("s1", true), ("s2", true), ("s3", false)] {
        assert_eq!(
            fixture.create(APPLY, &pod(name, "Always")).is_ok(),
            is_admitted
        );
    }
    assert_eq!(fixture.names("Task"), "a b p1 p2 s1 s2");
}

#[test]
fn the_newest_runs_survive_in_a_quota_full_of_applied_tasks() {
    let mut fixture = HistoryFixture::new();
    for number in 0..10 {
        fixture.run_to_end(APPLY, &format!("a{number}"));
    }
    fixture.limit(&json!({TASKS: 10}));
    for name in ["r1", "r2", "r3"] {
        fixture.run_to_end(RUN, name);
    }
    assert!(fixture.names("Task").ends_with("a9 r2 r3"));
}

#[test]
fn a_backlog_fills_neither_pods_nor_the_whole_count() {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({TASKS: 10, "pods": 1}));
    let backlog = Vec::from_iter((0..10).map(|number| task(&format!("t{number}"))));
    let refusal = fixture.cluster.create_all(&backlog).unwrap_err();
    assert!(refusal.contains("one user may have 9 of"), "{refusal}");
    for waiting in &backlog[..9] {
        fixture.create(RUN, waiting).unwrap();
    }
    let refusal = fixture.create(RUN, &task("more")).unwrap_err();
    assert!(refusal.contains("\"ann\" has 9 Tasks"), "{refusal}");

    fixture.create(CONTROLLER, &pod("p", "Never")).unwrap();
    let refusal = fixture.create(CONTROLLER, &task("other")).unwrap_err();
    assert!(refusal.contains("Tasks are \"ann\" (9)"), "{refusal}");

    fixture.end("t0", "Finished");
    fixture.create(RUN, &task("more")).unwrap();
    let refusal = fixture.create(APPLY, &pod("q", "Never")).unwrap_err();
    assert!(refusal.contains("limited: "), "{refusal}");
    fixture.assert_usage_is_exact();
}

#[test]
fn mesos_tasks_give_way_once_no_framework_awaits_their_updates_and_their_group_has_ended() {
    let mut fixture = HistoryFixture::new();
    fixture.store(
        "Framework",
        "f",
        &json!({"spec": {"pool": "p", "mesos": {}}}),
    );
    for (name, state) in [("m1", "Finished"), ("m2", "Running")] {
        let mesos = json!({"spec": {"mesos": {}, "group": "g"}, "status": {"state": state}});
        fixture.store("Task", name, &merged(task(name), &mesos));
    }
    let updates = json!([{"state": "TASK_FINISHED"}]);
    let unheard = json!({"spec": {"mesos": {}}, "status": {"updates": updates}});
    fixture.store("Task", "m3", &merged(task("m3"), &unheard));
    fixture.end("m3", "Finished");
    fixture.limit(&json!({TASKS: 3}));

    fixture.run_to_end(RUN, "a");
    assert_eq!(fixture.names("Task"), "a m1 m2 m3");
    fixture.store("Framework", "f", &json!({"status": {"endedAt": LONG_AGO}}));
    fixture.run_to_end(RUN, "b");
    assert_eq!(fixture.names("Task"), "b m1 m2");
    fixture.end("m2", "Killed");
    fixture.run_to_end(RUN, "c");
    assert_eq!(fixture.names("Task"), "b c m2");
}

#[test]
fn ended_jobs_block_only_under_a_quota_written_for_kubernetes() {
    for (creator, hard, expected) in [
        (RUN, json!({JOBS: 1}), "new"),
        (APPLY, json!({JOBS: 1, TASKS: 9}), "new old"),
        (APPLY, json!({JOBS: 1}), "old"),
    ] {
        let mut fixture = HistoryFixture::new();
        fixture.limit(&hard);
        fixture.create(creator, &indexed_job("old")).unwrap();
        fixture.create(RUN, &indexed_job("early")).unwrap_err();
        fixture.end_job("old");
        let outcome = fixture.create(RUN, &indexed_job("new"));
        assert_eq!(fixture.names("Job"), expected, "{outcome:?}");
    }
}

#[test]
fn an_ended_index_gives_way_once_its_job_has_counted_it() {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({"count/pods": 1}));
    fixture.create(RUN, &indexed_job("a")).unwrap();
    fixture.create_index("a", 0).unwrap();
    fixture.end("a-0", "Finished");
    fixture.create_index("a", 1).unwrap_err();
    fixture.store("Pod", "a-0", &json!({"metadata": {"finalizers": null}}));
    fixture.create_index("a", 1).unwrap();
    assert_eq!([fixture.names("Pod"), fixture.names("Task")], ["a-1"; 2]);
}

#[test]
fn the_record_of_a_deleted_index_gives_way() {
    let mut fixture = HistoryFixture::new();
    fixture.create(RUN, &indexed_job("a")).unwrap();
    fixture.create_index("a", 0).unwrap();
    let mut record = fixture.cluster.list("Task").remove(0);
    record["metadata"] = fixture.cluster.list("Pod")[0]["metadata"].clone();
    let ended =
        json!({"metadata": {"name": "a-1", "finalizers": null}, "status": {"state": "Killed"}});
    fixture.store("Task", "a-1", &merged(record, &ended));
    fixture.limit(&json!({TASKS: 2}));
    assert_eq!(fixture.names("Task"), "a-0 a-1");
    fixture.create(RUN, &task("new")).unwrap();
    assert_eq!(fixture.names("Task"), "a-0 new");
    assert_eq!(fixture.rows(), "a-1");
}

#[test]
fn a_run_that_has_just_ended_holds_no_requests() {
    let mut fixture = HistoryFixture::new();
    fixture.limit(&json!({"cpus": 1}));
    fixture.run_to_end(RUN, "a");
    fixture.run_to_end(RUN, "b");
    assert_eq!(fixture.names("Task"), "a b");
}

#[test]
fn history_that_fills_the_stored_bytes_blocks_no_pod() {
    for (manager, is_kept) in [(RUN, false), (APPLY, true)] {
        let mut fixture = HistoryFixture::new();
        fixture.limit(&json!({BYTES: "12Ki"}));
        for name in (0..30).map(|number| format!("t{number}")) {
            match fixture.create(manager, &task(&name)) {
                Ok(()) => fixture.end(&name, "Finished"),
                Err(refusal) => assert!(is_kept && refusal.contains("`stoa get"), "{refusal}"),
            }
        }
        fixture.create(APPLY, &pod("web", "Always")).unwrap();
        assert!(fixture.cluster.list("Task").len() < 25);
        assert_eq!(fixture.names("Task").starts_with("t0"), is_kept);
    }
}
