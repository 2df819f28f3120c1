//! What each of the busy tenant's clients does.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_TYPE};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use kube::Client;
use kube::client::Body;
use stoa_harness::{TestResult, error};
use stoa_manifests::value_budget::VALUES_MAX;

use super::tenants::{BUSY, SECRETS, secret};

/// This many clients also change Secrets during [`OverloadKind::Watches`].
const WRITERS: usize = 4;

/// The watches start one after the other, so that they fall behind at different changes.
const WATCH_SPACING: Duration = Duration::from_millis(50);

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum OverloadKind {
    /// List the Pods with gzip.
    Gzip,
    /// List the Secrets.
    Secrets,
    /// Leave watches unread, while the Secrets change.
    Watches,
    /// Send the most expensive bodies that are allowed.
    Bodies,
}

#[derive(Debug, Default)]
pub(super) struct ResponseCounts {
    pub(super) served: AtomicUsize,
    pub(super) rejected: AtomicUsize,
}

impl OverloadKind {
    /// Runs one client. It ends only with an error.
    pub(super) async fn run(
        self,
        client: Client,
        number: usize,
        counts: Arc<ResponseCounts>,
    ) -> TestResult<()> {
        let list = |plural| Request::get(format!("{BUSY}/{plural}"));
        let request = match self {
            Self::Gzip => list("pods")
                .header(ACCEPT_ENCODING, "gzip")
                .body(Bytes::new())?,
            Self::Secrets => list("secrets").body(Bytes::new())?,
            Self::Watches => return leave_watch_unread(&client, number, &counts).await,
            Self::Bodies => expensive_request(number)?,
        };
        loop {
            send(&client, request.clone(), &counts).await?;
        }
    }
}

async fn leave_watch_unread(
    client: &Client,
    number: usize,
    counts: &ResponseCounts,
) -> TestResult<()> {
    tokio::time::sleep(WATCH_SPACING * u32::try_from(number)?).await;
    let with_state = number.is_multiple_of(2);
    let path = format!(
        "{BUSY}/secrets?watch=true&resourceVersionMatch=NotOlderThan&sendInitialEvents={with_state}"
    );
    let _unread = client.send(Request::get(path).body(Body::empty())?).await?;
    if number < WRITERS {
        for own in (number..SECRETS).step_by(WRITERS).cycle() {
            let update = Request::put(format!("{BUSY}/secrets/s{own}"));
            send(client, update.body(secret(own).to_string().into())?, counts).await?;
        }
    }
    std::future::pending().await
}

/// Returns one of several requests that nearly exhaust the budget of values or of bytes.
fn expensive_request(number: usize) -> TestResult<Request<Bytes>> {
    let values = VALUES_MAX - 100;
    let start = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"x"}"#;
    // A map counts as five values.
    let records =
        |record: &str, each: usize| format!(r#"{start},"x":[{}0]}}"#, record.repeat(values / each));
    let create = || Request::post(format!("{BUSY}/configmaps?dryRun=All"));
    let (request, body) = match number % 5 {
        0 => (create(), records(r#"{"":{"":{"":0}}},"#, 16)),
        1 => (
            create().header(CONTENT_TYPE, "application/yaml"),
            records("{a: b},", 6),
        ),
        2 => (
            Request::post("/apis/stoa.dev/v1/manifestreviews"),
            records("{a: b},", 6),
        ),
        3 => (create(), records(r#""1234567","#, 1)),
        _ => {
            let keys: Vec<_> = (0..45_000).map(|key| format!(r#""{key:x}":"""#)).collect();
            (
                create(),
                format!(r#"{start},"data":{{{}}}}}"#, keys.join(",")),
            )
        }
    };
    Ok(request.body(body.into())?)
}

/// Sends a request and discards the response. After a 429 it waits a second, as client-go does.
async fn send(client: &Client, request: Request<Bytes>, counts: &ResponseCounts) -> TestResult<()> {
    let uri = request.uri().clone();
    let (head, mut body) = client.send(request.map(Body::from)).await?.into_parts();
    while body.frame().await.transpose()?.is_some() {}
    if head.status == StatusCode::TOO_MANY_REQUESTS {
        counts.rejected.fetch_add(1, Relaxed);
        tokio::time::sleep(Duration::from_secs(1)).await;
        return Ok(());
    }
    counts.served.fetch_add(1, Relaxed);
    error::ensure(head.status.is_success(), || {
        format!("{uri} got {}", head.status)
    })
}
