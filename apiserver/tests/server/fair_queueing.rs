//! Fair queueing: one user's flood of requests waits in its own queue and does not delay others.

use std::time::Duration;

use apiserver::fair::FairQueueLimits;
use apiserver::pki::CertSubject;
use client::rate_limit::TokenRate;
use futures::future::join_all;

use crate::rig::{TIMEOUT, TestApiServer, raw};

const LIST: &str = "/apis/stoa.dev/v1/tasks";

#[tokio::test(flavor = "multi_thread")]
async fn a_noisy_user_does_not_starve_others() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestApiServer::with_options(dir, |options| {
        options.limits.requests = FairQueueLimits {
            permits: 2,
            flow_permits: 1,
            waiting: 64,
            flow_waiting: 8,
        };
        options.limits.queue_timeout = TIMEOUT;
        // A hundred handshakes start at once.
        options.limits.handshake_timeout = TIMEOUT;
        options.limits.user_watches = 2;
    })
    .await;
    let noisy = server.as_subject(&CertSubject::Admin).await;
    let quiet = server
        .as_subject(&CertSubject::Server("s9".to_owned()))
        .await;
    let crowd = join_all((0..100).map(|_| raw(&noisy, "GET", LIST, &[], "")));
    let calm = async {
        for _ in 0..50 {
            let (code, _) = raw(&quiet, "GET", LIST, &[], "").await;
            assert_eq!(code, 200, "somebody else is refused");
        }
    };
    let (responses, ()) = tokio::join!(crowd, calm);
    let served = responses.iter().filter(|(code, _)| *code == 200).count();
    assert!(responses.iter().all(|(code, _)| matches!(code, 200 | 429)));
    assert!(
        served >= 9,
        "what has a place in the queue is served: {served}"
    );
    for (_, refusal) in responses.iter().filter(|(code, _)| *code == 429) {
        assert_eq!(refusal["reason"], "TooManyRequests");
        assert_eq!(refusal["details"]["retryAfterSeconds"], 1);
    }
    watches(&noisy).await;
    server.stop().await;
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
    tokio::time::timeout(TIMEOUT, free)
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
