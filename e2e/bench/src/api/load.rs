//! Closed-loop load generator: clients share connections and send a fixed number of requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use http::StatusCode;
use stoa_harness::measurement::{milliseconds, percentile, to_f64};
use stoa_harness::{TestResult, wait};
use tokio::task::JoinSet;

use super::client::{BenchConnection, BenchRequest};

/// Request timeout. A server that exceeds it is considered stuck.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Builds the n-th request.
pub(super) type RequestFactory = Arc<dyn Fn(usize) -> BenchRequest + Send + Sync>;

/// Latencies and total duration of one load run.
pub(super) struct ApiLoadResult {
    samples: Vec<Duration>,
    elapsed: Duration,
}

impl ApiLoadResult {
    /// Calls per second.
    pub(super) fn rate(&self) -> f64 {
        to_f64(self.samples.len()) / self.elapsed.as_secs_f64()
    }

    /// Returns the latency at this percentile.
    pub(super) fn percentile_ms(&self, percent: usize) -> f64 {
        milliseconds(percentile(&self.samples, percent))
    }
}

impl std::fmt::Display for ApiLoadResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:.0}/s, p50 {:.2} ms, p99 {:.2} ms, longest {:.1} ms",
            self.rate(),
            self.percentile_ms(50),
            self.percentile_ms(99),
            self.percentile_ms(100)
        )
    }
}

/// Sends the requests in `range` from `clients` concurrent clients, and checks each response's
/// status.
pub(super) async fn run(
    connections: &[BenchConnection],
    clients: usize,
    range: std::ops::Range<usize>,
    expected: StatusCode,
    make: &RequestFactory,
) -> TestResult<ApiLoadResult> {
    let next = Arc::new(AtomicUsize::new(range.start));
    let start = Instant::now();
    let mut running = JoinSet::new();
    for connection in connections.iter().cycle().take(clients) {
        let (connection, next, make) = (connection.clone(), Arc::clone(&next), Arc::clone(make));
        running.spawn(run_client(connection, next, range.end, expected, make));
    }
    let mut samples = Vec::with_capacity(range.len());
    while let Some(one) = running.join_next().await {
        samples.extend(one??);
    }
    Ok(ApiLoadResult {
        samples,
        elapsed: start.elapsed(),
    })
}

async fn run_client(
    connection: BenchConnection,
    next: Arc<AtomicUsize>,
    end: usize,
    expected: StatusCode,
    make: RequestFactory,
) -> TestResult<Vec<Duration>> {
    let mut samples = Vec::new();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= end {
            return Ok(samples);
        }
        let sent_at = Instant::now();
        let call = connection.call(make(number), expected);
        wait::timeout("a call", REQUEST_TIMEOUT, call).await??;
        samples.push(sent_at.elapsed());
    }
}
