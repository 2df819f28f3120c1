//! Fair queueing: one user's flood of requests waits in its own queue and does not delay others.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::json;
use stoa_apiserver::fair::FairQueueLimits;
use stoa_client::rate_limit::TokenRate;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::raw_client::RawDialer;
use crate::revocations::certificate;
use crate::rig::{TIMEOUT, TestApiServer, raw, wait_until};

const LIST: &str = "/apis/stoa.dev/v1/tasks";

/// The number of requests that one user may have waiting.
const QUEUE_LENGTH: usize = 8;

/// The number of requests that the noisy user sends beyond that.
const EXCESS: usize = 4;

const UPLOAD_BODY: &str = r#"{"metadata": {"name": "upload"}}"#;

/// Both users are in one class of clients, so only fair queueing separates them. The noisy user's
/// queue stays full until the test releases it, so the host's speed does not matter.
#[tokio::test(flavor = "multi_thread")]
async fn a_noisy_user_does_not_starve_others() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestApiServer::with_options(dir, |options| {
        options.limits.requests = FairQueueLimits {
            permits: 2,
            flow_permits: 1,
            waiting: 64,
            flow_waiting: QUEUE_LENGTH,
        };
        // No deadline of the server may free a permit or a place in the queue.
        options.limits.queue_timeout = 10 * TIMEOUT;
        options.limits.body_timeout = 10 * TIMEOUT;
        options.limits.request_timeout = 10 * TIMEOUT;
        options.limits.handshake_timeout = TIMEOUT;
        options.limits.user_watches = 2;
    })
    .await;
    let noisy = ordinary_user(&server, "noisy").await;
    let quiet = ordinary_user(&server, "quiet").await;

    // Once the excess has been refused, the rest of the flood is in the queue.
    let mut upload = hold_permit(&server, "noisy").await;
    let mut flood: FuturesUnordered<_> = (0..QUEUE_LENGTH + EXCESS)
        .map(|_| raw(&noisy, "GET", LIST, &[], ""))
        .collect();
    for _ in 0..EXCESS {
        let (code, refusal) = timeout(TIMEOUT, flood.next()).await.unwrap().unwrap();
        assert_eq!(code, 429, "the noisy user exceeds its share");
        assert_eq!(refusal["reason"], "TooManyRequests");
        assert_eq!(refusal["details"]["retryAfterSeconds"], 1);
    }

    let response = timeout(TIMEOUT, raw(&quiet, "GET", LIST, &[], "")).await;
    let (code, _) = response.expect("the quiet user does not wait for the noisy one");
    assert_eq!(code, 200, "the quiet user is refused");

    upload.write_all(UPLOAD_BODY.as_bytes()).await.unwrap();
    upload.flush().await.unwrap();
    while let Some((code, _)) = timeout(TIMEOUT, flood.next()).await.unwrap() {
        assert_eq!(code, 200, "a queued request is not served");
    }
    drop(upload);

    watches(&noisy).await;
    server.stop().await;
}

/// Returns the client of a new user with the role `edit`.
async fn ordinary_user(server: &TestApiServer, name: &str) -> kube::Client {
    const RBAC: &str = "rbac.authorization.k8s.io";
    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"apiGroup": RBAC, "kind": "User", "name": name}],
    });
    let path = format!("/apis/{RBAC}/v1/clusterrolebindings");
    let admin = server.admin().await;
    let (code, response) = raw(&admin, "POST", &path, &[], binding.to_string()).await;
    assert_eq!(code, 201, "{response}");

    let client = server
        .with_pair(&certificate(&server.ca(), name, 0, 3_600))
        .await;
    wait_until(&client, LIST, |list| list["items"].is_array()).await;
    client
}

/// Starts a request that holds one of the user's permits until the caller sends [`UPLOAD_BODY`].
async fn hold_permit(server: &TestApiServer, user: &str) -> TlsStream<TcpStream> {
    const CONTINUE: &str = "HTTP/1.1 100";
    let pair = certificate(&server.ca(), user, 0, 3_600);
    let dialer = RawDialer::with_certificate(server, Some(&pair));
    let mut stream = dialer.dial().await.unwrap();
    let head = format!(
        "POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nHost: localhost\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\nExpect: 100-continue\r\n\r\n",
        UPLOAD_BODY.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();

    // The server asks for the body only once the request has its permit.
    let mut status = [0; CONTINUE.len()];
    timeout(TIMEOUT, stream.read_exact(&mut status))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&status), CONTINUE);
    stream
}

async fn watches(client: &kube::Client) {
    let watch = || async {
        let request = http::Request::get(format!("{LIST}?watch=true&timeoutSeconds=60"))
            .body(kube::client::Body::empty())
            .unwrap();
        client.send(request).await.unwrap()
    };
    let (first, second) = (watch().await, watch().await);
    assert_eq!(
        (first.status(), second.status()),
        (http::StatusCode::OK, http::StatusCode::OK)
    );
    assert_eq!(watch().await.status(), http::StatusCode::TOO_MANY_REQUESTS);
    drop(second);
    let free = async {
        while watch().await.status() != http::StatusCode::OK {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, free)
        .await
        .expect("a watch that ended frees its permit");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_can_be_rate_limited() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestApiServer::with_options(dir, |options| {
        options.limits.rate = Some(TokenRate::per_second(1, 3));
        options.limits.queue_timeout = Duration::ZERO;
    })
    .await;
    let admin = server.admin().await;
    let mut codes = Vec::new();
    for _ in 0..20 {
        codes.push(raw(&admin, "GET", LIST, &[], "").await.0);
    }
    assert_eq!(codes[..3], [200, 200, 200]);
    assert!(codes.contains(&429));
    server.stop().await;
}
