//! Runs a session's writes against a real API server.

use std::time::Duration;

use kube::api::PostParams;
use stoa_apiserver::{Options, Service};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;

const NAMESPACE: &str = "default";

/// Stores the tasks `a` and `b`, each with the updates `1` and `2`, and acknowledges updates in one
/// batch. Returns the updates that each task has left.
async fn acknowledge(updates: &[(&str, &str)]) -> Vec<Value> {
    let dir = tempfile::tempdir().unwrap();
    let loopback = "127.0.0.1:0".parse().unwrap();
    let options = Options {
        data_dir: dir.path().join("data"),
        listen: loopback,
        peer_listen: loopback,
        ..Options::default()
    };
    let (service, handle) = Service::start(options).await.unwrap();
    let stop = CancellationToken::new();
    let _stop_on_panic = stop.clone().drop_guard();
    tokio::spawn(service.run(stop));
    let mut leadership = handle.leadership();
    let led = tokio::time::timeout(
        Duration::from_secs(60),
        leadership.wait_for(|now| now.local),
    );
    drop(led.await.unwrap().unwrap());

    let client = handle.client();
    let tasks = Api::<Task>::namespaced(client.clone(), NAMESPACE);
    for name in ["a", "b"] {
        let task =
            json!({"metadata": {"name": name}, "spec": {"framework": "f", "command": ["true"]}});
        let task: Task = serde_json::from_value(task).unwrap();
        tasks.create(&PostParams::default(), &task).await.unwrap();
        let patch = Patch::Merge(json!({"status": {"updates": [{"uuid": "1"}, {"uuid": "2"}]}}));
        tasks
            .patch_status(name, &PatchParams::default(), &patch)
            .await
            .unwrap();
    }

    let (sender, writes) = mpsc::channel(updates.len());
    for (task, uuid) in updates {
        sender
            .try_send(SessionWrite::Dequeue(removal(task, uuid)))
            .unwrap();
    }
    drop(sender);
    let (subresources, frameworks) = (
        SubresourceClient::new(client.clone(), NAMESPACE),
        Api::namespaced(client, NAMESPACE),
    );
    run_writes(subresources, tasks.clone(), frameworks, writes).await;

    let mut left = Vec::new();
    for name in ["a", "b"] {
        left.push(json!(
            tasks.get(name).await.unwrap().status.unwrap().updates
        ));
    }
    left
}

#[tokio::test]
async fn one_batch_removes_updates_in_order() {
    let left = acknowledge(&[("a", "1"), ("b", "1"), ("a", "2")]).await;
    assert_eq!(left, [json!([]), json!([{"uuid": "2"}])]);
}

#[tokio::test]
async fn invalid_acknowledgements_do_not_fail_the_others() {
    let left = acknowledge(&[("a", "1"), ("gone", "1"), ("b", "unknown"), ("b", "1")]).await;
    assert_eq!(left, [json!([{"uuid": "2"}]), json!([{"uuid": "2"}])]);
}

#[tokio::test]
async fn a_batch_waits_for_more_removals_until_it_is_full() {
    let (sender, mut removals) = mpsc::channel(1);
    tokio::spawn(async move {
        for _ in 0..=BATCH_MAX {
            sender.send(removal("a", "1")).await.unwrap();
        }
    });
    for expected in [Some(BATCH_MAX), Some(1), None] {
        let batch = next_batch(&mut removals, Duration::from_secs(60)).await;
        assert_eq!(batch.as_ref().map(Vec::len), expected);
    }
}

fn removal(task: &str, uuid: &str) -> Dequeue {
    Dequeue {
        task: task.to_owned(),
        list: "updates",
        field: "uuid",
        value: uuid.to_owned(),
        _pending: TaskTracker::new().token(),
    }
}
