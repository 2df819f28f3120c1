//! Tests of the ReplicaSet and ReplicationController controllers.

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;

use super::{ReplicaSetController, ReplicationManager};
use crate::controller::BATCH_MAX;
use crate::fixture::ControllerFixture;
use crate::replicas::testing::{owner, pod, put_pods, rejected, status, writes};

fn fixture(spec: &Value, pods: &str) -> ControllerFixture<ReplicaSetController> {
    let mut fixture = ControllerFixture::new(ReplicaSetController::default());
    fixture.put("replicasets", owner(spec));
    put_pods(&mut fixture, "ReplicaSet", pods);
    fixture
}

#[test]
fn pods_follow_the_replicas() {
    for (replicas, pods, expected) in [
        (2, "", "+ +"),
        (2, "a b", ""),
        (3, "a b:failed c:terminating", "+ +"),
        (1, "a:foreign", "+"),
        (1, "a:orphan", "~a"),
        (1, "a:orphan:terminating", "+"),
        (1, "a:relabelled", "~a"),
        (0, "a:unready b:unbound c d:terminating", "-b -a -c"),
        (1, "a:young b", "-a"),
        (1, "a:cheap b:young", "-a"),
        (2, "a:n1 b:n1 c:n2:young d:n2:young", "-d -b"),
    ] {
        let plan = fixture(&json!({"replicas": replicas}), pods).reconcile("web");
        assert_eq!(
            writes(&plan, "pods", |_| &Value::Null),
            expected,
            "{replicas}: {pods}"
        );
    }
}

#[test]
fn an_available_pod_outlasts_a_costlier_one_that_is_not() {
    let plan = fixture(
        &json!({"replicas": 1, "minReadySeconds": 10}),
        "a:cheap b:young",
    )
    .reconcile("web");
    assert_eq!(writes(&plan, "pods", |_| &Value::Null), "-b");
}

#[test]
fn the_status_counts_the_writes_of_its_plan() {
    let mut growing = fixture(
        &json!({"replicas": 4, "minReadySeconds": 10}),
        "a b:young c:unready d:terminating",
    );
    let plan = growing.reconcile("web");
    let expected = json!({
        "observedGeneration": 1, "replicas": 4, "fullyLabeledReplicas": 4, "readyReplicas": 2,
        "availableReplicas": 1, "terminatingReplicas": 1,
        "conditions": [{
            "type": "PodsHealthy", "status": "False", "reason": "NotReady",
            "message": "At least one Pod is not healthy.", "lastTransitionTime": "2030-01-01T00:00:00Z",
        }],
    });
    assert_eq!(status(&plan), expected);
    assert_eq!(plan.requeue_at, "2030-01-01T00:00:08Z".parse().ok());
    let shrunk = status(&fixture(&json!({"replicas": 1}), "a b c").reconcile("web"));
    assert_eq!(
        [
            &shrunk["replicas"],
            &shrunk["availableReplicas"],
            &shrunk["terminatingReplicas"]
        ],
        [1, 1, 2]
    );
}

#[test]
fn a_quota_stops_a_million_replicas_until_they_are_scaled_down() {
    let mut fixture = fixture(&json!({"replicas": 1_000_000}), "a");
    assert_eq!(fixture.reconcile("web").operations.len(), BATCH_MAX + 1);
    fixture.failure = rejected(TransactionVerb::Create);
    let plan = fixture.reconcile("web");
    assert_eq!(
        (plan.operations.len(), plan.events[0].reason),
        (1, "FailedCreate")
    );
    let condition = &status(&plan)["conditions"][0];
    assert_eq!(
        [&condition["type"], &condition["message"]],
        ["ReplicaFailure", "exceeded quota"]
    );

    let mut set = owner(&json!({"replicas": 1_000_000}));
    set["status"] = status(&plan);
    fixture.put("replicasets", set.clone());
    assert!(fixture.reconcile("web").is_empty());
    set["spec"]["replicas"] = 1.into();
    fixture.put("replicasets", set);
    assert_eq!(
        status(&fixture.reconcile("web")),
        json!({"conditions": null})
    );
}

#[test]
fn pods_that_fail_at_once_are_replaced_slowly() {
    let failed: String = (0..12).map(|n| format!("p{n}:failed:young ")).collect();
    let mut fixture = fixture(&json!({"replicas": 1}), &failed);
    let plan = fixture.reconcile("web");
    assert_eq!(writes(&plan, "pods", |_| &Value::Null), "");
    assert!(plan.requeue_at.is_some());
    fixture.now += super::EARLY_END;
    assert_eq!(
        writes(&fixture.reconcile("web"), "pods", |_| &Value::Null),
        "+"
    );
}

#[test]
fn pods_that_keep_ending_are_replaced_rarely_and_do_not_accumulate() {
    let pods: Vec<_> = (0..25).map(|n| format!("p{n}:failed:young")).collect();
    let mut fixture = fixture(&json!({"replicas": 1}), &pods.join(" "));
    fixture.now += super::EARLY_END;
    let plan = fixture.reconcile("web");
    assert_eq!(writes(&plan, "pods", |_| &Value::Null), "");
    assert_eq!(plan.events[0].reason, "BackOff");
    fixture.now += super::REPEATED_END;
    let written = writes(&fixture.reconcile("web"), "pods", |_| &Value::Null);
    assert_eq!(
        [written.matches('+').count(), written.matches('-').count()],
        [1, 2]
    );
}

#[test]
fn only_changes_that_count_wake_the_owner() {
    let mut fixture = fixture(&json!({}), "a:unbound");
    fixture.queued.clear();
    fixture.put("pods", pod("ReplicaSet", "a:unready"));
    assert!(fixture.queued.is_empty());
    fixture.put("pods", pod("ReplicaSet", "a"));
    assert!(fixture.queued.contains("web"));
}

#[test]
fn a_replication_controller_has_a_plain_selector_and_status() {
    let mut fixture = ControllerFixture::new(ReplicationManager::default());
    fixture.put(
        "replicationcontrollers",
        owner(&json!({"replicas": 2, "selector": {"app": "web"}})),
    );
    put_pods(&mut fixture, "ReplicationController", "a b:terminating");
    let plan = fixture.reconcile("web");
    let kind = writes(&plan, "pods", |pod| {
        &pod["metadata"]["ownerReferences"][0]["kind"]
    });
    assert_eq!(kind, "+ReplicationController");
    assert_eq!(status(&plan).get("terminatingReplicas"), None);
}

#[test]
fn a_pod_on_an_ending_host_stays_until_its_replacement_is_available() {
    for (replicas, pods, expected) in [
        (1, "a", "+"),
        (1, "a b:n2:unready", ""),
        (1, "a b:n2", "-a"),
        (2, "a b:young c:n2", "+ -b"),
        (0, "a", "-a"),
    ] {
        let notice = json!({"provisioning": {"endsAt": "2030-01-01T00:02:00Z"}});
        let mark = json!({"stoa.dev/consolidating": "true"});
        for (annotations, status) in [(json!({}), notice), (mark, json!({}))] {
            let mut fixture = fixture(&json!({"replicas": replicas}), pods);
            let metadata = json!({"name": "n1", "namespace": "", "annotations": annotations});
            fixture.put(
                "agents",
                json!({"metadata": metadata, "spec": {}, "status": status}),
            );
            let plan = fixture.reconcile("web");
            assert_eq!(writes(&plan, "pods", |_| &Value::Null), expected, "{pods}");
        }
    }
}

#[test]
fn pending_pods_are_bounded() {
    for (replicas, pods, expected, is_limited) in [
        (i32::MAX, "a b:unready c:unbound", "+", true),
        (i32::MAX, "a:unbound b:unbound", "", true),
        (3, "a b:unbound", "+", false),
    ] {
        let mut fixture = fixture(&json!({"replicas": replicas}), pods);
        fixture.pending_max = 2;
        let plan = fixture.reconcile("web");
        assert_eq!(writes(&plan, "pods", |_| &Value::Null), expected, "{pods}");
        let reason = &status(&plan)["conditions"][0]["reason"];
        assert_eq!(reason == "TooManyPendingPods", is_limited, "{pods}");
    }
}
