//! How the server validates an update to a group, and how its members are updated.

use serde_json::{Value, json};
use stoa_objects::user::User;

use super::rig::EngineFixture;

fn group() -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
        "spec": {"framework": "f", "tasks": [{"name": "a", "spec": {"command": ["true"]}}]},
    })
}

#[tokio::test]
async fn placement_is_immutable_once_members_have_run() {
    let fixture = EngineFixture::start().await;
    fixture.create("taskgroups", group()).await.unwrap();
    let placement = |placement: &str| json!({"spec": {"placement": placement}});
    let phase = |phase: &str| json!({"status": {"phase": phase}});
    fixture
        .merge("taskgroups", "g", "", placement("SameAgent"))
        .await
        .unwrap();
    fixture
        .merge("taskgroups", "g", "status", phase("Pending"))
        .await
        .unwrap();
    fixture
        .merge("taskgroups", "g", "", placement("Spread"))
        .await
        .unwrap();
    fixture
        .merge("taskgroups", "g", "status", phase("Running"))
        .await
        .unwrap();
    let refused = fixture.merge("taskgroups", "g", "", placement("SameAgent"));
    let refused = refused.await.unwrap_err();
    assert_eq!(refused.code(), 422);
    assert!(
        refused.message().contains("create another group"),
        "{}",
        refused.message()
    );
}

fn rewrite(spec: &Value) -> Value {
    json!({"operations": [{
        "apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "name": "t",
        "verb": "patch", "subresource": "member", "body": {"spec": spec},
    }]})
}

#[tokio::test]
async fn a_member_has_only_the_fields_of_its_entry() {
    let fixture = EngineFixture::start().await;
    let task = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
        "spec": {
            "framework": "f", "command": ["true"], "env": {"A": "1", "B": "2"},
            "resources": {"cpus": "1", "gpus": "1"}, "retry": {"maxAttempts": 2}, "killed": true,
        },
    });
    fixture.create("tasks", task).await.unwrap();
    let wanted = json!({"command": ["false"], "env": {"B": "3"}, "resources": {"cpus": "2"}});
    let by_user = fixture.transaction(rewrite(&wanted)).await;
    assert_eq!(by_user.unwrap_err().code(), 404);
    let result = fixture
        .transaction_as(User::controllers(), rewrite(&wanted))
        .await
        .unwrap();
    let spec = &result["results"][0]["spec"];
    assert_eq!(spec["framework"], "f");
    assert_eq!(spec["killed"], true);
    assert_eq!(spec["env"], json!({"B": "3"}));
    assert_eq!(spec["resources"], json!({"cpus": "2"}));
    assert_eq!(
        (&spec["command"], &spec["retry"]),
        (&json!(["false"]), &Value::Null)
    );
}

/// When a user changes the group, the namespace's defaults and limits still apply to its members.
#[tokio::test]
async fn a_rewritten_member_is_defaulted_and_validated_like_a_new_one() {
    let fixture = EngineFixture::start().await;
    let limits =
        json!([{"type": "Task", "max": {"mem": "1Gi"}, "defaultRequest": {"cpus": "100m"}}]);
    let range = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "r"},
                       "spec": {"limits": limits}});
    fixture.create("limitranges", range).await.unwrap();
    let task = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
        "spec": {"framework": "f", "command": ["true"]},
    });
    let made = fixture.create("tasks", task).await.unwrap();
    let follow = |entry: Value| fixture.transaction_as(User::controllers(), rewrite(&entry));
    let urgent = json!({"command": ["true"], "priority": 3});
    let result = follow(urgent).await.unwrap();
    let spec = &result["results"][0]["spec"];
    assert_eq!(spec["priority"], 3);
    for field in ["resources", "limits"] {
        assert_eq!(spec[field], made["spec"][field], "{field}");
    }
    let large = json!({"command": ["true"], "limits": {"mem": "2Gi"}});
    let failure = follow(large).await.unwrap_err();
    assert!(failure.message().contains("maximum mem usage"), "{failure}");
}
