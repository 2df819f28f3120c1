//! Sends ten thousand garbage requests, inside and outside TLS. The server must stay healthy.

use std::time::Duration;

use futures::{StreamExt, stream};
use kube::Client;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use stoa_harness::{TestCluster, TestResult, connect};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Garbage requests over a valid TLS connection.
const TLS_REQUESTS: u64 = 8_000;

/// Connections that never speak TLS.
const RAW_CONNECTIONS: u64 = 2_000;

/// Concurrent senders.
const SENDERS: usize = 32;

const METHODS: [&str; 7] = [
    "GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "NONSENSE",
];

const FRAGMENTS: [&str; 16] = [
    "apis",
    "api",
    "v1",
    "stoa.dev",
    "tasks",
    "namespaces",
    "default",
    "%00",
    "..",
    "offers",
    "accept",
    "transactions",
    "watch",
    "status",
    "%F0%9F%92%A9",
    "members",
];

const MEDIA: [&str; 6] = [
    "application/json",
    "application/yaml",
    "application/merge-patch+json",
    "application/json-patch+json",
    "application/vnd.kubernetes.protobuf",
    "nonsense",
];

/// Sends all requests. None may get a 5xx response or cause a write.
pub(super) async fn check_server_survives(cluster: &TestCluster) -> TestResult<()> {
    let client = cluster.client("s1").await?;
    let responses: Vec<_> = stream::iter(0..TLS_REQUESTS)
        .map(|seed| send_over_tls(&client, seed))
        .buffer_unordered(SENDERS)
        .collect()
        .await;
    let wrong: Vec<_> = responses.into_iter().flatten().collect();
    assert!(
        wrong.is_empty(),
        "{} wrong responses, including: {:#?}",
        wrong.len(),
        &wrong[..wrong.len().min(5)]
    );

    let address = cluster.api_address("s1");
    stream::iter(0..RAW_CONNECTIONS)
        .for_each_concurrent(SENDERS, |seed| send_raw(&address, seed))
        .await;
    connect::get_text(&client, "/readyz").await.map(drop)
}

/// Sends one garbage request. Returns what is wrong with the response, if anything.
async fn send_over_tls(client: &Client, seed: u64) -> Option<String> {
    let mut random = StdRng::seed_from_u64(seed);
    let method = METHODS[random.random_range(0..METHODS.len())];
    let pieces =
        (0..random.random_range(0..7)).map(|_| FRAGMENTS[random.random_range(0..FRAGMENTS.len())]);
    let mut path = format!("/garbage-or-not/{}", pieces.collect::<Vec<_>>().join("/"));
    // Deletes avoid existing paths. Other methods may hit anything.
    if method != "DELETE" {
        path = path.replacen("/garbage-or-not", "", 1);
    }
    path.push_str(&query(&mut random));
    let mut body = vec![0; random.random_range(0..200)];
    random.fill_bytes(&mut body);
    let media = MEDIA[random.random_range(0..MEDIA.len())];
    // A watch never ends, so only its headers are checked.
    let sent = connect::send_body(client, method, &path, media, body);
    match tokio::time::timeout(Duration::from_secs(30), sent).await {
        Ok(Ok(response)) if response.status.is_server_error() => Some(format!(
            "{method} {path}: {} {}",
            response.status,
            response.text()
        )),
        Ok(Ok(response))
            if response.status.is_success() && !["GET", "OPTIONS"].contains(&method) =>
        {
            Some(format!(
                "{method} {path}: {} {}",
                response.status,
                response.text()
            ))
        }
        Ok(Ok(_)) => None,
        Ok(Err(fault)) => Some(format!("{method} {path}: {fault}")),
        Err(_) => Some(format!("{method} {path}: no response")),
    }
}

fn query(random: &mut StdRng) -> String {
    let queries = [
        "",
        "?",
        "?&&&",
        "?limit=-5",
        "?fieldSelector=%%%",
        "?labelSelector=!!!",
        "?resourceVersion=-1",
        "?watch=true&timeoutSeconds=1",
        "?continue=AAAA",
        "?dryRun=perhaps",
        "?fieldValidation=no",
    ];
    queries[random.random_range(0..queries.len())].to_owned()
}

/// Opens a connection that sends random bytes or half a ClientHello, and may close immediately.
async fn send_raw(address: &str, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut bytes = vec![0; random.random_range(0..2_000)];
    random.fill_bytes(&mut bytes);
    if seed.is_multiple_of(3) {
        bytes.splice(0..0, [0x16, 0x03, 0x01]);
    }
    let Ok(mut stream) = TcpStream::connect(address).await else {
        return;
    };
    // The server may close the connection early.
    if stream.write_all(&bytes).await.is_ok() && seed.is_multiple_of(2) {
        let mut response = [0; 64];
        let read = stream.read(&mut response);
        drop(tokio::time::timeout(Duration::from_millis(200), read).await);
    }
}
