//! Runs the whole service against a fake server, and checks that every transaction is guarded by
//! the Lease.

use std::time::Duration;

use http::{Method, Request, Response};
use http_body_util::BodyExt;
use kube::client::Body;
use serde_json::{Value, json};
use stoa_manifests::bundle::{Transaction, TransactionGuard, TransactionTarget};

use super::*;
use crate::object_cache::RESOURCE_TYPES;

/// The resourceVersion that the server assigns to every write, including the Lease.
const VERSION: &str = "7";

/// The initial objects: a framework without a status, which the core must write, and an expired
/// Event, which the sweeper must delete.
fn initial_objects(path: &str) -> Option<Value> {
    match path.rsplit_once('/')? {
        ("/apis/stoa.dev/v1", "frameworks") => Some(json!([{
            "apiVersion": "stoa.dev/v1", "kind": "Framework",
            "metadata": { "name": "f", "namespace": "default", "uid": "u", "resourceVersion": "3" },
            "spec": { "pool": "p" },
        }])),
        ("/api/v1", "events") => Some(json!([{
            "apiVersion": "v1", "kind": "Event", "involvedObject": {},
            "metadata": {
                "name": "e", "namespace": "default", "uid": "v", "resourceVersion": "4",
                "creationTimestamp": "2020-01-01T00:00:00Z",
            },
        }])),
        (_, plural)
            if RESOURCE_TYPES
                .iter()
                .any(|resource_type| resource_type.plural == plural) =>
        {
            Some(json!([]))
        }
        _other => None,
    }
}

async fn response(
    request: Request<Body>,
    sent: mpsc::UnboundedSender<Transaction>,
) -> (u16, Value) {
    if request.method() == Method::POST {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let transaction: Transaction = serde_json::from_slice(&body).unwrap();
        let result = json!({ "metadata": { "resourceVersion": VERSION } });
        let results = vec![result; transaction.operations.len()];
        // The test may already have finished.
        sent.send(transaction).ok();
        let response = json!({
            "apiVersion": "stoa.dev/v1", "kind": "TransactionResult",
            "revision": VERSION, "results": results,
        });
        return (200, response);
    }
    if request.uri().query().unwrap_or_default().contains("watch") {
        return std::future::pending().await;
    }
    if request.uri().path().ends_with("/heartbeats") {
        return (200, json!({ "epoch": 4, "leadingMs": 0, "items": [] }));
    }
    match initial_objects(request.uri().path()) {
        Some(items) => {
            let metadata = json!({ "resourceVersion": "5" });
            let list =
                json!({ "apiVersion": "v1", "kind": "List", "metadata": metadata, "items": items });
            (200, list)
        }
        None => {
            let status = json!({
                "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": 404,
                "reason": "NotFound", "message": "not served here",
            });
            (404, status)
        }
    }
}

fn server() -> (Client, mpsc::UnboundedReceiver<Transaction>) {
    let (sent, seen) = mpsc::unbounded_channel();
    let service = tower::service_fn(move |request: Request<Body>| {
        let sent = sent.clone();
        async move {
            let (code, body) = response(request, sent).await;
            let response = Response::builder().status(code);
            Ok::<_, std::io::Error>(
                response
                    .body(Body::from(body.to_string().into_bytes()))
                    .unwrap(),
            )
        }
    });
    (Client::new(service, "default"), seen)
}

#[tokio::test]
async fn every_write_is_guarded_by_the_epoch_and_the_lease_of_the_run() {
    let (client, mut seen) = server();
    let shutdown = CancellationToken::new();
    let service = Service::new(Options::new(client, 4)).run(shutdown.clone());
    let service = tokio::spawn(service);
    let mut next = async || {
        let next = tokio::time::timeout(Duration::from_secs(20), seen.recv());
        next.await.expect("another transaction").unwrap()
    };
    let first = next().await;
    assert_eq!(first.guards, [TransactionGuard::Epoch(4)]);
    assert_eq!(first.operations[0].target.resource, "leases");
    let lease = TransactionTarget {
        api_version: "coordination.k8s.io/v1".to_owned(),
        resource: "leases".to_owned(),
        namespace: Some("kube-system".to_owned()),
        name: "stoa-controllers".to_owned(),
    };
    let guards = [
        TransactionGuard::Epoch(4),
        TransactionGuard::Exists(lease, Some(VERSION.to_owned())),
    ];
    let mut awaited = vec!["frameworks", "events"];
    let all_written = async {
        while !awaited.is_empty() {
            let transaction = next().await;
            assert_eq!(transaction.guards, guards, "{transaction:?}");
            for operation in &transaction.operations {
                awaited.retain(|resource| *resource != operation.target.resource);
            }
        }
    };
    let outcome = tokio::time::timeout(Duration::from_secs(20), all_written).await;
    assert!(outcome.is_ok(), "not written: {awaited:?}");
    shutdown.cancel();
    assert_eq!(service.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn clock_step_restarts_the_run_with_the_new_time() {
    let (client, mut seen) = server();
    let options = Options::new(client, 4);
    let shutdown = CancellationToken::new();
    let run = run_once(
        &options,
        MonotonicClock::ahead_of_wall_clock(Span::from_ms(7_200_000)),
        &shutdown,
    );
    let end = tokio::time::timeout(Duration::from_secs(20), run).await;
    assert_eq!(
        end.expect("the run ends by itself"),
        Ok(ControllerExit::ClockStepped)
    );
    // The run acquired its fence, but wrote nothing based on the stale clock.
    let written = seen.recv().await.unwrap();
    assert_eq!(written.operations[0].target.resource, "leases");
}

#[tokio::test]
async fn a_panic_in_a_background_task_ends_the_term() {
    let (client, _seen) = server();
    let clock = MonotonicClock::start();
    let now = crate::txn::format_micro_time(0);
    let raised = Fence::acquire(&client, 4, request_id(1, 4, BatchId(0)), &now).await;
    let mut runner = ControllerLoop::start(Options::new(client, 4), clock, 1, raised.ok().unwrap());
    runner.tasks.spawn(async { panic!("a bug in a watch") });
    let shutdown = CancellationToken::new();
    let ended = tokio::time::timeout(Duration::from_secs(20), runner.run(&shutdown)).await;
    let error = ended.expect("the term ends").unwrap_err();
    assert!(error.to_string().contains("a bug in a watch"), "{error}");
}
