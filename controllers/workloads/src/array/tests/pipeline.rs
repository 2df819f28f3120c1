//! Dependencies by index, reruns of single indexes, and the limit on failures.

use serde_json::{Value, json};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{
    AFTER_EACH_ANNOTATION, AFTER_EACH_UIDS_ANNOTATION, RERUN_INDEXES_ANNOTATION,
};

use super::cluster::{HEAD, SimulatedCluster};
use super::pilot::Workload;
use super::{LONG, SHORT, array};

/// Returns an array that follows the array `p`.
fn child(count: i32, workload: Workload) -> SimulatedCluster {
    let mut cluster = array(count, workload);
    let annotations =
        json!({ AFTER_EACH_ANNOTATION: "job/p", AFTER_EACH_UIDS_ANNOTATION: "uid-p" });
    cluster.edit(&json!({ "metadata": { "annotations": annotations } }));
    set_parent(&mut cluster, "uid-p", &json!({}));
    cluster
}

fn set_parent(cluster: &mut SimulatedCluster, uid: &str, status: &Value) {
    let job = json!({ "metadata": { "name": "p", "uid": uid }, "spec": { "template": {} }, "status": status });
    cluster.fixture.put("jobs", job);
}

fn failed_parent(succeeded: &str, failed: &str) -> Value {
    let conditions = json!([{ "type": "Failed", "status": "True" }]);
    json!({ "completedIndexes": succeeded, "failedIndexes": failed, "conditions": conditions })
}

/// Returns the reason and the message of the condition about `p`.
fn dependency(cluster: &SimulatedCluster) -> [&str; 2] {
    let mut conditions = cluster.job["status"]["conditions"]
        .as_array()
        .unwrap()
        .iter();
    let condition = conditions.find(|condition| condition["type"] == "AfterEach:job/p");
    ["reason", "message"].map(|field| condition.unwrap()[field].as_str().unwrap())
}

#[test]
fn an_index_waits_for_its_own_parent_only_and_without_a_pilot() {
    let mut cluster = child(10, SHORT);
    cluster.run_for(1_000);
    assert_eq!(cluster.created_count, 0);
    assert_eq!(
        dependency(&cluster),
        ["WaitingForParent", "10 indexes wait for job/p"]
    );

    let status = json!({ "completedIndexes": "0-5", "failedIndexes": "7" });
    set_parent(&mut cluster, "uid-p", &status);
    cluster.run_for(6_000);
    assert_eq!(cluster.status_text("completedIndexes"), "0-5");
    assert_eq!(dependency(&cluster)[0], "WaitingForParent");
    assert!(cluster.pilots.is_empty());

    set_parent(&mut cluster, "uid-p", &failed_parent("0-6,8,9", "7"));
    cluster.run_for(5);
    assert_eq!(dependency(&cluster)[0], "ParentFailed");
    cluster.run_for(1_000);
    let message = "1 index waits for job/p: index 7 failed in job/p, so rerun that step";
    assert_eq!(dependency(&cluster), ["NeverMet", message]);
    assert!(cluster.pilots.is_empty() && cluster.end_reason().is_none());

    set_parent(&mut cluster, "uid-p", &json!({ "completedIndexes": "0-9" }));
    cluster.finish();
    assert_eq!(cluster.status_text("completedIndexes"), "0-9");
    cluster.check_rows();
}

#[test]
fn a_trailing_array_keeps_its_pilots() {
    for step in [1, 40] {
        let mut cluster = child(80 * step, SHORT);
        for batch in 1..=80 {
            // It starts as any array does, before it knows how long an index takes.
            if batch == 10 {
                cluster.created_count = 0;
            }
            let status = json!({ "completedIndexes": format!("0-{}", batch * step - 1) });
            set_parent(&mut cluster, "uid-p", &status);
            cluster.run_for(250);
        }
        assert!(cluster.finish() < 1_000);
        assert_eq!(cluster.created_count, 0, "batches of {step}");
        cluster.check_rows();
    }
}

#[test]
fn a_deleted_parent_keeps_its_successes_and_its_namesake_has_none() {
    let mut cluster = child(4, SHORT);
    cluster.edit(&json!({ "spec": { "suspend": true } }));
    set_parent(&mut cluster, "uid-p", &failed_parent("0-2", "3"));
    cluster.run_for(100);

    cluster.change_leader();
    set_parent(
        &mut cluster,
        "another",
        &json!({ "completedIndexes": "0-3" }),
    );
    cluster.edit(&json!({ "spec": { "suspend": false } }));
    cluster.run_for(2_000);
    assert_eq!(cluster.status_text("completedIndexes"), "0-2");
    assert_eq!(dependency(&cluster)[0], "ParentDeleted");
}

/// Returns the number and the state of each run of an index.
fn runs_of(cluster: &SimulatedCluster, index: i32) -> Vec<(u32, TaskState)> {
    let mut rows = cluster.rows();
    rows.retain(|row| row.index == Some(index));
    Vec::from_iter(rows.iter().map(|row| (row.run, row.result.state)))
}

#[test]
fn a_redone_success_gets_the_next_run_number() {
    let mut cluster = array(5, SHORT);
    cluster.finish();
    cluster.change_leader();
    cluster.redo("3");
    cluster.finish();
    assert_eq!(cluster.starts.len(), 6);
    assert_eq!(
        runs_of(&cluster, 3),
        [(0, TaskState::Finished), (1, TaskState::Finished)]
    );
    assert!(cluster.job["metadata"]["annotations"][RERUN_INDEXES_ANNOTATION].is_null());
}

#[test]
fn a_run_from_before_a_rerun_never_counts() {
    // With the longer wait, the run has succeeded, and its report is on the way.
    for wait_ms in [1_000, 20_000] {
        let mut cluster = array(2, LONG);
        while !cluster.starts.iter().any(|start| start.index == 1) {
            cluster.run_for(5);
        }
        cluster.run_for(wait_ms);
        cluster.redo("1");
        cluster.finish();
        assert_eq!(runs_of(&cluster, 0), [(0, TaskState::Finished)]);
        assert_eq!(
            runs_of(&cluster, 1),
            [(0, TaskState::Killed), (1, TaskState::Finished)]
        );
    }
}

#[test]
fn many_retries_do_not_fill_the_history_s_head() {
    let mut cluster = array(60_000, SHORT);
    cluster.run_for(500);
    let list =
        |first: i32| Vec::from_iter((first..59_000).step_by(2).map(|index| index.to_string()));
    let mut head = json!(cluster.histories[HEAD]);
    head["spec"]["progress"]["runs"] = json!([
        { "value": 1, "indexes": list(10_000).join(",") },
        { "value": 2, "indexes": list(10_001).join(",") },
    ]);
    cluster.fixture.put("runhistories", head);
    cluster.edit(&json!({ "status": { "completedIndexes": "10000-58999" } }));
    cluster.run_for(1_000);

    let progress = cluster.histories[HEAD].spec.progress.as_ref().unwrap();
    let highest = progress.runs.last().unwrap();
    assert_eq!(highest.value, 2);
    assert!(highest.indexes.ends_with("10000-58999"));
}

#[test]
fn too_many_failures_stop_an_array_until_it_is_rerun() {
    let workload: Workload = |index, run| (100, i32::from(index < 25 && run == 0));
    let spec = json!({ "maxFailedIndexes": 20, "parallelism": 1 });
    let mut cluster = SimulatedCluster::new(200, &spec, workload);
    // Cancelled indexes are no failures.
    cluster.cancel("150-199");
    cluster.finish();
    assert_eq!(cluster.end_reason(), Some("MaxFailedIndexesExceeded"));
    assert!(
        (21..60).contains(&cluster.starts.len()),
        "{}",
        cluster.starts.len()
    );

    cluster.rerun();
    cluster.finish();
    assert_eq!(cluster.status_text("completedIndexes"), "0-199");
}

#[test]
fn short_indexes_that_all_fail_stop_near_the_limit() {
    let spec = json!({ "maxFailedIndexes": 2, "parallelism": 2 });
    let mut cluster = SimulatedCluster::new(10_000, &spec, |_, _| (5, 1));
    cluster.finish();
    assert_eq!(cluster.end_reason(), Some("MaxFailedIndexesExceeded"));
    assert!(cluster.starts.len() < 10, "{}", cluster.starts.len());
}
