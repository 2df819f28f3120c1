//! Tests of the DaemonSet controller.

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;

use super::DaemonSetController;
use super::placement::{self, DaemonFit};
use crate::fixture::ControllerFixture;
use crate::plan::WritePlan;
use crate::replicas::testing::{owner, pod, put_pods, put_revision, rejected, status, writes};

const KIND: &str = "DaemonSet";

/// Returns a DaemonSet for the nodes `n1` to `n3`. `closed` takes no new Pods, and `hostile` none.
fn fixture(strategy: &Value, pods: &str) -> ControllerFixture<DaemonSetController> {
    let mut fixture = ControllerFixture::new(DaemonSetController::default());
    let mut set = owner(&json!({"updateStrategy": strategy}));
    set["metadata"]["annotations"] = json!({super::GENERATION_ANNOTATION: "2"});
    fixture.put("daemonsets", set);
    for (name, key, effect) in [
        ("n1", "k", "PreferNoSchedule"),
        ("n2", "node.kubernetes.io/unschedulable", "NoSchedule"),
        ("n3", "node.kubernetes.io/unreachable", "NoExecute"),
        ("closed", "k", "NoSchedule"),
        ("hostile", "k", "NoExecute"),
    ] {
        fixture.put("nodes", json!({"metadata": {"name": name}, "spec": {"taints": [{"key": key, "effect": effect}]}}));
    }
    put_revision(&mut fixture, KIND, "new", 2);
    put_pods(&mut fixture, KIND, pods);
    fixture
}

fn pod_writes(plan: &WritePlan) -> String {
    writes(plan, "pods", |pod| {
        let required = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        &required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
    })
}

#[test]
fn each_node_keeps_one_current_pod() {
    let (replace, on_delete) = (
        json!({"rollingUpdate": {"maxUnavailable": 1}}),
        json!({"type": "OnDelete"}),
    );
    let (half, surge) = (
        json!({"rollingUpdate": {"maxUnavailable": "50%"}}),
        json!({"rollingUpdate": {"maxSurge": 1}}),
    );
    for (strategy, pods, expected) in [
        (&replace, "", "+n1 +n2 +n3"),
        (
            &replace,
            "a:n1 b:n2 c:n3 d:closed e:hostile f:gone g:unbound",
            "-e -g",
        ),
        (
            &replace,
            "a:n1:young b:n1 c:n2:terminating d:n3:failed",
            "-a -d",
        ),
        (&replace, "a:n1:old b:n2:old c:n3:old", "-a"),
        (&half, "a:n1:old b:n2:old c:n3:old", "-a -b"),
        (&replace, "b:n2:old c:n3:old", "+n1"),
        (&replace, "a:n1:old b:n2:old c:n3:unready", ""),
        (
            &replace,
            "a:n1:old b:n2:old:unready c:n3:old:unready",
            "-b -c",
        ),
        (&on_delete, "a:n1:old b:n2:old", "+n3"),
        (&surge, "a:n1:old b:n2:old c:n3:old", "+n1"),
        (&surge, "a:n1:old b:n2:old c:n3:old d:n3:unready", ""),
        (&surge, "a:n1:old d:n1 b:n2:old c:n3:old", "+n2 -a"),
        (&surge, "a:n1:old b:n2:old:unready c:n3:old", "+n2 +n1"),
        (&surge, "a:n1 b:n2 c:n3:unready d:closed:old", ""),
        (&surge, "a:n1 b:n2 c:n3 d:closed:old", "-d"),
    ] {
        assert_eq!(
            pod_writes(&fixture(strategy, pods).reconcile("web")),
            expected,
            "{strategy} {pods}"
        );
    }
}

#[test]
fn the_status_counts_nodes() {
    let plan = fixture(&json!({}), "a:n1:old b:n2:unready c:closed").reconcile("web");
    let expected = json!({
        "observedGeneration": 1, "desiredNumberScheduled": 3, "currentNumberScheduled": 3, "numberReady": 1,
        "updatedNumberScheduled": 2, "numberAvailable": 1, "numberUnavailable": 2, "numberMisscheduled": 1,
        "conditions": [{
            "type": "PodsHealthy", "status": "False", "reason": "NotReady",
            "message": "At least one Pod is not healthy.", "lastTransitionTime": "2030-01-01T00:00:00Z",
        }],
    });
    assert_eq!(status(&plan), expected);
}

#[test]
fn the_status_lacks_only_pods_that_cannot_be_created() {
    let mut fixture = fixture(&json!({}), "a:n1");
    assert_eq!(
        status(&fixture.reconcile("web"))["currentNumberScheduled"],
        3
    );
    fixture.failure = rejected(TransactionVerb::Create);
    assert_eq!(
        status(&fixture.reconcile("web"))["currentNumberScheduled"],
        1
    );
}

#[test]
fn a_pod_of_the_current_generation_survives_the_loss_of_its_revision() {
    let mut fixture = fixture(&json!({}), "b:n2 c:n3");
    let mut daemon = pod(KIND, "a:old");
    daemon["metadata"]["labels"][super::GENERATION_LABEL] = "2".into();
    fixture.put("pods", daemon);
    assert_eq!(pod_writes(&fixture.reconcile("web")), "");
}

#[test]
fn the_template_selects_nodes() {
    let node =
        json!({"metadata": {"name": "n", "labels": {"size": "5", "cuda": "12.4"}}, "spec": {}});
    let required = |term: Value| {
        let terms = json!({"nodeSelectorTerms": [{}, term]});
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}})
    };
    let size = |operator: &str| {
        required(
            json!({"matchExpressions": [{"key": "size", "operator": operator, "values": ["4"]}]}),
        )
    };
    for (spec, runs) in [
        (json!({"nodeName": "other"}), false),
        (json!({"nodeSelector": {"size": "5"}}), true),
        (json!({"nodeSelector": {"size": "4"}}), false),
        (
            required(
                json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}),
            ),
            true,
        ),
        (size("In"), false),
        (size("NotIn"), true),
        (size("Exists"), true),
        (size("DoesNotExist"), false),
        (size("Gt"), true),
        (size("Lt"), false),
        (
            required(
                json!({"matchExpressions": [{"key": "cuda", "operator": "Gt", "values": ["11"]}]}),
            ),
            true,
        ),
    ] {
        let template = serde_json::from_value(json!({"spec": spec})).unwrap();
        let fit = placement::fit(&template, &serde_json::from_value(node.clone()).unwrap());
        assert_eq!(fit == DaemonFit::Runs, runs, "{spec}");
    }
}
