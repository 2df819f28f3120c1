//! Lists with `omitHealthy`.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use stoa_objects::{keys, object};
use stoa_store::TxnOp;

use super::field_indexes::write;
use super::rig::EngineFixture;

async fn put_pod(fixture: &EngineFixture, name: &str, status: Value) {
    let metadata = json!({"name": name, "namespace": "default"});
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": {}, "status": status});
    let key = keys::object("", "pods", Some("default"), name);
    let value = object::encode(&pod);
    write(fixture, vec![TxnOp::Put { key, value }]).await;
}

fn ready() -> Value {
    json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})
}

#[tokio::test]
async fn the_list_follows_the_health_of_each_pod() {
    let fixture = EngineFixture::start().await;
    put_pod(&fixture, "done", json!({"phase": "Succeeded"})).await;
    put_pod(&fixture, "failed", json!({"phase": "Failed"})).await;
    put_pod(&fixture, "ready", ready()).await;
    put_pod(&fixture, "starting", json!({"phase": "Pending"})).await;
    let names = async |query: &str| fixture.list("pods", query).await.unwrap().names();
    assert_eq!(names("omitHealthy=true").await, ["failed", "starting"]);

    put_pod(&fixture, "ready", json!({"phase": "Failed"})).await;
    put_pod(&fixture, "starting", ready()).await;
    let page = fixture
        .list("pods", "omitHealthy=true&limit=1")
        .await
        .unwrap();
    assert_eq!(
        (page.names(), page.remaining),
        (vec!["failed".to_owned()], None)
    );
    let rest = format!("omitHealthy=true&continue={}", page.continue_.unwrap());
    assert_eq!(names(&rest).await, ["ready"]);

    let refusal = fixture.list("configmaps", "omitHealthy=true").await;
    assert_eq!(refusal.unwrap_err().code(), 400);
}

#[tokio::test]
async fn a_restarted_pod_is_omitted_once_it_has_run_long_enough() {
    let fixture = EngineFixture::start().await;
    let restart: Timestamp = "2030-01-01T00:00:00Z".parse().unwrap();
    let mut status = ready();
    status["containerStatuses"] = json!([{
        "name": "a", "restartCount": 1, "state": {"running": {"startedAt": restart.to_string()}},
        "lastState": {"terminated": {"exitCode": 1, "finishedAt": restart.to_string()}},
    }]);
    put_pod(&fixture, "a", status).await;

    let engine = &fixture.engine;
    let pods = engine.registry().by_plural("", "pods").unwrap();
    let view = engine.store().view();
    for (seconds, expected) in [(1, 1), (59, 1), (60, 0)] {
        let now = restart + SignedDuration::from_secs(seconds);
        let listed = engine.health.listed_keys(&view, &pods, None, now).await;
        assert_eq!(listed.unwrap().len(), expected, "{seconds}");
    }
}
