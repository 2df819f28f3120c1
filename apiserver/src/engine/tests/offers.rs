//! An offer can be accepted only once, and a refused accept changes nothing.

use std::future::ready;

use futures::FutureExt;
use serde_json::{Value, json};
use stoa_manifests::accept::{LaunchRefusal, LaunchVerdict, RefusalCause};

use super::rig::{EngineFixture, task};

pub(super) fn offer(name: &str) -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Offer", "metadata": {"name": name},
        "spec": {"framework": "f", "pool": "p", "agent": "a1", "resources": {"cpus": "1", "mem": "1Gi"},
                 "expiresAt": "2026-01-01T00:01:00.000000Z"},
    })
}

#[tokio::test]
async fn accepting_binds_once() {
    let fixture = EngineFixture::start().await;
    let made = fixture.create("offers", offer("o")).await.unwrap();
    assert_eq!(made["status"]["phase"], "Open");
    let waiting = fixture.create("tasks", task("x")).await.unwrap();
    let accepted = fixture
        .respond_to_offer(
            "o",
            "accept",
            json!({"tasks": [
                {"name": "x", "resourceVersion": waiting["metadata"]["resourceVersion"]},
                {"metadata": {"generateName": "y-"}, "spec": {"command": ["true"], "resources": {"cpus": "0.5"}}},
            ]}),
        )
        .await
        .unwrap();
    assert_eq!(accepted["status"]["phase"], "Accepted");
    assert_eq!(
        accepted["status"]["launched"][0]["uid"],
        waiting["metadata"]["uid"]
    );
    let bound = fixture
        .list(
            "tasks",
            "fieldSelector=spec.agent%3Da1,status.state%3DStaging",
        )
        .await
        .unwrap();
    assert_eq!(bound.names().len(), 2);
    let again = fixture
        .respond_to_offer("o", "accept", json!({"tasks": []}))
        .await
        .unwrap_err();
    assert_eq!((again.code(), again.reason()), (409, "Conflict"));
    assert_eq!(
        fixture
            .respond_to_offer("o", "decline", json!({}))
            .await
            .unwrap_err()
            .code(),
        409
    );
}

#[tokio::test]
async fn a_rejected_accept_changes_nothing() {
    let fixture = EngineFixture::start().await;
    fixture.create("offers", offer("o")).await.unwrap();
    fixture.create("tasks", task("x")).await.unwrap();
    let refuse = |_| {
        let refusal = RefusalCause::Invalid.because("it does not fit");
        ready(LaunchVerdict::Refused(vec![LaunchRefusal {
            launch: 0,
            refusal,
        }]))
        .boxed()
    };
    let no_scores = |_: crate::ScoreRequest<'_>| ready(None).boxed();
    fixture
        .engine
        .allocator
        .connect(Box::new(refuse), Box::new(no_scores));
    let large = json!({"metadata": {"name": "z"}, "spec": {"command": ["true"], "resources": {"cpus": "4"}}});
    for (body, code) in [
        (json!({"tasks": [{"name": "nobody"}]}), 404),
        (
            json!({"tasks": [{"name": "x", "resourceVersion": "1"}]}),
            409,
        ),
        (json!({"tasks": [{"name": "x"}, {"name": "x"}]}), 422),
        (json!({"tasks": [{"name": "x"}, large]}), 422),
        (json!({"tasks": [{}]}), 422),
        (json!({"tasks": 5}), 400),
        (json!([]), 400),
    ] {
        let failure = fixture
            .respond_to_offer("o", "accept", body.clone())
            .await
            .unwrap_err();
        assert_eq!(failure.code(), code, "{body}: {failure}");
    }
    assert_eq!(fixture.get("tasks", "z").await.unwrap_err().code(), 404);
    assert_eq!(
        fixture.get("tasks", "x").await.unwrap()["status"]["state"],
        "Pending"
    );
    let declined = fixture
        .respond_to_offer("o", "decline", json!({"refuseSeconds": -1}))
        .await
        .unwrap();
    assert_eq!(
        declined["status"],
        json!({"phase": "Declined", "refuseSeconds": 5.0})
    );
}

#[tokio::test]
async fn a_mesos_framework_accepts_several_offers_for_one_of_its_pools() {
    let fixture = EngineFixture::start().await;
    let framework = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Framework", "metadata": {"name": "m"},
        "spec": {"pool": "p", "pools": ["q"], "scheduler": "External", "mesos": {}},
    });
    let framework = fixture.create("frameworks", framework).await.unwrap();
    for name in ["o1", "o2"] {
        let mut offer = offer(name);
        offer["spec"]["framework"] = "m".into();
        offer["spec"]["pool"] = "q".into();
        fixture.create("offers", offer).await.unwrap();
    }
    let spec = json!({"command": ["true"], "resources": {"cpus": "2"}});
    let task = json!({"metadata": {"name": "t"}, "spec": spec});
    let body = json!({"tasks": [task], "offers": ["o2"]});
    let accepted = fixture
        .respond_to_offer("o1", "accept", body)
        .await
        .unwrap();
    assert_eq!(accepted["status"]["accepted"]["cpus"], "2");
    let other = fixture.get("offers", "o2").await.unwrap();
    assert_eq!(other["status"]["acceptedWith"], "o1");
    let bound = fixture.get("tasks", "t").await.unwrap();
    assert_eq!(bound["spec"]["pool"], "q");
    let owner = &bound["metadata"]["ownerReferences"][0];
    assert_eq!(owner["uid"], framework["metadata"]["uid"]);
    assert_eq!(bound["metadata"].get("managedFields"), None);
}

#[tokio::test]
async fn concurrent_accepts() {
    let fixture = EngineFixture::start().await;
    for round in 0..5 {
        let name = format!("o{round}");
        fixture.create("offers", offer(&name)).await.unwrap();
        let mut object = task(&format!("t{round}"));
        object["spec"]["resources"] = json!({"cpus": "1"});
        fixture.create("tasks", object).await.unwrap();
        let body = json!({"tasks": [{"name": format!("t{round}")}]});
        let (one, two) = futures::join!(
            fixture.respond_to_offer(&name, "accept", body.clone()),
            fixture.respond_to_offer(&name, "accept", body.clone())
        );
        assert!(one.is_ok() != two.is_ok(), "exactly one wins");
    }
}

#[tokio::test]
async fn users_cannot_bind_tasks_directly() {
    let fixture = EngineFixture::start().await;
    let mut bound = task("x");
    bound["spec"]["agent"] = json!("a1");
    let failure = fixture.create("tasks", bound).await.unwrap_err();
    assert_eq!(failure.code(), 422);
    assert!(
        failure.message().contains("spec.agent: Forbidden"),
        "{failure}"
    );
}
