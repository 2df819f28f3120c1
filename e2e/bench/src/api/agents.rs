//! Measures watch delivery to many agents, each watching its own tasks by field selector while
//! statuses change.
//!
//! No agent process runs. Each agent is only a connection and a watch, with a realistic client
//! certificate and pings. Its one task is in a state that the controllers ignore, so only this
//! benchmark updates it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, StatusCode};
use stoa_harness::measurement::{milliseconds, percentile, to_f64};
use stoa_harness::{TestError, TestResult, error, wait};
use tokio::task::JoinSet;

use super::client::{BenchConnection, BenchRequest, JSON, MERGE_PATCH, WatchLineCounter};
use super::load::{self, RequestFactory};
use super::{ApiResults, ApiUnderTest, BenchProgress, Options, anonymous_kib, table};
use crate::usage;

const NAMESPACE: &str = "default";

/// Interval at which agents ping an idle server.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Concurrent TLS handshakes.
const CONCURRENT_DIALS: usize = 64;

/// Connections used for status updates, and concurrent writes during task creation.
const WRITERS: usize = 8;
const CREATORS: usize = 64;

/// Time for the servers to release the memory used by handshakes.
const MEMORY_SETTLE_TIME: Duration = Duration::from_secs(10);

/// Interval between batches of updates. The batch size follows from the rate.
const BATCH_INTERVAL: Duration = Duration::from_millis(5);

/// Timeout for a change to be delivered.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Row names for one connection mode (dedicated or shared).
struct AgentRowNames {
    rate: &'static str,
    p50: &'static str,
    p99: &'static str,
    memory: &'static str,
}

const DEDICATED: AgentRowNames = AgentRowNames {
    rate: table::AGENTS_RATE,
    p50: table::AGENTS_P50,
    p99: table::AGENTS_P99,
    memory: table::AGENTS_MEMORY,
};

const SHARED: AgentRowNames = AgentRowNames {
    rate: table::SHARED_RATE,
    p50: table::SHARED_P50,
    p99: table::SHARED_P99,
    memory: table::SHARED_MEMORY,
};

/// Tracks the delivery latency of each agent's last update.
struct DeliveryTracker {
    start: Instant,
    /// Time of each agent's last update, in microseconds since `start`. Reset to 0 on delivery.
    sent_at_us: Vec<AtomicU64>,
    latency_us: Vec<AtomicU64>,
}

pub(super) async fn measure(
    bench: &ApiUnderTest,
    endpoints: &[String],
    options: &Options,
    connections: usize,
    progress: BenchProgress<'_>,
) -> TestResult<ApiResults> {
    let agents = options.agents;
    let names = if connections < agents {
        SHARED
    } else {
        DEDICATED
    };
    tokio::time::sleep(MEMORY_SETTLE_TIME).await;
    let before = total_kib(&bench.pids)?;
    let start = Instant::now();
    let conns = dial(bench, endpoints, connections.min(agents)).await?;
    let tracker = Arc::new(DeliveryTracker {
        start,
        sent_at_us: (0..agents).map(|_| AtomicU64::new(0)).collect(),
        latency_us: (0..agents).map(|_| AtomicU64::new(0)).collect(),
    });
    let mut watches = start_watches(&conns, &tracker).await?;
    progress(&format!(
        "  {agents} watches over {} connections after {:?}",
        conns.len(),
        start.elapsed()
    ));
    tokio::time::sleep(MEMORY_SETTLE_TIME).await;
    let grown = total_kib(&bench.pids)?.saturating_sub(before);
    let mut measurements = ApiResults::new();
    measurements.insert(names.memory, to_f64(grown) * 1.024 / to_f64(agents.max(1)));
    let writers = bench.dialer.dial_all(&bench.endpoints, WRITERS).await?;
    load::run(
        &writers,
        CREATORS,
        0..agents,
        StatusCode::CREATED,
        &create_requests(),
    )
    .await?;
    wait_for_all_and_reset(&tracker, &mut watches).await?;
    load::run(
        &writers,
        CREATORS,
        0..agents,
        StatusCode::OK,
        &set_unknown_requests(),
    )
    .await?;
    wait_for_all_and_reset(&tracker, &mut watches).await?;
    let before = usage::cpu_times(&bench.pids)?;
    let (samples, rate) = run_updates(&writers, &tracker, options, &mut watches).await?;
    let used = usage::since(&before, &bench.pids)?.format_per_op(samples.len());
    measurements.insert(names.rate, rate);
    measurements.insert(names.p50, milliseconds(percentile(&samples, 50)));
    measurements.insert(names.p99, milliseconds(percentile(&samples, 99)));
    progress(&format!("  {measurements:?}; {used}"));
    Ok(measurements)
}

fn total_kib(pids: &[u32]) -> TestResult<usize> {
    pids.iter().map(|pid| anonymous_kib(*pid)).sum()
}

async fn dial(
    bench: &ApiUnderTest,
    endpoints: &[String],
    count: usize,
) -> TestResult<Vec<BenchConnection>> {
    let dialer = bench.dialer.clone().with_keepalive(PING_INTERVAL);
    let addresses: Vec<String> = endpoints.iter().cycle().take(count).cloned().collect();
    let dialing = futures::stream::iter(addresses).map(|address| {
        let dialer = dialer.clone();
        async move { dialer.dial(&address).await }
    });
    let dialed: Vec<TestResult<BenchConnection>> =
        dialing.buffer_unordered(CONCURRENT_DIALS).collect().await;
    dialed.into_iter().collect()
}

/// Starts every agent's watch. The tasks run until the connections close.
async fn start_watches(
    connections: &[BenchConnection],
    tracker: &Arc<DeliveryTracker>,
) -> TestResult<JoinSet<TestResult<()>>> {
    let all = connections
        .iter()
        .cycle()
        .take(tracker.sent_at_us.len())
        .enumerate();
    let opening = futures::stream::iter(all).map(|(agent, connection)| async move {
        let path = format!(
            "/apis/stoa.dev/v1/tasks?watch=1&allowWatchBookmarks=true&fieldSelector=spec.agent%3D{}",
            name(agent)
        );
        Ok::<_, TestError>((agent, WatchLineCounter::open(connection, path).await?))
    });
    let mut opening = opening.buffer_unordered(CONCURRENT_DIALS);
    let mut watches = JoinSet::new();
    while let Some(opened) = opening.next().await {
        let (agent, lines) = opened?;
        watches.spawn(record_deliveries(agent, lines, Arc::clone(tracker)));
    }
    Ok(watches)
}

async fn record_deliveries(
    agent: usize,
    mut lines: WatchLineCounter,
    tracker: Arc<DeliveryTracker>,
) -> TestResult<()> {
    while let Some(count) = lines.next().await? {
        if count > 0 {
            tracker.record_delivery(agent);
        }
    }
    Err(TestError::new("a watch ended"))
}

impl DeliveryTracker {
    fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn record_send(&self, agent: usize) {
        self.sent_at_us[agent].store(self.now_us(), Ordering::Relaxed);
    }

    /// Records the delivery of a change and its latency.
    fn record_delivery(&self, agent: usize) {
        let sent = self.sent_at_us[agent].swap(0, Ordering::Relaxed);
        // A change by another writer counts only if no delivery is recorded yet.
        if sent > 0 || !self.is_delivered(agent) {
            let took = if sent == 0 { 1 } else { self.now_us() - sent };
            self.latency_us[agent].store(took.max(1), Ordering::Relaxed);
        }
    }

    fn is_delivered(&self, agent: usize) -> bool {
        self.latency_us[agent].load(Ordering::Relaxed) > 0
    }

    fn take_latency(&self, agent: usize) -> Duration {
        Duration::from_micros(self.latency_us[agent].swap(0, Ordering::Relaxed))
    }
}

/// Waits until every agent has received an event, then resets the tracker.
async fn wait_for_all_and_reset(
    tracker: &DeliveryTracker,
    watches: &mut JoinSet<TestResult<()>>,
) -> TestResult<()> {
    wait_for_all(tracker, watches).await?;
    for agent in 0..tracker.latency_us.len() {
        tracker.take_latency(agent);
    }
    Ok(())
}

async fn wait_for_all(
    tracker: &DeliveryTracker,
    watches: &mut JoinSet<TestResult<()>>,
) -> TestResult<()> {
    wait::until(
        "every agent to receive an event for its task",
        DELIVERY_TIMEOUT,
        async || {
            check_watches_alive(watches)?;
            let silent =
                (0..tracker.latency_us.len()).filter(|agent| !tracker.is_delivered(*agent));
            match silent.count() {
                0 => Ok(()),
                silent => Err(TestError::new(format!("{silent} received nothing"))),
            }
        },
    )
    .await
}

fn check_watches_alive(watches: &mut JoinSet<TestResult<()>>) -> TestResult<()> {
    match watches.try_join_next() {
        Some(ended) => ended?,
        None => Ok(()),
    }
}

/// Builds the requests that create one bound task per agent.
fn create_requests() -> RequestFactory {
    Arc::new(|agent| {
        let name = name(agent);
        let text = format!(
            "{{\"metadata\":{{\"name\":\"{name}\"}},\"spec\":{{\"framework\":\"bench\",\"command\":[\"/bin/true\"],\
             \"resources\":{{\"cpus\":\"1\",\"mem\":\"16Mi\"}},\"agent\":\"{name}\"}}}}"
        );
        let path = format!("/apis/stoa.dev/v1/namespaces/{NAMESPACE}/tasks");
        BenchRequest::new(Method::POST, path, JSON, text.into())
    })
}

/// Builds the requests that put the tasks in a state that the controllers ignore.
fn set_unknown_requests() -> RequestFactory {
    Arc::new(|agent| patch(agent, "{\"status\":{\"state\":\"Unknown\"}}"))
}

/// Updates the statuses round robin at the configured rate. Returns the delivery latencies and the
/// achieved rate.
async fn run_updates(
    connections: &[BenchConnection],
    tracker: &Arc<DeliveryTracker>,
    options: &Options,
    watches: &mut JoinSet<TestResult<()>>,
) -> TestResult<(Vec<Duration>, f64)> {
    let agents = options.agents;
    let total = options.updates_per_s * options.agents_s;
    let start = Instant::now();
    let mut writes = JoinSet::new();
    let mut samples = Vec::with_capacity(total);
    let mut ticks = tokio::time::interval(BATCH_INTERVAL);
    let mut sent = 0;
    while sent < total {
        ticks.tick().await;
        let due = options.updates_per_s * start.elapsed().as_millis() as usize / 1_000;
        while sent < due.min(total) {
            let agent = sent % agents;
            if sent >= agents {
                samples.push(delivery_latency(tracker, agent).await?);
            }
            tracker.record_send(agent);
            let connection = connections[sent % connections.len()].clone();
            let request = patch(agent, &format!("{{\"status\":{{\"message\":\"{sent}\"}}}}"));
            writes.spawn(async move { connection.call(request, StatusCode::OK).await });
            sent += 1;
        }
        while let Some(written) = writes.try_join_next() {
            written??;
        }
        check_watches_alive(watches)?;
    }
    let rate = to_f64(total) / start.elapsed().as_secs_f64();
    for written in writes.join_all().await {
        written?;
    }
    let last = sent.saturating_sub(agents)..sent;
    for n in last {
        samples.push(delivery_latency(tracker, n % agents).await?);
    }
    error::ensure(samples.len() == total, || {
        format!("{} of {total} updates were delivered", samples.len())
    })?;
    Ok((samples, rate))
}

/// Returns the delivery latency of the last change to this agent's task, waiting for it if
/// necessary.
async fn delivery_latency(tracker: &DeliveryTracker, agent: usize) -> TestResult<Duration> {
    if !tracker.is_delivered(agent) {
        let what = format!("{} to receive its update", name(agent));
        wait::until(&what, DELIVERY_TIMEOUT, async || {
            error::ensure(tracker.is_delivered(agent), || {
                "not delivered yet".to_owned()
            })
        })
        .await?;
    }
    Ok(tracker.take_latency(agent))
}

fn patch(agent: usize, body: &str) -> BenchRequest {
    let path = format!(
        "/apis/stoa.dev/v1/namespaces/{NAMESPACE}/tasks/{}/status",
        name(agent)
    );
    let body = Bytes::copy_from_slice(body.as_bytes());
    BenchRequest::new(Method::PATCH, path, MERGE_PATCH, body)
}

fn name(agent: usize) -> String {
    format!("agent-{agent:05}")
}
