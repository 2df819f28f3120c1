//! Watch fan-out benchmark: every create is delivered to every watcher.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use stoa_harness::measurement::to_f64;
use stoa_harness::{TestError, TestResult, wait};
use tokio::task::JoinSet;

use super::client::{BenchConnection, WatchLineCounter};
use super::load::{self, RequestFactory};
use super::{ApiResults, ApiUnderTest, BenchProgress, Options, objects, table};
use crate::usage;

/// Connections that the watchers share.
const CONNECTIONS: usize = 32;

/// Concurrent clients that create objects.
const CREATORS: usize = 64;

/// Timeout for the last watcher to receive all events.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// Adds results to `measurements` as it goes, so that they survive a later failure.
pub(super) async fn measure(
    bench: &ApiUnderTest,
    options: &Options,
    measurements: &mut ApiResults,
    progress: BenchProgress<'_>,
) -> TestResult<()> {
    let names = [table::FAN_OUT_FEW, table::FAN_OUT_MANY];
    for (turn, ((watchers, events), name)) in options.fan_outs.into_iter().zip(names).enumerate() {
        let namespace = format!("fan-{turn}");
        bench.create_namespace(&namespace).await?;
        let before = usage::cpu_times(&bench.pids)?;
        let rate = run(bench, &namespace, watchers, events).await?;
        let used = usage::since(&before, &bench.pids)?.format_per_op(watchers * events);
        progress(&format!(
            "  {watchers} watchers, {events} events: {rate:.0}/s; {used}"
        ));
        measurements.insert(name, rate);
    }
    measurements.insert(table::MEMORY_AFTER_FAN_OUT, bench.anonymous_mb()?);
    Ok(())
}

/// Returns deliveries per second, from the first create until the last watcher has all events.
async fn run(
    bench: &ApiUnderTest,
    namespace: &str,
    watchers: usize,
    events: usize,
) -> TestResult<f64> {
    let connections = bench.dialer.dial_all(&bench.endpoints, CONNECTIONS).await?;
    let creators = bench.dialer.dial_all(&bench.endpoints, CONNECTIONS).await?;
    let mut watches = JoinSet::new();
    for connection in connections.iter().cycle().take(watchers) {
        let lines = open_watch(connection, namespace).await?;
        watches.spawn(wait_for_events(lines, events));
    }
    let create: RequestFactory = Arc::new({
        let namespace = namespace.to_owned();
        move |n| objects::post(&namespace, n)
    });
    let start = Instant::now();
    load::run(&creators, CREATORS, 0..events, StatusCode::CREATED, &create).await?;
    while let Some(one) = watches.join_next().await {
        one??;
    }
    Ok(to_f64(watchers * events) / start.elapsed().as_secs_f64())
}

async fn open_watch(connection: &BenchConnection, namespace: &str) -> TestResult<WatchLineCounter> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps?watch=1");
    WatchLineCounter::open(connection, path).await
}

async fn wait_for_events(mut lines: WatchLineCounter, events: usize) -> TestResult<()> {
    let all = async {
        let mut seen = 0;
        while seen < events {
            match lines.next().await? {
                Some(more) => seen += more,
                None => return Err(TestError::new(format!("a watch ended after {seen} events"))),
            }
        }
        Ok(())
    };
    wait::timeout("the delivery of all events", DELIVERY_TIMEOUT, all).await?
}
