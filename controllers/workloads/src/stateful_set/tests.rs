//! Tests of the StatefulSet controller, and of the history that it shares with DaemonSets.

use jiff::SignedDuration;
use manifests::bundle::TransactionVerb;
use serde_json::{Value, json};

use super::StatefulSetController;
use crate::controller::BATCH_MAX;
use crate::fixture::ControllerFixture;
use crate::plan::WritePlan;
use crate::replicas::testing::{
    owner, pod, put_pods, put_revision, rejected, status, template, writes,
};

const KIND: &str = "StatefulSet";

/// Returns a StatefulSet that is being updated from the revision `old`, with 3 replicas by default.
fn fixture(spec: &Value, pods: &str) -> ControllerFixture<StatefulSetController> {
    let mut fixture = ControllerFixture::new(StatefulSetController::default());
    let mut set = owner(spec);
    set["spec"]
        .as_object_mut()
        .unwrap()
        .entry("replicas")
        .or_insert(3.into());
    set["status"] = json!({"replicas": 0, "currentRevision": "web-old"});
    fixture.put("statefulsets", set);
    put_revision(&mut fixture, KIND, "old", 5);
    put_revision(&mut fixture, KIND, "new", 6);
    put_pods(&mut fixture, KIND, pods);
    fixture
}

fn pod_writes(plan: &WritePlan) -> String {
    writes(plan, "pods", |pod| &pod["spec"]["hostname"])
}

#[test]
fn pods_change_in_order() {
    let (ordered, parallel) = (json!({}), json!({"podManagementPolicy": "Parallel"}));
    let partition = json!({"updateStrategy": {"rollingUpdate": {"partition": 2}}});
    let (one, on_delete) = (
        json!({"replicas": 1}),
        json!({"updateStrategy": {"type": "OnDelete"}}),
    );
    let two = json!({"podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": {"maxUnavailable": "70%"}}});
    for (spec, pods, expected) in [
        (&two, "web-0:old web-1:old web-2:old", "-web-2 -web-1"),
        (&two, "web-0:old web-1:old web-2:unready", "-web-1"),
        (&ordered, "", "+web-0"),
        (&ordered, "web-0 web-2", "+web-1"),
        (&ordered, "web-0:unready", ""),
        (&json!({"minReadySeconds": 10}), "web-0:young", ""),
        (&json!({"ordinals": {"start": 7}}), "web-0", "+web-7"),
        // A name is free only when its Pod is gone.
        (&ordered, "web-0:terminating", ""),
        (&ordered, "web-0:failed", "-web-0"),
        (&ordered, "web-0:foreign", ""),
        (
            &ordered,
            "web-0:orphan web-00:orphan other-0:orphan",
            "~web-0",
        ),
        (&one, "web-0 web-1 web-2 web-10", "-web-10"),
        (&one, "web-0 web-1 web-2:terminating", ""),
        (&one, "web-0:unready web-1", ""),
        (&one, "web-0 web-1 web-2:unready", "-web-2"),
        (&one, "web-0 web-1:unready web-2:unready", ""),
        (&ordered, "web-0:old web-1:old web-2:old", "-web-2"),
        (&ordered, "web-0:old web-1:old web-2:unready", ""),
        (&ordered, "web-0:old web-1:old web-2", "-web-1"),
        (&partition, "web-0:old web-1:old web-2", ""),
        (&on_delete, "web-0:old web-1:old web-2:old", ""),
        (
            &parallel,
            "web-1:unready web-3:unready web-4",
            "+web-0 +web-2 -web-4 -web-3",
        ),
        (&parallel, "web-0:old web-1:old web-2:old", "-web-2"),
        (&parallel, "web-0:old web-1:old web-2:old:terminating", ""),
    ] {
        assert_eq!(
            pod_writes(&fixture(spec, pods).reconcile("web")),
            expected,
            "{spec} {pods}"
        );
    }
}

#[test]
fn a_pod_below_the_partition_returns_with_the_old_template() {
    let spec = json!({"podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": {"partition": 2}}});
    let plan = fixture(&spec, "").reconcile("web");
    assert_eq!(
        writes(&plan, "pods", |pod| &pod["spec"]["containers"][0]["image"]),
        "+old +old +new"
    );
    let revisions = writes(
        &plan,
        "pods",
        |pod| &pod["metadata"]["labels"]["controller-revision-hash"],
    );
    assert_eq!(revisions, "+web-old +web-old +web-new");
}

#[test]
fn the_update_ends_when_all_pods_are_updated_and_ready() {
    let current =
        |pods| status(&fixture(&json!({}), pods).reconcile("web"))["currentRevision"].clone();
    assert_eq!(current("web-0:unready web-1 web-2"), Value::Null);
    assert_eq!(current("web-0 web-1 web-2"), "web-new");
}

#[test]
fn a_million_replicas_cost_one_batch() {
    let mut fixture = fixture(
        &json!({"replicas": 1_000_000, "podManagementPolicy": "Parallel"}),
        "",
    );
    assert_eq!(fixture.reconcile("web").operations.len(), BATCH_MAX + 1);
    fixture.failure = rejected(TransactionVerb::Create);
    let plan = fixture.reconcile("web");
    assert_eq!((pod_writes(&plan), plan.events.len()), (String::new(), 1));
}

#[test]
fn a_pod_that_fails_again_is_replaced_later() {
    let mut fixture = fixture(&json!({}), "");
    for delay_s in [0, 1, 2, 4, 8, 10, 10] {
        let mut failed = pod(KIND, "web-0:failed");
        failed["metadata"]["uid"] = format!("{delay_s} at {}", fixture.now).into();
        fixture.put("pods", failed);
        let due = fixture.now + SignedDuration::from_secs(delay_s);
        assert_eq!(
            fixture.reconcile("web").requeue_at,
            (delay_s > 0).then_some(due)
        );
        fixture.now = due;
        assert_eq!(pod_writes(&fixture.reconcile("web")), "-web-0");
    }
}

#[test]
fn each_template_has_one_revision() {
    let revision = |version| {
        let plan = fixture(&json!({"template": template(version)}), "").reconcile("web");
        let first = &plan.operations[0];
        (
            first.verb,
            first.target.resource.clone(),
            first.body["revision"].clone(),
        )
    };
    let newest = |verb| (verb, "controllerrevisions".to_owned(), json!(7));
    assert_eq!(revision("third"), newest(TransactionVerb::Create));
    assert_eq!(revision("old"), newest(TransactionVerb::Patch));
    assert_eq!(revision("new").1, "pods");
}

#[test]
fn only_unused_revisions_beyond_the_limit_are_deleted() {
    let spec =
        json!({"replicas": 1, "revisionHistoryLimit": 1, "updateStrategy": {"type": "OnDelete"}});
    let mut fixture = fixture(&spec, "web-0:old");
    for (number, version) in [(1, "a"), (2, "b"), (3, "c")] {
        put_revision(&mut fixture, KIND, version, number);
    }
    let mut set = owner(&spec);
    set["status"] = status(&fixture.reconcile("web"));
    set["status"]["currentRevision"] = "web-old".into();
    fixture.put("statefulsets", set);
    assert_eq!(
        writes(&fixture.reconcile("web"), "controllerrevisions", |it| it),
        "-web-a -web-b"
    );
}
