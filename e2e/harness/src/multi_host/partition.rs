//! Partitions one server from the other two, in both directions and in one, while agents and
//! clients can still reach all three. The server must fail fast, and the agents must switch to the
//! others.

use std::time::{Duration, Instant};

use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use kube::Client;
use kube::client::Body;

use super::cluster::{AGENTS, MultiHostCluster, SERVERS};
use super::load::BackgroundLoad;
use super::{Options, verify, write_outage};
use crate::Measurement;
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, milliseconds};
use crate::problems::ProblemState::{Gone, Listed};
use crate::{TestResult, connect, error, wait};

/// Target for a partitioned server to start rejecting writes: 2 s to detect the partition, plus a
/// request in flight.
const REFUSAL_MAX_MS: f64 = 2_500.0;

/// A slower rejection does not count as failing fast: the client could have tried another server.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_millis(500);

/// Target for an agent to switch servers and run a task.
const AGENT_FAILOVER_MAX_MS: f64 = 6_000.0;

/// Timeout for a server to notice that a partition has begun or ended.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(30);

const CONFIGMAPS_PATH: &str = "/api/v1/namespaces/default/configmaps";

/// Which server is partitioned.
#[derive(Clone, Copy, Debug)]
enum PartitionedServer {
    Leader,
    Follower,
}

/// Which direction of its traffic is dropped.
#[derive(Clone, Copy, Debug)]
enum PartitionDirection {
    /// Both directions.
    Both,
    /// Outgoing traffic.
    Outgoing,
    /// Incoming traffic.
    Incoming,
}

const PARTITIONS: [(PartitionedServer, PartitionDirection, &str); 6] = [
    (
        PartitionedServer::Leader,
        PartitionDirection::Both,
        "leader partitioned",
    ),
    (
        PartitionedServer::Follower,
        PartitionDirection::Both,
        "follower partitioned",
    ),
    (
        PartitionedServer::Leader,
        PartitionDirection::Outgoing,
        "leader cannot send",
    ),
    (
        PartitionedServer::Leader,
        PartitionDirection::Incoming,
        "leader cannot receive",
    ),
    (
        PartitionedServer::Follower,
        PartitionDirection::Outgoing,
        "follower cannot send",
    ),
    (
        PartitionedServer::Follower,
        PartitionDirection::Incoming,
        "follower cannot receive",
    ),
];

pub(super) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let load = BackgroundLoad::start(&cluster, "work").await?;
    load.wait_for_acks(50, 3).await?;
    let mut measurements = Vec::new();
    for (server, direction, summary) in PARTITIONS {
        let step = run_partition(&mut cluster, &load, server, direction, summary).await;
        measurements.extend(step.map_err(|error| error.context(summary))?);
    }
    let summary = verify::final_state(&mut cluster, &load.stop().await).await?;
    cluster.finish();
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// Runs one partition, starting and ending with a healthy cluster.
async fn run_partition(
    cluster: &mut MultiHostCluster,
    load: &BackgroundLoad,
    server: PartitionedServer,
    direction: PartitionDirection,
    label: &str,
) -> TestResult<[Measurement; 3]> {
    let (leader, [follower, _]) = cluster.leader_and_followers().await?;
    let name = match server {
        PartitionedServer::Leader => leader,
        PartitionedServer::Follower => follower,
    };
    let client = cluster.client(&name).await?;
    load.take_longest_outage();
    partition(cluster, &name, direction)?;
    let started = Instant::now();
    wait_for_rejection(&client, &name).await?;
    let refused = started.elapsed();
    check_stale_read(&client).await?;
    let mut moved = Duration::ZERO;
    for agent in AGENTS {
        moved = moved.max(cluster.run_probe_task(agent).await?);
    }
    load.wait_resumed().await?;
    cluster
        .expect_problem(&format!("Unreachable: server {name}"), Listed)
        .await?;
    cluster.heal()?;
    wait_until_caught_up(&client, &name).await?;
    cluster.wait_all_voters(SERVERS.len()).await?;
    cluster.expect_problem("Unreachable", Gone).await?;
    let measurement = |what: &str, taken, target| {
        let name = format!("{label}: {what}");
        Measurement::new(name, milliseconds(taken), "ms", PerfTarget::AtMost(target))
    };
    Ok([
        write_outage(load, label),
        measurement("until it refused writes", refused, REFUSAL_MAX_MS),
        measurement("until agents ran a task", moved, AGENT_FAILOVER_MAX_MS),
    ])
}

fn partition(
    cluster: &MultiHostCluster,
    name: &str,
    direction: PartitionDirection,
) -> TestResult<()> {
    for other in SERVERS.into_iter().filter(|other| *other != name) {
        match direction {
            PartitionDirection::Both => {
                cluster.drop_traffic(name, other)?;
                cluster.drop_traffic(other, name)?;
            }
            PartitionDirection::Outgoing => cluster.drop_traffic(name, other)?,
            PartitionDirection::Incoming => cluster.drop_traffic(other, name)?,
        }
    }
    Ok(())
}

/// Waits until the server rejects a write immediately with 503, `Retry-After` and the names of the
/// unreachable peers.
async fn wait_for_rejection(client: &Client, name: &str) -> TestResult<()> {
    let what = format!("{name} to refuse a write");
    wait::until(&what, DETECTION_TIMEOUT, async || {
        let response = wait::timeout("a response", FAIL_FAST_TIMEOUT, write(client)).await?;
        let (status, has_retry_after, text) = response?;
        let mut others = SERVERS.into_iter().filter(|other| *other != name);
        let names_others = others.any(|other| text.contains(other));
        let is_refusal =
            status == StatusCode::SERVICE_UNAVAILABLE && has_retry_after && names_others;
        error::ensure(is_refusal, || {
            format!("the response is {status}, Retry-After: {has_retry_after}, {text}")
        })
    })
    .await
}

/// Waits until the server serves a linearizable read. It is reachable before that, but may still
/// report itself as the leader, or get no entries from the new one.
async fn wait_until_caught_up(client: &Client, name: &str) -> TestResult<()> {
    let what = format!("{name} to catch up");
    let path = format!("{CONFIGMAPS_PATH}?limit=1");
    wait::until(&what, DETECTION_TIMEOUT, async || {
        connect::get_text(client, &path).await.map(drop)
    })
    .await
}

/// Sends one write. Returns the status, whether `Retry-After` is set, and the body.
async fn write(client: &Client) -> TestResult<(StatusCode, bool, String)> {
    let map = br#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"generateName":"cut-off-"}}"#;
    let request = Request::post(CONFIGMAPS_PATH).header(CONTENT_TYPE, "application/json");
    let response = client.send(request.body(Body::from(map.to_vec()))?).await?;
    let status = response.status();
    let has_retry_after = response.headers().contains_key(RETRY_AFTER);
    let body = response.into_body().collect().await?.to_bytes();
    Ok((
        status,
        has_retry_after,
        String::from_utf8_lossy(&body).into_owned(),
    ))
}

/// Checks that a partitioned server still serves reads with `resourceVersion=0`.
async fn check_stale_read(client: &Client) -> TestResult<()> {
    let path = format!("{CONFIGMAPS_PATH}?resourceVersion=0&limit=1");
    let read = connect::get_text(client, &path);
    wait::timeout("a read of any version", FAIL_FAST_TIMEOUT * 2, read)
        .await?
        .map(drop)
}
