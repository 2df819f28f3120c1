//! Transaction tests against a scripted server.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http::Response;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::*;
use crate::transaction::PATH;

/// What a server does with one attempt.
#[derive(Clone, Copy, Debug)]
enum ScriptedReply {
    Applied,
    Status(u16),
    /// The response is cut off halfway.
    Torn,
}

/// Returns a client for a scripted server, and the requests that the server received.
fn server(script: &[ScriptedReply]) -> (kube::Client, Arc<Mutex<Vec<Value>>>) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (kept, script) = (Arc::clone(&seen), script.to_vec());
    let service = tower::service_fn(move |request: Request<Body>| {
        let (kept, script) = (Arc::clone(&kept), script.clone());
        async move {
            assert_eq!(request.uri(), "/apis/stoa.dev/v1/transactions");
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let mut kept = kept.lock().unwrap();
            kept.push(serde_json::from_slice(&body).unwrap());
            let result = r#"{"apiVersion":"stoa.dev/v1","kind":"TransactionResult","revision":"7",
                "results":[]}"#;
            let (code, text) = match script[kept.len() - 1] {
                ScriptedReply::Applied => (200, result.to_owned()),
                ScriptedReply::Status(code) => (code, json!({"message": "no"}).to_string()),
                ScriptedReply::Torn => (200, result[..40].to_owned()),
            };
            let body = Body::from(text.into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    (kube::Client::new(service, "default"), seen)
}

async fn send(
    script: &[ScriptedReply],
    go_on: impl Fn(&UnresolvedTransaction) -> bool + Send,
) -> (TransactionOutcome, Vec<Value>) {
    let (client, seen) = server(script);
    let transaction = Transaction::default();
    let outcome = submit(&client, PATH, transaction, Backoff::constant(1), go_on).await;
    let seen = seen.lock().unwrap().clone();
    (outcome, seen)
}

#[tokio::test]
async fn a_lost_response_is_retried_with_the_same_id() {
    let script = [
        ScriptedReply::Status(503),
        ScriptedReply::Torn,
        ScriptedReply::Status(504),
        ScriptedReply::Applied,
    ];
    let (outcome, seen) = send(&script, |_| true).await;
    assert!(matches!(outcome, TransactionOutcome::Applied(result) if result.revision == "7"));
    assert_eq!(seen.len(), 4);
    assert_eq!(seen[0]["requestId"].as_str().unwrap().len(), 36);
    assert!(seen.iter().all(|body| *body == seen[0]));
}

#[tokio::test]
async fn final_rejection_is_not_retried() {
    let (outcome, seen) = send(
        &[ScriptedReply::Status(504), ScriptedReply::Status(409)],
        |_| true,
    )
    .await;
    assert!(matches!(outcome, TransactionOutcome::Rejected(failure) if failure.code == 409));
    assert_eq!(seen.len(), 2);
}

#[tokio::test]
async fn caller_decides_when_to_stop_retrying() {
    let script = [
        ScriptedReply::Status(503),
        ScriptedReply::Status(504),
        ScriptedReply::Status(503),
    ];
    let (outcome, seen) = send(&script, |unresolved| unresolved.responses < 3).await;
    let TransactionOutcome::Unknown(unresolved) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!((unresolved.responses, unresolved.may_be_written), (3, true));
    assert_eq!(seen.len(), 3);
}

#[tokio::test]
async fn unsent_transaction_is_known_to_be_unwritten() {
    // Bound but not listening, so it refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("https://{}", closed.local_addr().unwrap());
    let tls = crate::pin::config_from_ca_hash("").unwrap();
    let client = crate::connect(tls, crate::SharedServerList::new("a1", &[url]));
    let transaction = Transaction::default();
    let outcome = submit(&client, PATH, transaction, Backoff::constant(1), |_| false).await;
    let TransactionOutcome::Unknown(unresolved) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(
        (unresolved.responses, unresolved.may_be_written),
        (0, false),
        "{unresolved:?}"
    );
}
