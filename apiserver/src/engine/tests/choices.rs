//! The subresource `choice` of a Task: what it stores, and what it refuses.

use serde_json::{Value, json};
use stoa_objects::status::StatusError;

use super::pods::pod;
use super::rig::{EngineFixture, json_body, named, task};

async fn start(scheduler: &str) -> EngineFixture {
    let fixture = EngineFixture::start().await;
    let spec = json!({"pool": "p", "pools": ["q"], "scheduler": scheduler});
    fixture
        .create("frameworks", named("f", spec))
        .await
        .unwrap();
    fixture.create("tasks", task("x")).await.unwrap();
    fixture
}

async fn choose(fixture: &EngineFixture, name: &str, body: &Value) -> Result<Value, StatusError> {
    let chosen = fixture.object("tasks", |call| {
        call.name = Some(name.into());
        call.subresource = Some("choice".into());
        call.body = json_body(body);
    });
    chosen.await
}

#[tokio::test]
async fn a_choice_is_stored_and_withdrawn_without_changing_the_spec() {
    let fixture = start("External").await;
    let choice = json!({"agent": "a1", "pool": "q", "mayPreempt": true});
    let body = json!({"choice": choice, "attempt": 0});
    let chosen = choose(&fixture, "x", &body).await.unwrap();
    assert_eq!(chosen["status"]["choice"], choice);
    assert_eq!(chosen["metadata"]["generation"], 1);

    let withdrawn = choose(&fixture, "x", &json!({})).await.unwrap();
    assert_eq!(withdrawn["status"]["choice"], Value::Null);
    assert_eq!(withdrawn["status"]["state"], "Pending");
}

#[tokio::test]
async fn a_choice_that_cannot_hold_is_refused() {
    let fixture = start("External").await;
    let choice = json!({"agent": "a1"});
    for (name, body, code) in [
        ("nobody", json!({"choice": choice}), 404),
        ("x", json!({"choice": choice, "uid": "another"}), 409),
        ("x", json!({"choice": choice, "attempt": 1}), 409),
        ("x", json!({"choice": {"agent": ""}}), 422),
        ("x", json!({"choice": {"agent": "a1", "pool": "r"}}), 422),
        ("x", json!({"choice": "a1"}), 400),
        // It would otherwise withdraw the choice.
        ("x", choice.clone(), 400),
    ] {
        let failure = choose(&fixture, name, &body).await.unwrap_err();
        assert_eq!(failure.code(), code, "{body}: {failure}");
    }

    let builtin = start("Builtin").await;
    let body = json!({"choice": choice});
    let failure = choose(&builtin, "x", &body).await.unwrap_err();
    assert!(
        failure.message().contains("scheduler: External"),
        "{failure}"
    );
}

#[tokio::test]
async fn a_pod_keeps_its_choice_and_its_pool_through_an_edit() {
    let fixture = start("External").await;
    let mut object = pod("web");
    object["metadata"]["annotations"] = json!({"stoa.dev/pool": "q"});
    object["spec"]["schedulerName"] = "f".into();
    fixture.create("pods", object).await.unwrap();

    let other_pool = json!({"choice": {"agent": "a1", "pool": "p"}});
    let failure = choose(&fixture, "web", &other_pool).await.unwrap_err();
    assert_eq!(failure.code(), 422);
    let body = json!({"choice": {"agent": "a1"}});
    choose(&fixture, "web", &body).await.unwrap();
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    fixture.merge("pods", "web", "", label).await.unwrap();
    let stored = fixture.get("tasks", "web").await.unwrap();
    let expected = json!({"agent": "a1", "pool": "q"});
    assert_eq!(stored["status"]["choice"], expected);
}
