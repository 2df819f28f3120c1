//! Tests of the Deployment controller.

use jiff::SignedDuration;
use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;

use super::DeploymentController;
use super::annotations::REVISION;
use super::sizes::{DESIRED_REPLICAS, MAX_REPLICAS};
use crate::fixture::ControllerFixture;
use crate::plan::WritePlan;
use crate::replicas::testing::{owned_by, owner, rejected, status, template, writes};

/// Returns a Deployment of 10 replicas with a surge of 3, of which 2 may be unavailable.
fn deployment(fields: &Value) -> Value {
    let mut all = json!({
        "replicas": 10, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 1,
        "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
    });
    all.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    owner(&all)
}

/// Builds a ReplicaSet from `VERSION:SIZE:ACTIVE:AVAILABLE[:TERMINATING]`.
fn replica_set(revision: usize, text: &str) -> Value {
    let (version, counts) = text.split_once(':').unwrap();
    let counts: Vec<i32> = counts
        .split(':')
        .map(|count| count.parse().unwrap())
        .collect();
    let mut template = template(version);
    template["metadata"]["labels"]["pod-template-hash"] = version.into();
    let metadata = json!({
        "name": version, "generation": 1, "labels": {"app": "web"}, "ownerReferences": owned_by("Deployment"),
        "creationTimestamp": format!("2029-01-01T00:00:0{revision}Z"),
        "annotations": {REVISION: revision.to_string(), DESIRED_REPLICAS: "10", MAX_REPLICAS: "13"},
    });
    let status = json!({
        "observedGeneration": 1, "replicas": counts[1], "readyReplicas": counts[2],
        "availableReplicas": counts[2], "terminatingReplicas": counts.get(3),
    });
    json!({"metadata": metadata, "spec": {"replicas": counts[0], "selector": {}, "template": template}, "status": status})
}

fn fixture(fields: &Value, sets: &str) -> ControllerFixture<DeploymentController> {
    let mut fixture = ControllerFixture::new(DeploymentController::default());
    fixture.put("deployments", deployment(fields));
    for (index, text) in sets.split_whitespace().enumerate() {
        fixture.put("replicasets", replica_set(index + 1, text));
    }
    fixture
}

/// Lists the new sizes as `NAME=SIZE`, a new ReplicaSet as `+=SIZE` and a deletion as `-NAME`.
fn sizes(plan: &WritePlan) -> String {
    let own = plan
        .operations
        .iter()
        .filter(|it| it.target.resource == "replicasets");
    let words = own.filter_map(|it| {
        let name = &it.target.name;
        if it.verb == TransactionVerb::Delete {
            return Some(format!("-{name}"));
        }
        let name = if it.verb == TransactionVerb::Create {
            "+"
        } else {
            name
        };
        Some(format!("{name}={}", it.body["spec"].get("replicas")?))
    });
    words.collect::<Vec<_>>().join(" ")
}

fn reason(plan: &WritePlan, type_: &str) -> Value {
    let all = status(plan)["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    all.iter()
        .find(|one| one["type"] == type_)
        .map(|one| one["reason"].clone())
        .unwrap_or_default()
}

#[test]
fn sizes_follow_the_strategy() {
    let (rolling, paused) = (json!({}), json!({"paused": true}));
    let recreate = json!({"strategy": {"type": "Recreate"}});
    let tight = json!({"strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": "5%"}}});
    let replicas = |count: i32| json!({"replicas": count, "strategy": {"rollingUpdate": {"maxSurge": 3, "maxUnavailable": 2}}});
    for (spec, sets, expected) in [
        (&rolling, "", "+=10"),
        (&rolling, "a:10:10:10", "a=8 +=3"),
        (&rolling, "a:8:8:8 new:3:3:0", "new=5"),
        (&rolling, "a:8:8:8 new:5:5:0", ""),
        (&rolling, "a:8:8:8 new:5:5:4", "a=4"),
        // Pods that are still to be deleted count as present, but not as available.
        (&rolling, "a:4:8:8 new:5:5:4", ""),
        (&rolling, "a:4:6:6 new:5:5:4", "new=7"),
        // Neither gets a further step before it has finished the last.
        (&rolling, "a:4:6:6 new:6:5:5", ""),
        // A broken revision goes first.
        (&rolling, "a:8:8:8 b:5:5:0", "b=0 +=0"),
        (&rolling, "a:10:10:0", "a=8 +=3"),
        (&rolling, "a:0:0:0 b:0:0:0 c:0:0:0 new:10:10:10", "-a -b"),
        (&rolling, "a:0:0:0 b:0:0:0 new:10:10:9", ""),
        (&tight, "a:10:10:10", "a=9 +=0"),
        (&recreate, "a:10:10:10", "a=0"),
        (&recreate, "a:0:0:0:1", ""),
        (&recreate, "a:0:0:0", "+=10"),
        (&paused, "", ""),
        (&paused, "a:10:10:10", ""),
        (&paused, "a:0:0:0 b:0:0:0", "b=10 -a"),
        (&replicas(20), "a:10:10:10", "a=20"),
        (&replicas(30), "a:8:8:8 new:5:5:0", "a=20 new=13"),
        (&replicas(30), "a:8:10:10 new:3:3:0", ""),
        (&replicas(5), "a:8:8:8 new:5:5:0", "a=5 new=3"),
        (&replicas(0), "a:8:8:8 new:5:5:0", "a=0 new=0"),
        (&replicas(i32::MAX), "new:10:10:10", "new=2147483647"),
    ] {
        assert_eq!(
            sizes(&fixture(spec, sets).reconcile("web")),
            expected,
            "{spec} {sets}"
        );
    }
}

#[test]
fn nothing_is_decided_from_a_status_of_an_earlier_spec() {
    let mut fixture = fixture(&json!({}), "a:8:8:8");
    let mut set = replica_set(2, "new:5:5:5");
    set["metadata"]["generation"] = 2.into();
    fixture.put("replicasets", set);
    assert!(fixture.reconcile("web").is_empty());
}

#[test]
fn an_undo_gives_the_old_replica_set_the_next_revision() {
    let plan = fixture(&json!({}), "new:0:0:0 a:10:10:10").reconcile("web");
    let notes = |name: &str| {
        let write = plan.operations.iter().find(|it| it.target.name == name);
        &write.unwrap().body["metadata"]["annotations"]
    };
    assert_eq!(
        [&notes("web")[REVISION], &notes("new")[REVISION]],
        ["3", "3"]
    );
    assert_eq!(
        notes("new")["deployment.kubernetes.io/revision-history"],
        "1"
    );
}

#[test]
fn a_name_that_another_owner_has_is_a_collision() {
    let mut fixture = fixture(&json!({}), "");
    let name = |plan: &WritePlan| writes(plan, "replicasets", |set| &set["metadata"]["name"]);
    let first = name(&fixture.reconcile("web"));
    let mut foreign = replica_set(1, "new:10:10:10");
    foreign["metadata"]["name"] = first[1..].into();
    foreign["metadata"]["ownerReferences"][0]["uid"] = "other".into();
    fixture.put("replicasets", foreign);
    let plan = fixture.reconcile("web");
    assert_eq!(sizes(&plan), "+=10");
    assert_ne!(name(&plan), first);
    assert_eq!(status(&plan)["collisionCount"], 1);
}

#[test]
fn conditions_follow_the_rollout() {
    let (mut fixture, mut stored) = (fixture(&json!({}), ""), json!({}));
    for (seconds, is_paused, set, expected) in [
        (0, false, None, "NewReplicaSetCreated"),
        (500, false, Some("new:10:10:1"), "ReplicaSetUpdated"),
        (500, true, None, "DeploymentPaused"),
        (9_000, false, None, "DeploymentResumed"),
        (601, false, None, "ProgressDeadlineExceeded"),
        (1, false, Some("new:10:10:10"), "NewReplicaSetAvailable"),
        (9_000, false, Some("new:10:10:0"), "NewReplicaSetAvailable"),
    ] {
        fixture.now += SignedDuration::from_secs(seconds);
        let mut object = deployment(&json!({"paused": is_paused}));
        object["status"] = stored.clone();
        fixture.put("deployments", object);
        set.into_iter()
            .for_each(|set| fixture.put("replicasets", replica_set(1, set)));
        let plan = fixture.reconcile("web");
        assert_eq!(reason(&plan, "Progressing"), expected);
        let has_timer = [
            "NewReplicaSetCreated",
            "ReplicaSetUpdated",
            "DeploymentResumed",
        ]
        .contains(&expected);
        assert_eq!(
            plan.requeue_at,
            has_timer.then(|| fixture.now + SignedDuration::from_secs(601))
        );
        stored
            .as_object_mut()
            .unwrap()
            .extend(status(&plan).as_object().unwrap().clone());
    }
}

#[test]
fn failures_become_conditions() {
    let mut fixture = fixture(&json!({}), "");
    fixture.failure = rejected(TransactionVerb::Create);
    let plan = fixture.reconcile("web");
    assert_eq!(
        (sizes(&plan), reason(&plan, "Progressing")),
        (String::new(), json!("ReplicaSetCreateError"))
    );
    let mut set = replica_set(1, "new:10:2:2");
    set["status"]["conditions"] =
        json!([{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"}]);
    fixture.put("replicasets", set);
    let plan = fixture.reconcile("web");
    assert_eq!(reason(&plan, "ReplicaFailure"), "FailedCreate");
    assert_eq!(reason(&plan, "Available"), "MinimumReplicasUnavailable");
}

#[test]
fn a_rollout_does_not_rely_on_a_snapshots_available_pods() {
    let mut fixture = fixture(&json!({}), "a:8:8:8 new:5:5:4");
    fixture.set_restored();
    assert_eq!(sizes(&fixture.reconcile("web")), "");
}
