//! Closed-loop load generator for the store: each client waits for a response before its next
//! request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use stoa_harness::grpc::Consistency;
use stoa_harness::measurement::{milliseconds, percentile, to_f64};
use stoa_harness::{TestError, TestResult, wait};
use tokio::task::JoinSet;

use crate::store::protocol::{MemberEndpoint, StoreBenchClient};
use crate::usage::{self, ProcessUsage};

/// Maximum number of shared connections, as in etcd's own benchmark.
const CONNECTIONS_MAX: usize = 100;

/// Size of the key space for puts.
const KEYS: u64 = 100_000;

/// Size of a value.
pub(super) const VALUE_BYTES: usize = 256;

/// The key that all reads fetch.
const SHARED_KEY: &[u8] = b"the-key!";

/// Request timeout. A system that exceeds it is considered stuck.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Backoff after a failed request, so that a client does not spin on a dead member.
const FAILURE_BACKOFF: Duration = Duration::from_millis(20);

/// Attempts per key when filling a store: enough to survive an election, but not an outage.
const ATTEMPTS_MAX: usize = 200;

/// Concurrent clients when filling a store.
pub(super) const FILL_CLIENTS: usize = 256;

/// The operation that each client repeats. Values differ between runs, since a store may skip a put
/// that changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreBenchOp {
    /// Put a random value under a random key.
    Put,
    /// Get the same key.
    Get(Consistency),
}

/// An operation, its concurrency and its duration.
#[derive(Clone, Debug)]
pub(super) struct StoreWorkload {
    pub(super) op: StoreBenchOp,
    pub(super) clients: usize,
    pub(super) warm_up: Duration,
    pub(super) window: Duration,
}

impl fmt::Display for StoreWorkload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let work = match self.op {
            StoreBenchOp::Put => "put",
            StoreBenchOp::Get(Consistency::Linearizable) => "linearizable get",
            StoreBenchOp::Get(Consistency::Serializable) => "serializable get",
        };
        let plural = if self.clients == 1 { "" } else { "s" };
        write!(f, "{work}, {} client{plural}", self.clients)
    }
}

/// Results of one workload.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreLoadResult {
    /// Latency of each request that succeeded within the window.
    pub(super) samples: Vec<Duration>,
    /// Calls that failed within the window.
    pub(super) errors: usize,
    /// The last error.
    last_error: Option<String>,
    window: Duration,
    usage: ProcessUsage,
}

impl StoreLoadResult {
    /// Calls per second.
    pub(super) fn rate(&self) -> f64 {
        to_f64(self.samples.len()) / self.window.as_secs_f64()
    }

    /// Returns the latency at this percentile.
    pub(super) fn percentile_ms(&self, percent: usize) -> f64 {
        milliseconds(percentile(&self.samples, percent))
    }

    /// Returns the CPU time per request, summed over all members.
    pub(super) fn server_us(&self) -> f64 {
        self.per_call_us(self.usage.servers)
    }

    /// Returns the client's CPU time per request.
    pub(super) fn client_us(&self) -> f64 {
        self.per_call_us(self.usage.client)
    }

    /// Memory of the largest member at the end.
    pub(super) fn anonymous_mb(&self) -> f64 {
        self.usage.anonymous_mb
    }

    fn per_call_us(&self, time: Duration) -> f64 {
        time.as_secs_f64() * 1_000_000.0 / to_f64(self.samples.len().max(1))
    }

    fn merge(&mut self, other: Self) {
        self.samples.extend(other.samples);
        self.errors += other.errors;
        self.last_error = other.last_error.or(self.last_error.take());
    }

    fn record(&mut self, outcome: TestResult<()>, took: Duration) {
        match outcome {
            Ok(()) => self.samples.push(took),
            Err(error) => {
                self.errors += 1;
                self.last_error = Some(error.to_string());
            }
        }
    }
}

impl fmt::Display for StoreLoadResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0}/s, p50 {:.2} ms, p99 {:.2} ms, {} errors",
            self.rate(),
            self.percentile_ms(50),
            self.percentile_ms(99),
            self.errors
        )?;
        match &self.last_error {
            Some(error) => write!(f, " (the last: {error})"),
            None => Ok(()),
        }
    }
}

/// The connections of each client.
pub(super) struct LoadClients(Vec<RoundRobinClient>);

/// The connections that one client uses round robin. A single client connects to every member,
/// because requests to the leader are cheaper and any member may be the leader.
#[derive(Clone)]
struct RoundRobinClient {
    connections: Vec<StoreBenchClient>,
    next: usize,
}

impl RoundRobinClient {
    fn next_connection(&mut self) -> &mut StoreBenchClient {
        let turn = self.next % self.connections.len();
        self.next += 1;
        &mut self.connections[turn]
    }
}

impl LoadClients {
    /// Spreads connections over all members, and clients over all connections.
    pub(super) async fn connect(endpoints: &[MemberEndpoint], clients: usize) -> TestResult<Self> {
        let count = clients.clamp(endpoints.len(), CONNECTIONS_MAX);
        let mut connections = Vec::new();
        for endpoint in endpoints.iter().cycle().take(count) {
            connections.push(endpoint.connect().await?);
        }
        let rotation = |client: usize| RoundRobinClient {
            connections: connections
                .iter()
                .skip(client % count)
                .step_by(clients)
                .cloned()
                .collect(),
            next: 0,
        };
        Ok(Self((0..clients).map(rotation).collect()))
    }

    /// Runs the workload and measures the resource usage of the `servers` processes.
    pub(super) async fn run(
        &mut self,
        workload: &StoreWorkload,
        servers: &[u32],
    ) -> TestResult<StoreLoadResult> {
        self.0[0]
            .next_connection()
            .put(SHARED_KEY, &[7; VALUE_BYTES])
            .await?;
        let start = Instant::now() + workload.warm_up;
        let window = start..start + workload.window;
        let mut clients = JoinSet::new();
        for client in &self.0 {
            let rng = rand::make_rng::<StdRng>();
            clients.spawn(run_client(client.clone(), workload.op, rng, window.clone()));
        }
        tokio::time::sleep_until(window.start.into()).await;
        let before = usage::cpu_times(servers)?;
        tokio::time::sleep_until(window.end.into()).await;
        let used = usage::since(&before, servers)?;
        let mut load = StoreLoadResult {
            window: workload.window,
            usage: used,
            ..StoreLoadResult::default()
        };
        for one in clients.join_all().await {
            load.merge(one);
        }
        Ok(load)
    }

    /// Writes `keys` distinct keys, retrying each until it is acknowledged.
    pub(super) async fn fill(&self, keys: usize) -> TestResult<()> {
        let next = Arc::new(AtomicU64::new(0));
        let mut clients = JoinSet::new();
        for client in &self.0 {
            let rng = rand::make_rng::<StdRng>();
            clients.spawn(run_fill_client(
                client.clone(),
                rng,
                Arc::clone(&next),
                keys as u64,
            ));
        }
        clients.join_all().await.into_iter().collect()
    }
}

/// Runs one client until the measurement window ends.
async fn run_client(
    mut client: RoundRobinClient,
    op: StoreBenchOp,
    mut rng: StdRng,
    window: std::ops::Range<Instant>,
) -> StoreLoadResult {
    let mut load = StoreLoadResult::default();
    let mut value = [0; VALUE_BYTES];
    loop {
        let key = rng.random_range(0..KEYS).to_be_bytes();
        rng.fill_bytes(&mut value);
        let sent_at = Instant::now();
        if sent_at >= window.end {
            return load;
        }
        let outcome = call(client.next_connection(), op, &key, &value).await;
        let received_at = Instant::now();
        let failed = outcome.is_err();
        if window.contains(&received_at) {
            load.record(outcome, received_at - sent_at);
        }
        if failed {
            tokio::time::sleep(FAILURE_BACKOFF).await;
        }
    }
}

async fn call(
    client: &mut StoreBenchClient,
    op: StoreBenchOp,
    key: &[u8],
    value: &[u8],
) -> TestResult<()> {
    match op {
        StoreBenchOp::Put => {
            wait::timeout("a put", REQUEST_TIMEOUT, client.put(key, value)).await?
        }
        StoreBenchOp::Get(consistency) => {
            let found = client.get(SHARED_KEY, consistency);
            let found = wait::timeout("a get", REQUEST_TIMEOUT, found).await??;
            match found {
                Some(VALUE_BYTES) => Ok(()),
                Some(_) | None => Err(TestError::new(
                    "the shared key is missing or has the wrong length",
                )),
            }
        }
    }
}

/// Runs one client that fills the store, retrying failed writes.
async fn run_fill_client(
    mut client: RoundRobinClient,
    mut rng: StdRng,
    next: Arc<AtomicU64>,
    keys: u64,
) -> TestResult<()> {
    let mut value = [0; VALUE_BYTES];
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= keys {
            return Ok(());
        }
        rng.fill_bytes(&mut value);
        let key = number.to_be_bytes();
        put_with_retry(&mut client, &key, &value).await?;
    }
}

async fn put_with_retry(client: &mut RoundRobinClient, key: &[u8], value: &[u8]) -> TestResult<()> {
    let mut attempts = 1;
    loop {
        match call(client.next_connection(), StoreBenchOp::Put, key, value).await {
            Err(error) if attempts == ATTEMPTS_MAX => return Err(error),
            Err(_passing) => tokio::time::sleep(FAILURE_BACKOFF).await,
            Ok(()) => return Ok(()),
        }
        attempts += 1;
    }
}
