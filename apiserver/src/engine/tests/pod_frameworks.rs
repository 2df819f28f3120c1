//! An external framework launches the Pods that name it. Its new fields are validated.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::authorize::policy;

use super::offers::offer;
use super::pods::pod;
use super::rig::{EngineFixture, json_body, named};
use crate::engine::ApiEngine;
use crate::reconcilers::tests::spawn_pod_framework_reconciler;

fn external() -> Value {
    named("f", json!({"pool": "p", "scheduler": "External"}))
}

async fn create_pod(fixture: &EngineFixture, name: &str, annotations: Value) {
    let mut object = pod(name);
    object["metadata"]["annotations"] = annotations;
    object["spec"]["schedulerName"] = "f".into();
    object["spec"]["containers"][0]["resources"] = json!({});
    fixture.create("pods", object).await.unwrap();
}

/// Returns the framework of a Pod's Task, followed by `gated` if it is.
async fn assignment(fixture: &EngineFixture, name: &str) -> String {
    let spec = fixture.get("tasks", name).await.unwrap()["spec"].take();
    let gated = if spec["pod"]["gated"] == true {
        " gated"
    } else {
        ""
    };
    format!("{}{gated}", spec["framework"].as_str().unwrap())
}

async fn launch(fixture: &EngineFixture, names: &[&str]) -> Result<Value, StatusError> {
    fixture
        .create("offers", offer(&names.concat()))
        .await
        .unwrap();
    let tasks = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
    fixture
        .respond_to_offer(&names.concat(), "accept", json!({"tasks": tasks}))
        .await
}

#[tokio::test]
async fn a_framework_launches_a_pod_by_name() {
    let fixture = EngineFixture::start().await;
    fixture.create("frameworks", external()).await.unwrap();
    create_pod(&fixture, "x", json!({})).await;
    assert_eq!(assignment(&fixture, "x").await, "f");
    launch(&fixture, &["x"]).await.unwrap();
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    let bound = fixture.merge("pods", "x", "", label).await.unwrap();
    assert_eq!(bound["spec"]["nodeName"], "a1");
    assert_eq!(assignment(&fixture, "x").await, "f");

    create_pod(&fixture, "y", json!({"stoa.dev/pool": "q"})).await;
    let refused = launch(&fixture, &["y"]).await.unwrap_err();
    assert!(
        refused.message().contains("the offer is for pool"),
        "{refused}"
    );

    let mut gated = pod("z");
    gated["spec"]["schedulerName"] = "f".into();
    gated["spec"]["schedulingGates"] = json!([{"name": "later"}]);
    fixture.create("pods", gated).await.unwrap();
    assert_eq!(launch(&fixture, &["z"]).await.unwrap_err().code(), 409);
}

#[tokio::test]
async fn a_gang_of_pods_is_launched_as_a_whole() {
    let fixture = EngineFixture::start().await;
    fixture.create("frameworks", external()).await.unwrap();
    for name in ["x", "y"] {
        let gang = json!({"stoa.dev/gang-name": "g", "stoa.dev/gang-size": "2"});
        create_pod(&fixture, name, gang).await;
    }
    let refused = launch(&fixture, &["x"]).await.unwrap_err();
    assert!(
        refused.message().contains("the 2 Pods of gang g"),
        "{refused}"
    );
    launch(&fixture, &["x", "y"]).await.unwrap();
}

#[tokio::test]
async fn a_binding_gives_the_pod_to_the_allocator() {
    let fixture = EngineFixture::start().await;
    create_pod(&fixture, "early", json!({})).await;
    assert_eq!(assignment(&fixture, "early").await, "pods.default gated");
    fixture.create("frameworks", external()).await.unwrap();
    create_pod(&fixture, "late", json!({})).await;
    for name in ["early", "late"] {
        let bound = fixture.object("pods", |call| {
            call.name = Some(name.into());
            call.subresource = Some("binding".into());
            call.body = json_body(&json!({"metadata": {"name": name}, "target": {"name": "a1"}}));
        });
        bound.await.unwrap();
        assert_eq!(assignment(&fixture, name).await, "pods.default");
    }
}

#[tokio::test]
async fn waiting_pods_follow_a_framework_that_comes_and_goes() {
    let fixture = &EngineFixture::start().await;
    let reconciler = spawn_pod_framework_reconciler(&fixture.engine);
    let wait_for = |expected: &'static str| {
        tokio::time::timeout(Duration::from_secs(30), async move {
            let store = fixture.engine.store();
            let mut changes = store.changes(store.view().revision()).unwrap();
            while assignment(fixture, "x").await != expected {
                changes.next().await.unwrap();
            }
        })
    };
    create_pod(fixture, "x", json!({})).await;
    fixture.create("frameworks", external()).await.unwrap();
    wait_for("f").await.unwrap();
    let builtin = json!({"spec": {"scheduler": "Builtin"}});
    fixture.merge("frameworks", "f", "", builtin).await.unwrap();
    wait_for("pods.default gated").await.unwrap();
    reconciler.abort();
}

#[tokio::test]
async fn tolerations_and_demand_are_validated() {
    let fixture = EngineFixture::start().await;
    let demand =
        |demand| json!({"pool": "p", "pools": ["q"], "scheduler": "External", "demand": demand});
    let minimum = |pool| json!({"pool": pool, "anyOf": [{"cpus": 1}]});
    let keyless = json!([{"key": "", "value": "v"}]);
    for (plural, spec, expected) in [
        (
            "frameworks",
            demand(json!({"tasks": {"size": {"ports": "80"}}})),
            "size.ports: Forbidden",
        ),
        (
            "frameworks",
            json!({"pool": "p", "tolerations": keyless}),
            "spec.tolerations[0].operator",
        ),
        (
            "resourcepools",
            json!({"tolerations": keyless}),
            "spec.tolerations[0].operator",
        ),
        (
            "resourcepools",
            json!({"frameworkDemand": {"size": {}}}),
            "spec.frameworkDemand.size: Required",
        ),
        (
            "frameworks",
            demand(json!({"tasks": {"size": {"cpus": 0}}})),
            "spec.demand.tasks.size: Required",
        ),
        (
            "frameworks",
            demand(json!({"requested": {"size": {"cpus": -1}}})),
            "spec.demand.requested.size.cpus",
        ),
        (
            "frameworks",
            demand(json!({"poolMinimums": [minimum("r")]})),
            "poolMinimums[0].pool: Invalid",
        ),
        (
            "frameworks",
            demand(json!({"poolMinimums": [minimum("q"), minimum("q")]})),
            "[1].pool: Duplicate",
        ),
    ] {
        let refused = fixture.create(plural, named("x", spec)).await.unwrap_err();
        assert!(refused.message().contains(expected), "{refused}");
    }
    let valid =
        json!({"tasks": {"size": {"cpu": 1}}, "poolMinimums": [minimum("p"), minimum("q")]});
    fixture
        .create("frameworks", named("x", demand(valid)))
        .await
        .unwrap();
}

#[tokio::test]
async fn tolerations_of_a_framework_need_the_permission_to_create_tasks() {
    let mut fixture = EngineFixture::start().await;
    for (user, resources) in [
        ("ann", json!(["frameworks"])),
        ("bob", json!(["frameworks", "tasks"])),
    ] {
        let rule = json!({"apiGroups": ["stoa.dev"], "resources": resources, "verbs": ["*"]});
        fixture.grant(user, "Role", json!([rule])).await;
    }
    fixture.create("frameworks", external()).await.unwrap();
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    let tolerate = json!({"spec": {"tolerations": [{"operator": "Exists"}]}});
    for (user, patch, code) in [
        ("ann", &tolerate, 403),
        ("bob", &tolerate, 200),
        ("ann", &json!({"spec": {"offerTimeout": "1m"}}), 200),
    ] {
        fixture.user = User::new(user, "people");
        let outcome = fixture.merge("frameworks", "f", "", patch.clone()).await;
        assert_eq!(
            outcome.map_or_else(|own| own.code(), |_| 200),
            code,
            "{user}"
        );
    }
}
