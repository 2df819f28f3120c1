//! The server rejects pool guarantees that cannot be met.

use serde_json::{Value, json};

use super::rig::EngineFixture;

fn pool(name: &str, quota: &Value) -> Value {
    json!({"apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": {"name": name},
           "spec": {"quota": quota}})
}

#[tokio::test]
async fn a_promise_that_cannot_be_kept_is_refused_with_the_arithmetic() {
    let rig = EngineFixture::start().await;
    let cpus = |cpus: &str| json!({"guarantees": {"cpus": cpus}});
    // No agents are known yet.
    rig.create("resourcepools", pool("eng", &cpus("4")))
        .await
        .unwrap();
    rig.create("resourcepools", pool("eng.a", &cpus("3")))
        .await
        .unwrap();
    let limits = json!({"limits": {"cpus": "2"}});
    rig.create("resourcepools", pool("ops", &limits))
        .await
        .unwrap();
    let agent = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "n1"}, "spec": {}});
    rig.create("agents", agent).await.unwrap();
    let status = json!({"status": {"phase": "Ready", "allocatable": {"cpus": "8"}}});
    rig.merge("agents", "n1", "status", status).await.unwrap();
    for (name, quota, expected) in [
        (
            "eng.b",
            cpus("2"),
            "the pools directly below eng are guaranteed 5 cpus together (eng.a 3 + eng.b 2), but \
             eng itself only 4",
        ),
        (
            "ops.x",
            cpus("3"),
            "the pools directly below ops are guaranteed 3 cpus together (ops.x 3), but the limit \
             of ops is 2",
        ),
        (
            "big",
            cpus("5"),
            "all pools are guaranteed 9 cpus together (big 5 + eng 4), but all agents together have 8",
        ),
        ("..", cpus("1"), "metadata.name"),
        (".a", cpus("1"), "metadata.name"),
        ("a..b", cpus("1"), "metadata.name"),
    ] {
        let refused = rig.create("resourcepools", pool(name, &quota)).await;
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), 422, "{name}: {}", refused.message());
        let message = refused.message();
        assert!(message.contains(expected), "{name}: {message}");
    }
    let forced = json!({"guarantees": {"cpus": "5"}, "force": true});
    rig.create("resourcepools", pool("big", &forced))
        .await
        .unwrap();
    // A parent cannot take back what is guaranteed to its children; an existing overcommitment may
    // be reduced.
    let patch = |cpus: &str| json!({"spec": {"quota": {"guarantees": {"cpus": cpus}}}});
    let refused = rig.merge("resourcepools", "eng", "", patch("2")).await;
    assert_eq!(refused.unwrap_err().code(), 422);
    rig.merge("resourcepools", "eng.a", "", patch("2"))
        .await
        .unwrap();
    rig.merge("resourcepools", "eng", "", patch("2"))
        .await
        .unwrap();
}

#[tokio::test]
async fn numbers_below_nothing_are_refused_and_change_nothing() {
    let rig = EngineFixture::start().await;
    let priced = json!({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
                        "spec": {"framework": "f", "command": ["true"], "bid": -1}});
    let weighted = json!({"apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": {"name": "p"},
                          "spec": {"weight": -1}});
    for (resource, object, field) in [
        ("tasks", priced, "spec.bid"),
        ("resourcepools", weighted, "spec.weight"),
    ] {
        let refused = rig.create(resource, object).await.unwrap_err();
        assert_eq!(refused.code(), 422, "{}", refused.message());
        assert!(refused.message().contains(field), "{}", refused.message());
    }
}
