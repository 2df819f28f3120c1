//! The requests of `kubectl drain` and `describe node` show that a node has tasks besides Pods.

use serde_json::json;
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::params::Params;
use stoa_objects::user::User;
use stoa_registry::authorize::policy;

use super::pods::{pod, write_task};
use super::rig::{EngineFixture, named, task, value};
use crate::call::{EngineReply, RequestVerb};
use crate::engine::ApiEngine;

/// Returns the warnings of a cordon and of a list of the node's Pods, and the condition's message.
async fn mentions(fixture: &EngineFixture, node: &str) -> [String; 3] {
    let cordon = fixture.call("nodes", None, |call| {
        call.verb = RequestVerb::Patch;
        call.name = Some(node.into());
        call.body = RawBody {
            bytes: json!({"spec": {"unschedulable": true}}).to_string().into(),
            media: BodyMediaType::MergePatch,
        };
    });
    let list = fixture.call("pods", None, |call| {
        call.verb = RequestVerb::List;
        call.params = Params::parse(&format!("fieldSelector=spec.nodeName%3D{node}")).unwrap();
    });
    let EngineReply::List(list) = list.await.unwrap() else {
        panic!("no list");
    };
    let shown = fixture.get("nodes", node).await.unwrap();
    let mut conditions = shown["status"]["conditions"].as_array().unwrap().iter();
    let condition = conditions.find(|one| one["type"] == "NonPodTasks");
    let message = condition.and_then(|one| one["message"].as_str());
    [
        value(cordon.await.unwrap()).1.concat(),
        list.warnings.concat(),
        message.unwrap_or_default().to_owned(),
    ]
}

/// Returns the error of the list that `kubectl drain` sends, if there is one.
async fn drain_error(fixture: &EngineFixture, node: &str) -> Option<String> {
    let list = fixture.call("pods", None, |call| {
        call.verb = RequestVerb::List;
        call.params = Params::parse(&format!("fieldSelector=spec.nodeName%3D{node}")).unwrap();
        call.params.is_kubectl_drain = true;
    });
    list.await.err().map(|error| error.message().to_owned())
}

#[tokio::test]
async fn only_a_user_who_may_list_all_tasks_gets_their_number() {
    let mut fixture = EngineFixture::start().await;
    for name in ["a1", "a2"] {
        fixture
            .create("agents", named(name, json!({})))
            .await
            .unwrap();
    }
    fixture.create("pods", pod("p")).await.unwrap();
    for (name, agent) in [("p", "a2"), ("x", "a1"), ("y", "a1"), ("ended", "a1")] {
        if name != "p" {
            fixture.create("tasks", task(name)).await.unwrap();
        }
        write_task(
            &fixture,
            name,
            ("create", "binding"),
            json!({"agent": agent}),
        )
        .await;
    }
    let ended = json!({"status": {"state": "Finished"}});
    write_task(&fixture, "ended", ("patch", "status"), ended).await;
    let expected = "node a1 also runs 2 tasks that are not Pods and request cpus 1. kubectl neither \
                    counts nor drains such tasks; drain them with `stoa drain a1`";
    assert_eq!(mentions(&fixture, "a1").await, [expected; 3]);
    assert_eq!(mentions(&fixture, "a2").await, [""; 3]);
    assert_eq!(drain_error(&fixture, "a1").await.unwrap(), expected);
    assert_eq!(drain_error(&fixture, "a2").await, None);

    let rule = json!({"apiGroups": [""], "resources": ["nodes", "pods"], "verbs": ["*"]});
    fixture.grant("ann", "ClusterRole", json!([rule])).await;
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    fixture.user = User::new("ann", "people");
    let (busy, empty) = (
        mentions(&fixture, "a1").await,
        mentions(&fixture, "a2").await,
    );
    assert_eq!(busy, empty.map(|text| text.replace("a2", "a1")));
    assert!(
        busy[..2].iter().all(|text| text.contains("may also run")),
        "{busy:?}"
    );
    assert_eq!(busy[2], "");
    let error = drain_error(&fixture, "a1").await.unwrap();
    assert!(error.starts_with("node a1 also runs tasks that"), "{error}");
}
