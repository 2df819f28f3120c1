//! What Kubernetes accepts and refuses in new Pods, in updates and in resizes.

use serde_json::{Value, json};
use stoa_objects::status::StatusError;

use super::pods::pod;
use super::rig::{EngineFixture, named};

fn pod_with(name: &str, spec: &Value) -> Value {
    let mut pod = pod(name);
    json_patch::merge(&mut pod["spec"], spec);
    pod
}

/// An empty `refusal` means that the write succeeds.
#[track_caller]
fn assert_reply(reply: Result<Value, StatusError>, refusal: &str, case: &Value) {
    let text = reply.map_or_else(|failure| format!("{failure:?}"), |_| String::new());
    let is_expected = text.contains(refusal) && text.is_empty() == refusal.is_empty();
    assert!(is_expected, "{case}: {text}");
}

#[tokio::test]
async fn new_pods() {
    let fixture = EngineFixture::start().await;
    let unmasked =
        json!([{"name": "c", "image": "app", "securityContext": {"procMount": "Unmasked"}}]);
    let avoids = |more: Value| {
        let mut term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"a": "b"}}});
        json_patch::merge(&mut term, &more);
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
    };
    let bad_value =
        json!({"matchExpressions": [{"key": "k", "operator": "In", "values": ["no good"]}]});
    let cases = [
        (json!({"hostnameOverride": "a.b", "subdomain": "s"}), ""),
        (
            json!({"hostnameOverride": "a.".repeat(32) + "b"}),
            "64 characters",
        ),
        (
            json!({"hostnameOverride": "a", "setHostnameAsFQDN": true}),
            "when setHostnameAsFQDN",
        ),
        (
            json!({"hostnameOverride": "a", "hostNetwork": true}),
            "when hostNetwork",
        ),
        (json!({"containers": unmasked, "hostUsers": false}), ""),
        (json!({"containers": unmasked}), "`hostUsers` must be false"),
        (
            avoids(json!({"namespaceSelector": {"matchLabels": {"team": "a"}}})),
            "",
        ),
        (avoids(json!({"labelSelector": bad_value})), "values[0]"),
        (avoids(json!({"matchLabelKeys": [""]})), "matchLabelKeys"),
        (
            json!({"securityContext": {"seLinuxChangePolicy": "x"}}),
            "Unsupported value",
        ),
    ];
    for (n, (spec, refusal)) in cases.iter().enumerate() {
        let reply = fixture.create("pods", pod_with(&format!("p{n}"), spec));
        assert_reply(reply.await, refusal, spec);
    }
    let task = fixture.get("tasks", "p0").await.unwrap();
    assert_eq!(task["spec"]["pod"].get("fqdn"), None);
    let task = fixture.get("tasks", "p6").await.unwrap();
    assert_eq!(task["spec"]["affinity"], cases[6].0["affinity"]);

    let restricted =
        json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    fixture
        .merge("namespaces", "default", "", restricted)
        .await
        .unwrap();
    let reply = fixture.create("pods", pod_with("r", &cases[4].0));
    assert_reply(reply.await, "must not be Unmasked", &cases[4].0);
}

#[tokio::test]
async fn a_gated_pod_may_only_narrow_its_nodes() {
    let fixture = EngineFixture::start().await;
    let needs = |keys: &[&str]| {
        let all = Vec::from_iter(
            keys.iter()
                .map(|key| json!({"key": key, "operator": "Exists"})),
        );
        let required = json!({"nodeSelectorTerms": [{"matchExpressions": all}]});
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
    };
    let gated = pod_with("p", &json!({"schedulingGates": [{"name": "later"}]}));
    fixture.create("pods", gated).await.unwrap();
    for (spec, refusal) in [
        (needs(&["a"]), ""),
        (needs(&["a", "b"]), ""),
        (needs(&["b"]), "may not change"),
        (json!({"affinity": null}), "may not change"),
        (
            json!({"schedulingGates": null, "priority": null, "preemptionPolicy": null}),
            "",
        ),
        (needs(&["a", "b", "c"]), "may not change"),
    ] {
        let reply = fixture.merge("pods", "p", "", json!({ "spec": spec }));
        assert_reply(reply.await, refusal, &spec);
    }
    let task = fixture.get("tasks", "p").await.unwrap();
    assert_eq!(task["spec"]["affinity"], needs(&["a", "b"])["affinity"]);
}

#[tokio::test]
async fn the_pod_and_its_init_containers_are_resized() {
    let fixture = EngineFixture::start().await;
    let cpus = |amount: &str| json!({"requests": {"cpu": amount}});
    let init = |amount| json!([{"name": "i", "image": "app", "resources": cpus(amount)}]);
    let sized = json!({"resources": cpus("2"), "initContainers": init("1")});
    fixture.create("pods", pod_with("p", &sized)).await.unwrap();
    for (spec, refusal) in [
        (json!({"resources": cpus("3")}), ""),
        (json!({"initContainers": init("2")}), ""),
        (json!({"resources": cpus("500m")}), "spec.resources"),
        (json!({"resources": null}), "cannot be removed"),
    ] {
        let reply = fixture.merge("pods", "p", "resize", json!({ "spec": spec }));
        assert_reply(reply.await, refusal, &spec);
    }
    let task = fixture.get("tasks", "p").await.unwrap();
    assert_eq!(task["spec"]["resources"]["cpus"], "3");
    assert_eq!(task["spec"]["initContainers"][0]["resources"], cpus("2"));
}

#[tokio::test]
async fn a_new_deadline_is_charged_to_the_quota_of_its_scope() {
    let fixture = EngineFixture::start().await;
    let quota = named(
        "q",
        json!({"hard": {"pods": "1"}, "scopes": ["Terminating"]}),
    );
    fixture.create("resourcequotas", quota).await.unwrap();
    let deadline = json!({"spec": {"activeDeadlineSeconds": 60}});
    for (name, refusal) in [("a", ""), ("b", "exceeded quota")] {
        fixture.create("pods", pod(name)).await.unwrap();
        let reply = fixture.merge("pods", name, "", deadline.clone());
        assert_reply(reply.await, refusal, &deadline);
    }
}

#[tokio::test]
async fn the_rules_around_pods() {
    let fixture = EngineFixture::start().await;
    let (budgets, ranges) = ("poddisruptionbudgets", "limitranges");
    let limits = |limit: Value| json!({ "limits": [limit] });
    let selector = json!({"matchExpressions": [{"key": "a", "operator": "x"}]});
    for (plural, spec, refusal) in [
        (budgets, json!({"minAvailable": "100%"}), ""),
        (
            budgets,
            json!({"minAvailable": "101%"}),
            "greater than 100%",
        ),
        (
            budgets,
            json!({"unhealthyPodEvictionPolicy": "x"}),
            "Unsupported value",
        ),
        (budgets, json!({ "selector": selector }), "operator"),
        (
            ranges,
            limits(json!({"type": "container"})),
            "limits[0].type",
        ),
        (
            ranges,
            limits(json!({"type": "Pod", "max": {"x": "1"}})),
            "max[x]",
        ),
        (
            "networkpolicies",
            json!({"ingress": [{"ports": [{"port": ""}]}]}),
            "ports[0].port",
        ),
    ] {
        let reply = fixture.create(plural, named("x", spec.clone()));
        assert_reply(reply.await, refusal, &spec);
    }
}

#[tokio::test]
async fn the_resource_version_zero_makes_an_update_unconditional() {
    let fixture = EngineFixture::start().await;
    let mut pod = fixture.create("pods", pod("p")).await.unwrap();
    pod["metadata"]["resourceVersion"] = "0".into();
    pod["metadata"]["labels"]["app"] = "b".into();
    let updated = fixture.update("pods", pod).await.unwrap();
    assert_eq!(updated["metadata"]["labels"]["app"], "b");
}

#[tokio::test]
async fn null_in_a_list_or_map_is_the_zero_value() {
    let fixture = EngineFixture::start().await;
    let container = |text: Value, amount: Value| json!({"name": "c", "image": "app", "args": ["-x", text], "resources": {"requests": {"cpu": amount}}});
    let spec =
        json!({"containers": [container(json!(null), json!(null))], "nodeSelector": {"a": null}});
    let made = fixture.create("pods", named("p", spec)).await.unwrap();
    for field in ["args", "resources"] {
        let expected = container("".into(), "0".into());
        assert_eq!(made["spec"]["containers"][0][field], expected[field]);
    }
    assert_eq!(made["spec"]["nodeSelector"], json!({"a": ""}));
    for (plural, field) in [("configmaps", "data"), ("secrets", "stringData")] {
        let object = json!({"metadata": {"name": "x"}, field: {"a": null}});
        let made = fixture.create(plural, object).await.unwrap();
        assert_eq!(made["data"], json!({"a": ""}));
    }
}
