//! The workload kinds: defaults, validation, subresources, deletion, tables and quotas.

use serde_json::{Value, json};
use stoa_objects::user::User;

use super::rig::{EngineFixture, now};
use crate::table::{self, IncludeObject};

/// Returns a valid workload named `w`, with `more` merged into its spec.
pub(super) fn workload(plural: &str, more: Value) -> Value {
    let labels = json!({"app": "w"});
    let mut template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "app:1"}]}});
    if plural.ends_with("jobs") {
        template["spec"]["restartPolicy"] = "Never".into();
    }
    let mut spec = match plural {
        "jobs" | "replicationcontrollers" => json!({"template": template}),
        "cronjobs" => {
            json!({"schedule": "0 * * * *", "jobTemplate": {"spec": {"template": template}}})
        }
        "horizontalpodautoscalers" => json!({
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "w"}, "maxReplicas": 3,
        }),
        _ => json!({"selector": {"matchLabels": labels}, "template": template}),
    };
    json_patch::merge(&mut spec, &more);
    json!({"metadata": {"name": "w"}, "spec": spec})
}

async fn create(fixture: &EngineFixture, plural: &str, more: Value) -> Value {
    fixture
        .create(plural, workload(plural, more))
        .await
        .unwrap()
}

#[tokio::test]
async fn every_kind_gets_its_defaults_and_columns() {
    let fixture = EngineFixture::start().await;
    let registry = fixture.engine.registry();
    for (plural, pointer, expected, cells) in [
        (
            "replicationcontrollers",
            "/spec/selector",
            json!({"app": "w"}),
            "w 1 0 0 0s c app:1 app=w",
        ),
        (
            "replicasets",
            "/status",
            json!({"replicas": 0}),
            "w 1 0 0 0s c app:1 app=w",
        ),
        (
            "deployments",
            "/spec/strategy/rollingUpdate/maxSurge",
            json!("25%"),
            "w 0/1 0 0 0s c app:1 app=w",
        ),
        (
            "statefulsets",
            "/spec/updateStrategy/rollingUpdate",
            json!({"partition": 0}),
            "w 0/1 0s c app:1",
        ),
        (
            "daemonsets",
            "/spec/updateStrategy/rollingUpdate/maxSurge",
            json!(0),
            "w 0 0 0 0 0 <none> 0s c app:1 app=w",
        ),
        (
            "jobs",
            "/metadata/labels/job-name",
            json!("w"),
            "w Running 0/1  0s c app:1 batch.kubernetes.io/controller-uid=",
        ),
        (
            "cronjobs",
            "/spec/concurrencyPolicy",
            json!("Allow"),
            "w 0 * * * * <none> False 0 <none> 0s c app:1 <none>",
        ),
        (
            "horizontalpodautoscalers",
            "/spec/minReplicas",
            json!(1),
            "w Deployment/w cpu: <unknown>/80% 1 3 0 0s",
        ),
    ] {
        let created = create(&fixture, plural, json!({})).await;
        assert_eq!(created.pointer(pointer), Some(&expected), "{created}");
        assert_eq!(
            fixture.update(plural, created.clone()).await.unwrap(),
            created
        );
        let resource = registry.iter().find(|one| one.plural == plural).unwrap();
        let table = table::single(resource, created, IncludeObject::None, false, now());
        let row = table["rows"][0]["cells"].as_array().unwrap().iter();
        let row: Vec<String> = row.map(|cell| cell.to_string().replace('"', "")).collect();
        assert!(row.join(" ").starts_with(cells), "{row:?}");
    }
}

/// Otherwise a controller would not recognise the ReplicaSet of its Deployment.
#[tokio::test]
async fn empty_values_do_not_change_a_template() {
    let fixture = EngineFixture::start().await;
    let plain = create(&fixture, "deployments", json!({})).await;
    let spec = json!({"hostNetwork": false, "nodeSelector": {}, "volumes": [], "hostname": ""});
    let template = json!({"metadata": {"annotations": {}}, "spec": spec});
    let wordy = create(&fixture, "replicasets", json!({"template": template})).await;
    assert_eq!(wordy["spec"]["template"], plain["spec"]["template"]);
    let patch = json!({"spec": {"paused": false, "minReadySeconds": 0}});
    assert_eq!(
        fixture.merge("deployments", "w", "", patch).await.unwrap(),
        plain
    );
    let data = json!({"spec": {"template": {"$patch": "replace", "empty": "", "paused": false}}});
    let revision = json!({"metadata": {"name": "r"}, "revision": 1, "data": data});
    assert_eq!(
        fixture
            .create("controllerrevisions", revision)
            .await
            .unwrap()["data"],
        data
    );
}

async fn assert_invalid(fixture: &EngineFixture, plural: &str, cases: &[(Value, &str)]) {
    for (more, expected) in cases {
        let failure = fixture
            .create(plural, workload(plural, more.clone()))
            .await
            .unwrap_err();
        assert!(
            failure.message().contains(expected),
            "{}",
            failure.message()
        );
        assert_eq!(failure.code(), 422);
    }
}

fn pod(spec: Value) -> Value {
    json!({"template": {"spec": spec}})
}

#[tokio::test]
async fn invalid_fields_of_replicated_kinds_are_named() {
    let fixture = EngineFixture::start().await;
    let share = json!({"volumes": [{"name": "v", "fc": {"lun": 1}}]});
    let limits = |surge: i32, unavailable: &str| json!({"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
    let other = json!({"selector": {"matchLabels": {"app": "x"}}});
    let bid = json!({"template": {"metadata": {"annotations": {"stoa.dev/bid": "x"}}}});
    let cases = [
        (json!({"selector": null}), "spec.selector: Required"),
        (other, "does not match template"),
        (json!({"strategy": limits(0, "0%")}), "may not be 0 when"),
        (json!({"strategy": limits(1, "101%")}), "greater than 100%"),
        (json!({"minReadySeconds": 600}), "progressDeadlineSeconds"),
        (pod(share), "volumes[0].fc: Forbidden"),
        (json!({"replicas": -1}), "spec.replicas"),
        (pod(json!({"restartPolicy": "Never"})), "restartPolicy"),
        (bid, "spec.template.metadata.annotations[stoa.dev/bid]"),
    ];
    assert_invalid(&fixture, "deployments", &cases).await;
    let cases = [(json!({"template": null}), "spec.template: Required")];
    assert_invalid(&fixture, "replicationcontrollers", &cases).await;
    let claims = json!({"volumeClaimTemplates": [{"metadata": {"name": "v"}}]});
    let cases = [(claims, "volumeClaimTemplates[0].spec.accessModes: Required")];
    assert_invalid(&fixture, "statefulsets", &cases).await;
    let cases = [(json!({"updateStrategy": limits(1, "10%")}), "maxSurge")];
    assert_invalid(&fixture, "daemonsets", &cases).await;
}

#[tokio::test]
async fn invalid_fields_of_jobs_and_autoscalers_are_named() {
    let fixture = EngineFixture::start().await;
    let indexed = |rule: Value| json!({"completionMode": "Indexed", "completions": 3, "successPolicy": {"rules": [rule]}});
    let codes =
        json!({"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [0]}}]});
    let own = json!({"selector": {"matchLabels": {"app": "w"}}});
    let too_many = json!({"succeededIndexes": "0,2", "succeededCount": 3});
    let cases = [
        (pod(json!({"restartPolicy": null})), "Policy: Required"),
        (own, "not auto-generated"),
        (json!({"backoffLimitPerIndex": 1}), "requires indexed"),
        (indexed(json!({"succeededIndexes": "1-3"})), "below 3"),
        (indexed(too_many), "succeededCount"),
        (json!({"podFailurePolicy": codes}), "must not be 0"),
    ];
    assert_invalid(&fixture, "jobs", &cases).await;
    let gang = json!({"jobTemplate": {"metadata": {"annotations": {"stoa.dev/gang": "true"}}}});
    let cases = [
        (json!({"schedule": "61 * * * *"}), "spec.schedule"),
        (json!({"timeZone": "Mars/Base"}), "spec.timeZone"),
        (gang, "spec.jobTemplate.metadata.annotations[stoa.dev/gang]"),
    ];
    assert_invalid(&fixture, "cronjobs", &cases).await;
    let external = json!({"metrics": [{"type": "External"}]});
    let cases = [
        (json!({"minReplicas": 4}), "spec.maxReplicas"),
        (external, "spec.metrics[0].external: Required"),
    ];
    assert_invalid(&fixture, "horizontalpodautoscalers", &cases).await;
}

#[tokio::test]
async fn immutable_fields_stay() {
    let fixture = EngineFixture::start().await;
    let narrower =
        json!({"selector": {"matchExpressions": [{"key": "app", "operator": "Exists"}]}});
    let placed = json!({"template": {"spec": {"nodeSelector": {"rack": "a"}}}});
    for (plural, change) in [
        ("deployments", &narrower),
        ("replicasets", &narrower),
        ("daemonsets", &narrower),
        ("statefulsets", &json!({"serviceName": "other"})),
        ("jobs", &placed),
    ] {
        create(&fixture, plural, json!({})).await;
        let refused = fixture
            .merge(plural, "w", "", json!({"spec": change}))
            .await;
        assert_eq!(refused.unwrap_err().code(), 422, "{plural}");
    }
    for change in [json!({"suspend": true}), placed.clone()] {
        fixture
            .merge("jobs", "w", "", json!({"spec": change}))
            .await
            .unwrap();
    }
    let changed = fixture
        .merge("daemonsets", "w", "", json!({"spec": placed}))
        .await
        .unwrap();
    assert_eq!(
        changed["metadata"]["annotations"]["deprecated.daemonset.template.generation"],
        "2"
    );
}

#[tokio::test]
async fn scale_and_status_are_subresources() {
    let mut fixture = EngineFixture::start().await;
    let tiers = json!([{"key": "tier", "operator": "NotIn", "values": ["b", "a"]}]);
    for (plural, more, selector) in [
        ("replicationcontrollers", json!({}), "app=w"),
        (
            "deployments",
            json!({"selector": {"matchExpressions": tiers}}),
            "app=w,tier notin (a,b)",
        ),
    ] {
        create(&fixture, plural, more).await;
        let scale = fixture
            .merge(plural, "w", "scale", json!({"spec": {"replicas": 3}}))
            .await;
        assert_eq!(scale.unwrap()["status"]["selector"], selector);
        let ready = |count: i32| json!({"status": {"replicas": 2, "readyReplicas": count}, "spec": {"replicas": 9}});
        let refused = fixture.merge(plural, "w", "status", ready(3)).await;
        assert_eq!(refused.unwrap_err().code(), 422);
        let stored = fixture
            .merge(plural, "w", "status", ready(2))
            .await
            .unwrap();
        assert_eq!(stored["spec"]["replicas"], 3);
        assert_eq!(stored["metadata"]["generation"], 2);
    }
    let noted = |text: &str| json!({"metadata": {"annotations": {"note": text}}});
    fixture
        .merge("deployments", "w", "", noted("a"))
        .await
        .unwrap();
    fixture.user = User::controllers();
    let stored = fixture
        .merge("deployments", "w", "status", noted("b"))
        .await
        .unwrap();
    assert_eq!(stored["metadata"]["annotations"]["note"], "b");
    assert_eq!(stored["metadata"]["generation"], 3);
}

#[tokio::test]
async fn a_job_orphans_its_pods_unless_the_deletion_has_a_policy() {
    let fixture = EngineFixture::start().await;
    create(&fixture, "jobs", json!({})).await;
    let found = fixture
        .list("jobs", "fieldSelector=status.successful=0")
        .await;
    assert_eq!(found.unwrap().names(), ["w"]);
    let marked = fixture.delete("jobs", "w", json!({})).await.unwrap();
    assert_eq!(marked["metadata"]["finalizers"], json!(["orphan"]));
    let background = json!({"propagationPolicy": "Background"});
    fixture.delete("jobs", "w", background).await.unwrap();
    assert_eq!(fixture.get("jobs", "w").await.unwrap_err().code(), 404);
    assert_eq!(
        fixture
            .engine
            .store()
            .view()
            .keys(b"/workload-authors/")
            .count(),
        0
    );
}

#[tokio::test]
async fn version_1_of_an_autoscaler_keeps_what_it_cannot_show() {
    const PLURAL: &str = "horizontalpodautoscalers";
    let fixture = EngineFixture::start().await;
    let metric = |name: &str, percent: i32| json!({"type": "Resource", "resource": {"name": name, "target": {"type": "Utilization", "averageUtilization": percent}}});
    let spec = json!({"metrics": [metric("cpu", 50), metric("memory", 60)], "behavior": {}});
    let before = create(&fixture, PLURAL, spec).await;
    let patch = json!({
        "apiVersion": "autoscaling/v1", "resource": PLURAL, "namespace": "default", "name": "w",
        "verb": "patch", "body": {"spec": {"targetCPUUtilizationPercentage": 70}},
    });
    fixture
        .transaction(json!({"operations": [patch]}))
        .await
        .unwrap();
    let after = fixture.get(PLURAL, "w").await.unwrap();
    assert_eq!(
        after["spec"]["metrics"],
        json!([metric("cpu", 70), metric("memory", 60)])
    );
    assert_eq!(after["spec"]["behavior"], before["spec"]["behavior"]);
    assert_eq!(after["metadata"]["annotations"], Value::Null);
}

#[tokio::test]
async fn a_scoped_quota_counts_only_its_pods() {
    let fixture = EngineFixture::start().await;
    let quota = |name: &str, mut spec: Value| {
        spec["hard"]["pods"] = "1".into();
        json!({"metadata": {"name": name}, "spec": spec})
    };
    let critical = "system-node-critical";
    let class = json!({"scopeName": "PriorityClass", "operator": "In", "values": [critical]});
    let sized =
        json!({"containers": [{"name": "c", "image": "a", "resources": {"limits": {"cpu": "1"}}}]});
    for (name, scope, more) in [
        (
            "deadline",
            json!({"scopes": ["Terminating"]}),
            json!({"activeDeadlineSeconds": 5}),
        ),
        ("sized", json!({"scopes": ["NotBestEffort"]}), sized),
        (
            "class",
            json!({"scopeSelector": {"matchExpressions": [class]}}),
            json!({"priorityClassName": critical}),
        ),
    ] {
        let mut pod = json!({"metadata": {"generateName": "p"}, "spec": {"containers": [{"name": "c", "image": "a"}]}});
        let plain = pod.clone();
        json_patch::merge(&mut pod["spec"], &more);
        fixture.create("pods", pod.clone()).await.unwrap();
        let created = fixture
            .create("resourcequotas", quota(name, scope))
            .await
            .unwrap();
        assert_eq!(created["status"]["used"]["pods"], "1", "{name}");
        let refused = fixture.create("pods", pod).await.unwrap_err();
        assert!(
            refused
                .message()
                .contains(&format!("exceeded quota: {name}"))
        );
        fixture.create("pods", plain).await.unwrap();
    }
    for spec in [
        json!({"scopes": ["Terminating", "NotTerminating"]}),
        json!({"scopes": ["Other"]}),
        json!({"scopes": ["BestEffort"], "hard": {"cpu": "1"}}),
    ] {
        let refused = fixture.create("resourcequotas", quota("bad", spec)).await;
        assert_eq!(refused.unwrap_err().code(), 422);
    }
}

#[tokio::test]
async fn a_quota_counts_node_ports() {
    let fixture = EngineFixture::start().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"services.nodeports": "1"}}});
    fixture.create("resourcequotas", quota).await.unwrap();
    for (name, expected) in [("a", Ok(())), ("b", Err(403))] {
        let service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
        fixture.create("services", service).await.unwrap();
        let exposed = fixture
            .merge("services", name, "", json!({"spec": {"type": "NodePort"}}))
            .await;
        assert_eq!(
            exposed.map(drop).map_err(|failure| failure.code()),
            expected
        );
    }
}
