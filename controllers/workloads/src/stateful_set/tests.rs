//! Tests of the StatefulSet controller, and of the history that it shares with DaemonSets.

use jiff::SignedDuration;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionGuard, TransactionVerb};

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
fn the_status_lacks_only_pods_that_cannot_be_created() {
    let mut fixture = fixture(&json!({}), "web-0");
    let counted = status(&fixture.reconcile("web"));
    assert_eq!([&counted["replicas"], &counted["updatedReplicas"]], [2, 2]);
    fixture.failure = rejected(TransactionVerb::Create);
    assert_eq!(status(&fixture.reconcile("web"))["replicas"], 1);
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

const CLAIMS: &str = "persistentvolumeclaims";

/// Returns a `Parallel` StatefulSet with 2 replicas and the claim template `my-data`. `policy` is
/// `whenDeleted/whenScaled`. A claim is an ordinal, and words for its owners and its state.
fn with_claims(policy: &str, pods: &str, claims: &str) -> ControllerFixture<StatefulSetController> {
    let (when_deleted, when_scaled) = policy.split_once('/').unwrap();
    let metadata = json!({"name": "my-data", "labels": {"tier": "db"}, "annotations": {"a": "b"}});
    let spec = json!({
        "replicas": 2, "podManagementPolicy": "Parallel",
        "volumeClaimTemplates": [{"metadata": metadata, "spec": {"storageClassName": "fast"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": when_deleted, "whenScaled": when_scaled},
    });
    let mut fixture = fixture(&spec, pods);
    for text in claims.split_whitespace() {
        let mut words = text.split(':');
        let pod = format!("web-{}", words.next().unwrap());
        let mut metadata = json!({"name": format!("my-data-{pod}"), "ownerReferences": []});
        for word in words {
            let (version, kind, name, uid) = match word {
                "set" => ("apps/v1", KIND, "web", "uid-web".to_owned()),
                "earlier-set" => ("apps/v1", KIND, "web", "earlier".to_owned()),
                "pod" => ("v1", "Pod", &*pod, format!("uid-{pod}")),
                "earlier-pod" => ("v1", "Pod", &*pod, "earlier".to_owned()),
                "operator" | "backup" => ("example.com/v1", "Database", word, word.to_owned()),
                _ => {
                    metadata["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
                    continue;
                }
            };
            metadata["ownerReferences"]
                .as_array_mut()
                .unwrap()
                .push(json!({
                    "apiVersion": version, "kind": kind, "name": name, "uid": uid,
                    "controller": word != "backup", "blockOwnerDeletion": true,
                }));
        }
        fixture.put(CLAIMS, json!({ "metadata": metadata }));
    }
    fixture
}

/// Lists the writes to Pods and claims, in order. A claim is followed by its new owners.
fn storage_writes(plan: &WritePlan) -> String {
    let writes = plan.operations.iter().filter(|it| it.subresource.is_none());
    let words = writes.map(|write| {
        let (verb, name) = (
            write.verb,
            write.target.name.replace("my-data-web", "claim"),
        );
        let owners = write.body["metadata"]["ownerReferences"].as_array();
        let owners = owners.filter(|_| write.target.resource == CLAIMS);
        let owners = owners.into_iter().flatten();
        owners.fold(format!("{verb:?} {name}"), |text, owner| {
            format!("{text}:{}", owner["name"].as_str().unwrap())
        })
    });
    words.collect::<Vec<_>>().join(", ")
}

#[test]
fn claims_follow_their_pods_and_the_retention_policy() {
    let table = "
        Retain/Retain | | 1 | Create claim-0, Create web-0, Create web-1
        Delete/Delete | web-0 | 0:set | Create claim-1:web, Create web-1
        Retain/Retain | web-0 web-1:unbound | | Create claim-1
        Retain/Retain | web-0 web-1:unbound:terminating | |
        Retain/Retain | | 0:terminating 1 | Create web-1
        Retain/Delete | | 0:earlier-pod 1:earlier-set |
        Retain/Retain | web-0 | 0 1:earlier-pod:backup | Create web-1
        Retain/Retain | web-0 web-1 web-2 | 0 1 2 | Delete web-2
        Retain/Delete | web-0 web-1 web-2 | 0 1 2 3 | Patch claim-2:web-2
        Retain/Delete | web-0 web-1 web-2 | 0 1 2:pod | Delete web-2
        Delete/Delete | web-0 web-1 web-2 | 0:set 1 2:set | Patch claim-1:web, Patch claim-2:web-2
        Delete/Retain | web-0 web-1 web-2:terminating | 0:set 1:set 2:pod | Patch claim-2:web
        Retain/Delete | web-0 web-1:terminating | 0 1:pod | Patch claim-1
        Retain/Delete | web-0:old web-1:old | 0 1 | Delete web-1
        Retain/Delete | web-0:failed web-1:terminating | 0 1 | Delete web-0
        Retain/Retain | web-0 web-1 | 0:set:backup 1 7:set | Patch claim-0:backup, Patch claim-7
        Delete/Delete | web-0 web-1 | 0:operator 1:set:backup 7 |
        Delete/Delete | web-0 web-1 | 0:earlier-set 1:terminating |";
    for row in table.trim().lines() {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let plan = with_claims(cells[0], cells[1], cells[2]).reconcile("web");
        assert_eq!(storage_writes(&plan), cells[3], "{row}");
    }
}

#[test]
fn a_pod_mounts_the_claim_that_is_made_from_the_template() {
    let plan = with_claims("Retain/Retain", "web-1", "1").reconcile("web");
    let (claim, pod) = (&plan.operations[0].body, &plan.operations[1].body);
    assert_eq!(
        claim["metadata"]["labels"],
        json!({"app": "web", "tier": "db"})
    );
    let annotations = json!({"a": "b", "stoa.dev/statefulset-uid": "uid-web"});
    assert_eq!(claim["metadata"]["annotations"], annotations);
    assert_eq!(claim["spec"], json!({"storageClassName": "fast"}));
    let source = json!({"claimName": "my-data-web-0"});
    assert_eq!(
        pod["spec"]["volumes"],
        json!([{"name": "my-data", "persistentVolumeClaim": source}])
    );
}

#[test]
fn writes_depend_on_the_cached_set_and_claim() {
    for (pods, expected) in [
        ("web-1", &["web", "my-data-web-0"][..]),
        ("web-0 web-1 web-2", &["web"]),
    ] {
        let plan = with_claims("Retain/Delete", pods, "0 1 2").reconcile("web");
        let guarded = plan.guards.iter().filter_map(|guard| match guard {
            TransactionGuard::Exists(target, version) => version.as_ref().map(|_| &target.name),
            TransactionGuard::Absent(_) | TransactionGuard::Epoch(_) => None,
        });
        assert_eq!(guarded.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_scale_down_waits_while_its_claims_cannot_be_updated() {
    let mut fixture = with_claims("Retain/Delete", "web-0 web-1 web-2", "0 1 2");
    assert_eq!(status(&fixture.reconcile("web")), Value::Null);
    fixture.failure = rejected(TransactionVerb::Patch);
    let plan = fixture.reconcile("web");
    assert_eq!(storage_writes(&plan), "");
    assert_eq!(plan.events[0].reason, "FailedUpdate");
}

#[test]
fn the_removal_of_a_claim_wakes_its_set() {
    let mut fixture = with_claims("Retain/Retain", "web-1", "0:terminating 1");
    fixture.queued.clear();
    fixture.remove(CLAIMS, "my-data-web-0");
    assert_eq!(fixture.queued, ["web".to_owned()].into());
}

#[test]
fn a_running_pod_gets_the_claim_that_a_snapshot_lacks() {
    for policy in ["OrderedReady", "Parallel"] {
        let spec = json!({
            "replicas": 2, "podManagementPolicy": policy,
            "volumeClaimTemplates": [{"metadata": {"name": "my-data"}, "spec": {}}],
        });
        let mut fixture = fixture(&spec, "web-0 web-1");
        fixture.put(CLAIMS, json!({"metadata": {"name": "my-data-web-0"}}));
        fixture.set_restored();
        assert_eq!(storage_writes(&fixture.reconcile("web")), "Create claim-1");
    }
}

#[test]
fn pending_pods_hold_back_only_higher_ordinals() {
    let spec = json!({"podManagementPolicy": "Parallel", "replicas": i32::MAX});
    for (pods, expected) in [
        ("web-0", "+web-1 +web-2"),
        ("web-1:unbound web-2:unbound", "+web-0"),
    ] {
        let mut fixture = fixture(&spec, pods);
        fixture.pending_max = 2;
        let plan = fixture.reconcile("web");
        assert_eq!(pod_writes(&plan), expected);
        assert_eq!(
            status(&plan)["conditions"][0]["reason"],
            "TooManyPendingPods"
        );
    }
}
