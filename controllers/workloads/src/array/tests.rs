//! Runs the array controller against simulated pilots, in simulated time.

mod cluster;
mod pilot;
mod pipeline;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::stored_bytes::FULL_ANNOTATION;

use super::{OrphanedPilotController, PilotTimeLimitController};
use crate::controller::WriteFailure;
use crate::fixture::ControllerFixture;
use cluster::{HEAD, SimulatedCluster};
use pilot::Workload;

const SHORT: Workload = |_, _| (10, 0);
const LONG: Workload = |_, _| (20_000, 0);

fn array(count: i32, workload: Workload) -> SimulatedCluster {
    SimulatedCluster::new(count, &json!({ "suspend": false }), workload)
}

fn on_disruption(action: &str) -> Value {
    let rule = json!({ "action": action, "onPodConditions": [{ "type": "DisruptionTarget" }] });
    json!({ "podFailurePolicy": { "rules": [rule] } })
}

#[test]
fn short_indexes_keep_the_slots_busy() {
    let mut cluster = array(2_000, |_, _| (100, 0));
    cluster.finish();
    let elapsed_ms = cluster.now_ms() - cluster.starts[0].started_ms;
    assert!(elapsed_ms * 97 <= 12_500 * 100, "{elapsed_ms} ms");
    assert!(cluster.plan_count < 250, "{} plans", cluster.plan_count);
    cluster.check_rows();

    cluster.run_for(1_000);
    assert!(cluster.pilots.is_empty());
}

#[test]
fn adjacent_slow_indexes_run_side_by_side() {
    let workload: Workload = |index, _| {
        (
            if (500..516).contains(&index) {
                30_000
            } else {
                10
            },
            0,
        )
    };
    for count in [1_000, 8_000] {
        let mut cluster = array(count, workload);
        let elapsed_ms = cluster.finish();
        assert!(
            elapsed_ms < 37_000 + i64::from(count) * 10 / 16,
            "{count}: {elapsed_ms} ms"
        );
        cluster.check_rows();
    }
}

#[test]
fn no_fault_loses_an_index_or_records_one_twice() {
    for seed in 0..12_u64 {
        let mut state = seed;
        let mut draw = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let mut cluster =
            SimulatedCluster::new(400, &json!({ "backoffLimitPerIndex": 1 }), |index, run| {
                (
                    if index % 97 == 5 { 2_500 } else { 20 },
                    i32::from(index % 50 == 7 && run == 0),
                )
            });
        cluster.slots = 4;
        for _ in 0..12 {
            cluster.delay_ms = 5 + draw(150) as i64;
            cluster.run_for(draw(600) as i64);
            match draw(8) {
                0 | 1 => cluster.lose_pilot(TaskState::Lost),
                2 | 3 => cluster.change_leader(),
                4 => cluster.cancel(&format!("{}-{}", draw(200), 200 + draw(200))),
                5 => cluster.edit(&json!({ "spec": { "parallelism": 1 + draw(8) } })),
                6 => {
                    cluster.cancel("all");
                    cluster.finish();
                }
                _ => {}
            }
            if cluster.reason("Failed").is_some() {
                cluster.rerun();
            }
        }
        cluster.finish();
        if cluster.reason("Failed").is_some() {
            cluster.rerun();
            cluster.finish();
        }
        assert_eq!(
            cluster.status_text("completedIndexes"),
            "0-399",
            "seed {seed}"
        );
        cluster.check_rows();
    }
}

#[test]
fn failures_follow_the_jobs_policies() {
    let on_code = |action: &str| {
        let rule = json!({ "action": action, "onExitCodes": { "operator": "In", "values": [3] } });
        json!({ "backoffLimitPerIndex": 1, "podFailurePolicy": { "rules": [rule] } })
    };
    for (spec, reason, failed, runs) in [
        (
            json!({ "backoffLimitPerIndex": 0 }),
            "FailedIndexes",
            "1",
            1,
        ),
        (
            json!({ "backoffLimitPerIndex": 1 }),
            "FailedIndexes",
            "1",
            2,
        ),
        (
            json!({ "backoffLimitPerIndex": 2 }),
            "CompletionsReached",
            "",
            3,
        ),
        (
            json!({ "maxFailedIndexes": 0 }),
            "MaxFailedIndexesExceeded",
            "1",
            1,
        ),
        (
            json!({ "backoffLimitPerIndex": 2, "backoffLimit": 0 }),
            "BackoffLimitExceeded",
            "",
            1,
        ),
        (
            json!({ "backoffLimitPerIndex": 2, "activeDeadlineSeconds": 3 }),
            "DeadlineExceeded",
            "",
            1,
        ),
        (on_code("FailIndex"), "FailedIndexes", "1", 1),
        (on_code("FailJob"), "PodFailurePolicy", "", 1),
        (on_code("Ignore"), "CompletionsReached", "", 3),
    ] {
        let mut cluster = SimulatedCluster::new(3, &spec, |index, run| {
            (10, if index == 1 && run < 2 { 3 } else { 0 })
        });
        cluster.finish();
        assert_eq!(cluster.end_reason(), Some(reason), "{spec}");
        assert_eq!(cluster.status_text("failedIndexes"), failed, "{spec}");
        assert_eq!(
            cluster
                .rows()
                .iter()
                .filter(|row| row.index == Some(1))
                .count(),
            runs,
            "{spec}"
        );
    }
}

#[test]
fn a_lost_pilot_costs_an_attempt_only_if_the_policy_says_so() {
    for (action, reason, starts) in [
        ("Ignore", "CompletionsReached", 2),
        ("Count", "FailedIndexes", 1),
    ] {
        let mut cluster = SimulatedCluster::new(1, &on_disruption(action), |_, _| (2_000, 0));
        cluster.run_for(1_000);
        cluster.lose_pilot(TaskState::Lost);
        cluster.finish();
        assert_eq!(cluster.end_reason(), Some(reason));
        assert_eq!(cluster.starts.len(), starts);
        assert_eq!(cluster.rows()[0].result.state, TaskState::Lost);
    }
}

#[test]
fn a_pilot_that_never_ran_fails_no_index() {
    let mut cluster = SimulatedCluster::new(1, &on_disruption("Count"), SHORT);
    cluster.delay_ms = 60_000;
    cluster.run_for(1_000);
    cluster.delay_ms = 10;
    let pilot = cluster.pilots.values_mut().next().unwrap();
    pilot.has_exited = true;
    pilot.task["status"]["state"] = json!(TaskState::Lost);
    cluster.fixture.put("tasks", pilot.task.clone());

    cluster.finish();
    assert_eq!(cluster.end_reason(), Some("CompletionsReached"));
    assert_eq!(cluster.rows().len(), 1);
}

#[test]
fn a_cancellation_does_not_wait_for_an_unreachable_pilot() {
    for what in ["all", "0-2"] {
        let mut cluster = array(3, LONG);
        cluster.run_for(1_000);
        cluster.lose_pilot(TaskState::Unreachable);
        cluster.cancel(what);
        assert!(cluster.finish() < 1_000);
        assert_eq!(cluster.status_text("failedIndexes"), "0-2");
        assert_eq!(cluster.rows().len(), 3);

        cluster.rerun();
        cluster.finish();
        assert_eq!(cluster.end_reason(), Some("CompletionsReached"));
        assert!(cluster.starts[3..].iter().all(|start| start.run == 1));
    }
}

#[test]
fn pilots_that_cannot_start_use_no_attempt() {
    for (reason, end) in [("LaunchFailed", Some("StartFailed")), ("DiskFull", None)] {
        let mut cluster = array(4, SHORT);
        cluster.start_failure = Some(json!({ "state": "Failed", "reason": reason }));
        cluster.run_for(10_000);
        assert_eq!(cluster.end_reason(), end);
        assert!(end.is_some() || cluster.reason("ReplicaFailure") == Some("StartFailed"));
        assert!(
            cluster.created_count <= 16,
            "{} pilots",
            cluster.created_count
        );
        assert_eq!(cluster.status_text("failedIndexes"), "");

        cluster.start_failure = None;
        if end.is_some() {
            cluster.rerun();
        }
        cluster.finish();
        assert_eq!(cluster.rows().len(), 4);
    }
}

#[test]
fn a_cancelled_index_of_an_unreachable_pilot_frees_its_place() {
    let mut cluster = SimulatedCluster::new(2, &json!({ "parallelism": 1 }), LONG);
    cluster.run_for(1_000);
    cluster.lose_pilot(TaskState::Unreachable);
    cluster.cancel("0");
    cluster.finish();
    assert_eq!(cluster.status_text("completedIndexes"), "1");
}

#[test]
fn an_array_does_not_fail_before_another_agent_has_been_tried() {
    let mut cluster = array(4, SHORT);
    for name in ["a1", "a2"] {
        let agent = json!({ "metadata": { "name": name }, "spec": {} });
        cluster.fixture.put("agents", agent);
    }
    cluster.start_failure = Some(json!({ "state": "Failed", "reason": "LaunchFailed" }));
    cluster.run_for(2_000);
    cluster.slots = 0;
    cluster.run_for(10_000);
    assert_eq!(cluster.end_reason(), None);
    let pilot = &cluster.pilots.values().next().unwrap().task;
    let affinity = &pilot["spec"]["affinity"]["nodeAffinity"];
    assert!(affinity["requiredDuringSchedulingIgnoredDuringExecution"].is_object());
}

#[test]
fn a_lower_parallelism_stops_no_index_and_a_suspension_fails_none() {
    let mut cluster = SimulatedCluster::new(8, &on_disruption("Count"), |_, _| (3_000, 0));
    cluster.slots = 4;
    cluster.run_for(1_000);
    cluster.edit(&json!({ "spec": { "parallelism": 1 } }));
    cluster.run_for(3_000);
    assert_eq!(cluster.status_text("completedIndexes"), "0-3");
    assert_eq!(cluster.starts.len(), 5);

    cluster.edit(&json!({ "spec": { "suspend": true } }));
    cluster.run_for(1_000);
    assert!(cluster.pilots.is_empty() && cluster.reason("Suspended").is_some());
    cluster.edit(&json!({ "spec": { "suspend": false } }));
    cluster.finish();
    assert_eq!(cluster.end_reason(), Some("CompletionsReached"));
}

#[test]
fn a_pilot_ends_within_seconds_only_if_others_wait() {
    for (cause, is_replaced) in [("Insufficient", true), ("Constraint", false)] {
        let mut cluster =
            SimulatedCluster::new(1_000, &json!({ "parallelism": 1 }), |_, _| (50, 0));
        let status = json!({ "waiting": { "refusals": [{ "cause": cause }] } });
        cluster.fixture.put(
            "tasks",
            json!({ "metadata": { "name": "other" }, "spec": {}, "status": status }),
        );
        cluster.run_for(9_000);
        assert_eq!(cluster.created_count > 1, is_replaced, "{cause}");
    }
}

#[test]
fn a_slow_start_leaves_a_pilot_its_time_while_others_wait() {
    let mut cluster = SimulatedCluster::new(1_000, &json!({ "parallelism": 1 }), |_, _| (50, 0));
    let other = json!({ "metadata": { "name": "other" }, "spec": {} });
    cluster.fixture.put("tasks", other);
    cluster.delay_ms = 6_000;
    cluster.run_for(100);
    cluster.delay_ms = 10;
    cluster.run_for(8_000);
    assert_eq!(cluster.created_count, 1);
    assert!(cluster.starts.len() > 10, "{}", cluster.starts.len());
}

#[test]
fn other_work_of_the_tenant_waits_behind_one_generation_of_pilots() {
    let mut cluster = array(10_000, SHORT);
    cluster.slots = 2;
    cluster.run_for(1_000);
    assert_eq!(cluster.pilots.len(), 2 + 16);

    let other = json!({ "metadata": { "name": "other" }, "spec": {} });
    cluster.fixture.put("tasks", other);
    cluster.run_for(1_000);
    assert_eq!(cluster.pilots.len(), 2 + 2);
}

#[test]
fn an_empty_dir_needs_a_pilot_for_each_index() {
    let volumes = json!([{ "name": "v", "emptyDir": { "medium": "Memory" } }]);
    let spec = json!({ "parallelism": 2, "template": { "spec": { "volumes": volumes } } });
    let mut cluster = SimulatedCluster::new(6, &spec, SHORT);
    cluster.finish();
    let sources = BTreeSet::from_iter(
        cluster
            .rows()
            .iter()
            .map(|row| row.source.unwrap().task.clone()),
    );
    assert_eq!(sources.len(), 6);
}

#[test]
fn quotas_bound_the_pilots_and_the_indexes() {
    let quota = |annotations: Value| json!({ "metadata": { "name": "q", "annotations": annotations }, "spec": { "hard": { "pods": "10" } } });
    let mut cluster = array(100, LONG);
    cluster
        .fixture
        .put("resourcequotas", quota(json!({ FULL_ANNOTATION: "true" })));
    cluster.run_for(1_000);
    assert_eq!(cluster.reason("ReplicaFailure"), Some("StoredBytesFull"));
    assert!(cluster.pilots.is_empty());

    cluster.fixture.put("resourcequotas", quota(json!({})));
    cluster.run_for(1_000);
    assert_eq!(cluster.reason("ReplicaFailure"), None);
    assert_eq!(cluster.pilots.len(), 9);
}

#[test]
fn a_rejected_creation_does_not_hold_up_the_pilots_that_run() {
    let mut cluster = array(200, SHORT);
    cluster.run_for(5);
    cluster.fixture.failure = Some(WriteFailure {
        verb: TransactionVerb::Create,
        message: "exceeded quota".into(),
    });
    cluster.run_for(20);
    assert_eq!(cluster.reason("ReplicaFailure"), Some("FailedCreate"));
    cluster.finish();
    assert_eq!(cluster.created_count, 16);
}

#[test]
fn an_array_waits_for_the_pilots_of_a_deleted_namesake() {
    let mut earlier = array(1, LONG);
    earlier.run_for(200);
    let mut pilot = earlier.pilots.values().next().unwrap().task.clone();
    pilot["metadata"]["name"] = json!("earlier");
    pilot["spec"]["pilot"]["jobUid"] = json!("another");
    pilot["status"]["state"] = json!(TaskState::Unreachable);

    let mut cluster = array(4, SHORT);
    cluster.fixture.put("tasks", pilot);
    cluster.run_for(2_000);
    assert_eq!(cluster.created_count, 0);
    assert_eq!(cluster.reason("ReplicaFailure"), Some("PredecessorRuns"));

    cluster.fixture.remove("tasks", "earlier");
    cluster.finish();
    assert_eq!(cluster.status_text("completedIndexes"), "0-3");
}

#[test]
fn a_deleted_head_is_created_again_beside_its_old_chunks() {
    let mut cluster = array(4_000, SHORT);
    while cluster.histories.len() < 2 {
        cluster.run_for(50);
    }
    cluster.histories.remove(HEAD);
    cluster.fixture.remove("runhistories", HEAD);
    cluster.finish();
    assert_eq!(cluster.status_text("completedIndexes"), "0-3999");
}

#[test]
fn a_cache_that_lacks_the_newest_range_hands_out_nothing() {
    let mut cluster = array(2, LONG);
    cluster.run_for(1_000);
    for pilot in cluster.pilots.values() {
        let mut task = pilot.task.clone();
        cluster::merge(
            &mut task,
            &json!({ "spec": { "pilot": { "ranges": null, "lastSerial": 0 } } }),
        );
        task["status"] = json!({ "state": "Staging" });
        cluster.fixture.put("tasks", task);
    }
    assert!(cluster.fixture.reconcile("j").is_empty());
}

#[test]
fn a_pilot_gets_a_raised_time_limit_and_is_released_with_its_job() {
    let mut cluster = array(1, LONG);
    cluster.run_for(100);
    let (name, pilot) = cluster.pilots.pop_first().unwrap();
    let mut task = pilot.task;
    task["spec"]["maxRunTime"] = json!("1m");
    cluster.job["metadata"]["generation"] = json!(2);
    cluster.job["spec"]["template"]["spec"]["activeDeadlineSeconds"] = json!(120);

    let mut limits = ControllerFixture::new(PilotTimeLimitController);
    limits.put("jobs", cluster.job.clone());
    limits.put("tasks", task.clone());
    assert_eq!(
        limits.reconcile("j").operations[0].body["spec"]["maxRunTime"],
        "2m"
    );

    let mut orphans = ControllerFixture::new(OrphanedPilotController);
    orphans.put("jobs", cluster.job);
    orphans.put("tasks", task);
    assert!(orphans.queued.is_empty() && orphans.reconcile(&name).is_empty());
    orphans.remove("jobs", "j");
    assert!(orphans.queued.contains(&name));
    assert_eq!(
        orphans.reconcile(&name).operations[0].body["spec"]["pilot"]["isEnding"],
        true
    );
}
