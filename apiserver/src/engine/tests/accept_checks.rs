//! An accept follows the allocator's verdict, and reports mistakes as other writes do.

use std::collections::{BTreeMap, VecDeque};
use std::future::ready;
use std::sync::Mutex;

use futures::FutureExt;
use serde_json::{Value, json};
use stoa_manifests::accept::{LaunchRefusal, LaunchVerdict, RefusalCause};
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;

use super::offers::offer;
use super::pods::write_task;
use super::rig::{EngineFixture, json_body, named, task, value};

/// Makes a new offer of agent `a1` and accepts it. Returns the warnings.
async fn accept(
    fixture: &EngineFixture,
    body: Value,
    query: &str,
) -> Result<Vec<String>, StatusError> {
    let mut made = offer("");
    made["metadata"] = json!({"generateName": "o-"});
    let made = fixture.create("offers", made).await.unwrap();
    let reply = fixture.call("offers", Some("default"), |call| {
        call.name = made["metadata"]["name"].as_str().map(String::from);
        call.subresource = Some("accept".into());
        call.params = Params::parse(query).unwrap();
        call.body = json_body(&body);
    });
    reply.await.map(|reply| value(reply).1)
}

/// Returns the body that launches a new task with these further fields.
fn launch(mut spec: Value) -> Value {
    spec["command"] = json!(["true"]);
    json!({"tasks": [{"metadata": {"generateName": "t-"}, "spec": spec}]})
}

fn names(all: &[&str]) -> Value {
    json!({"tasks": Vec::from_iter(all.iter().map(|name| json!({"name": name})))})
}

#[tokio::test]
async fn a_verdict_of_an_earlier_epoch_commits_nothing() {
    let fixture = EngineFixture::start().await;
    let epoch = fixture.engine.store().leadership().borrow().epoch;
    let refusal = RefusalCause::OfferEnded.because("the offer is being withdrawn");
    let verdicts = Mutex::new(VecDeque::from([
        LaunchVerdict::Allowed {
            epoch: epoch - 1,
            terms: BTreeMap::new(),
        },
        LaunchVerdict::Unavailable,
        LaunchVerdict::Refused(vec![LaunchRefusal { launch: 0, refusal }]),
    ]));
    let next = move |_| ready(verdicts.lock().unwrap().pop_front().unwrap()).boxed();
    fixture
        .engine
        .allocator
        .connect(Box::new(next), Box::new(|_| ready(None).boxed()));
    fixture.create("tasks", task("x")).await.unwrap();
    let refused = accept(&fixture, names(&["x"]), "").await.unwrap_err();
    assert_eq!(refused.code(), 409, "{refused}");
    assert!(refused.message().ends_with("being withdrawn"), "{refused}");
    let task = fixture.get("tasks", "x").await.unwrap();
    assert_eq!(task["spec"]["agent"], Value::Null);
}

#[tokio::test]
async fn mistakes_are_reported() {
    let fixture = EngineFixture::start().await;
    let mut entry = launch(json!({}));
    entry["tasks"][0]["metadata"]["lables"] = json!({});
    entry["tasks"][0]["reserve"] = json!({});
    for (body, paths) in [
        (json!({"kind": "OfferAcceptance", "task": []}), vec!["task"]),
        (
            launch(json!({"enviroment": {}})),
            vec!["tasks[0].spec.enviroment"],
        ),
        (entry, vec!["tasks[0].reserve", "tasks[0].metadata.lables"]),
    ] {
        let expected = Vec::from_iter(paths.iter().map(|path| format!("unknown field {path:?}")));
        assert_eq!(accept(&fixture, body.clone(), "").await.unwrap(), expected);
        let strict = accept(&fixture, body, "fieldValidation=Strict").await;
        assert_eq!(strict.unwrap_err().code(), 400);
    }
    let small = launch(json!({"resources": {"mem": 128}}));
    let warnings = accept(&fixture, small, "").await.unwrap();
    let expected = "tasks[0]: spec.resources.mem: 128 is 128 bytes";
    assert!(warnings.concat().starts_with(expected), "{warnings:?}");
    let mut both = launch(json!({}));
    both["tasks"][0]["name"] = "x".into();
    fixture.create("tasks", task("x")).await.unwrap();
    let warnings = accept(&fixture, both, "").await.unwrap();
    assert!(warnings[0].starts_with("tasks[0]: metadata and spec are ignored"));
    let bound = fixture.get("tasks", "x").await.unwrap();
    assert_eq!(bound["spec"]["agent"], "a1");
}

#[tokio::test]
async fn an_accept_creates_no_task_in_a_namespace_for_pods() {
    let fixture = EngineFixture::start().await;
    let closed = json!({"metadata": {"labels": {"stoa.dev/pods-only": "true"}}});
    fixture
        .patch("namespaces", "default", "merge-patch", &closed)
        .await
        .unwrap();
    let refused = accept(&fixture, launch(json!({})), "").await.unwrap_err();
    assert!(refused.message().contains("runs only Pods"), "{refused}");
}

async fn create_member(fixture: &EngineFixture, name: &str) {
    let mut member = task(name);
    member["spec"]["group"] = "g".into();
    fixture.create("tasks", member).await.unwrap();
}

async fn with_group(placement: &str) -> EngineFixture {
    let fixture = EngineFixture::start().await;
    let tasks = ["a", "b"].map(|name| json!({"name": name, "spec": {"command": ["true"]}}));
    let group = json!({"framework": "f", "placement": placement, "tasks": tasks});
    fixture
        .create("taskgroups", named("g", group))
        .await
        .unwrap();
    create_member(&fixture, "g-a").await;
    fixture
}

#[tokio::test]
async fn a_group_starts_as_a_whole_and_a_failed_member_alone() {
    let fixture = with_group("Spread").await;
    for is_created in [false, true] {
        if is_created {
            create_member(&fixture, "g-b").await;
        }
        let refused = accept(&fixture, names(&["g-a"]), "").await.unwrap_err();
        assert!(refused.message().contains("but g-b would not"), "{refused}");
    }
    accept(&fixture, names(&["g-a", "g-b"]), "").await.unwrap();
    let again = json!({"status": {"state": "Pending", "attempt": 1}});
    write_task(&fixture, "g-b", ("patch", "status"), again).await;
    accept(&fixture, names(&["g-b"]), "").await.unwrap();
}

#[tokio::test]
async fn a_transaction_starts_a_group_on_several_agents() {
    for (placement, is_allowed) in [("Spread", true), ("SameAgent", false)] {
        let fixture = with_group(placement).await;
        create_member(&fixture, "g-b").await;
        let mut operations = Vec::new();
        for (agent, member) in [("a1", "g-a"), ("a2", "g-b")] {
            let mut made = offer(agent);
            made["spec"]["agent"] = agent.into();
            fixture.create("offers", made).await.unwrap();
            operations.push(json!({
                "apiVersion": "stoa.dev/v1", "resource": "offers", "namespace": "default",
                "name": agent, "verb": "create", "subresource": "accept", "body": names(&[member]),
            }));
        }
        let outcome = fixture.transaction(json!({"operations": operations})).await;
        assert_eq!(outcome.is_ok(), is_allowed, "{outcome:?}");
    }
}
