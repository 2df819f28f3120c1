//! Measures create, get, update and list of 1 KiB ConfigMaps, and their memory use.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use stoa_harness::measurement::{milliseconds, percentile, to_f64};
use stoa_harness::{TestResult, error};

use super::client::{BenchConnection, BenchRequest, JSON};
use super::load::{self, ApiLoadResult, RequestFactory};
use super::{ApiResults, ApiUnderTest, BenchProgress, Options, table};

const NAMESPACE: &str = "bench";

/// Bytes of the one value in each ConfigMap.
const VALUE_BYTES: usize = 1_024;

/// Connection counts for light and heavy load.
const CONNECTIONS: usize = 8;
const CONNECTIONS_BUSY: usize = 32;

/// Concurrent clients for gets and updates.
const CLIENTS: usize = 64;

/// Memory allocators release freed memory only after a delay.
const MEMORY_SETTLE_TIME: Duration = Duration::from_secs(5);

pub(super) async fn measure(
    bench: &ApiUnderTest,
    options: &Options,
    progress: BenchProgress<'_>,
) -> TestResult<ApiResults> {
    let mut measurements = ApiResults::new();
    bench.create_namespace(NAMESPACE).await?;
    tokio::time::sleep(MEMORY_SETTLE_TIME).await;
    measurements.insert(table::MEMORY_IDLE, bench.anonymous_mb()?);
    let few = bench.dialer.dial_all(&bench.endpoints, CONNECTIONS).await?;
    let many = bench
        .dialer
        .dial_all(&bench.endpoints, CONNECTIONS_BUSY)
        .await?;
    measure_creates(&few, &many, options.objects, &mut measurements, progress).await?;
    tokio::time::sleep(MEMORY_SETTLE_TIME).await;
    measurements.insert(table::MEMORY_FILLED, bench.anonymous_mb()?);
    measure_lists(&few[0], options, &mut measurements).await?;
    measure_gets(&many, options, &mut measurements, progress).await?;
    let update: RequestFactory = Arc::new({
        let objects = options.objects;
        move |n| {
            let name = name(n % objects);
            BenchRequest::new(Method::PUT, path(&name), JSON, body(&name, n + objects))
        }
    });
    let load = load::run(&many, CLIENTS, 0..options.requests, StatusCode::OK, &update).await?;
    record(&table::UPDATE, &load, &mut measurements, progress);
    tokio::time::sleep(MEMORY_SETTLE_TIME).await;
    measurements.insert(table::MEMORY_AFTER_LOAD, bench.anonymous_mb()?);
    Ok(measurements)
}

/// Creates an eleventh of the objects with one client, and half of the rest each with 64 and 256
/// clients.
async fn measure_creates(
    few: &[BenchConnection],
    many: &[BenchConnection],
    objects: usize,
    measurements: &mut ApiResults,
    progress: BenchProgress<'_>,
) -> TestResult<()> {
    let create: RequestFactory = Arc::new(|n| post(NAMESPACE, n));
    let alone = objects / 11;
    let half = alone + (objects - alone) / 2;
    let workloads = [
        (&table::CREATE_1, few, 1, 0..alone),
        (&table::CREATE_64, many, 64, alone..half),
        (&table::CREATE_256, many, 256, half..objects),
    ];
    for (names, connections, clients, range) in workloads {
        let load = load::run(connections, clients, range, StatusCode::CREATED, &create).await?;
        record(names, &load, measurements, progress);
    }
    Ok(())
}

async fn measure_gets(
    connections: &[BenchConnection],
    options: &Options,
    measurements: &mut ApiResults,
    progress: BenchProgress<'_>,
) -> TestResult<()> {
    let objects = options.objects;
    for (names, query) in [(&table::GET, ""), (&table::GET_ANY, "?resourceVersion=0")] {
        // A prime stride, so that consecutive requests hit distant keys.
        let make: RequestFactory = Arc::new(move |n| {
            BenchRequest::get(format!("{}{query}", path(&name(n * 7_919 % objects))))
        });
        let range = 0..options.requests;
        let load = load::run(connections, CLIENTS, range, StatusCode::OK, &make).await?;
        record(names, &load, measurements, progress);
    }
    Ok(())
}

/// Measures the full list, with and without gzip.
async fn measure_lists(
    connection: &BenchConnection,
    options: &Options,
    measurements: &mut ApiResults,
) -> TestResult<()> {
    let mut plain = Vec::new();
    let mut gzipped = Vec::new();
    for _ in 0..options.lists {
        let (took, bytes) = time_list(connection, false).await?;
        plain.push(took);
        measurements.insert(table::LIST_BYTES, to_f64(bytes) / 1e6);
        let least = options.objects * VALUE_BYTES;
        error::ensure(bytes > least, || format!("a list had {bytes} bytes"))?;
        let (took, bytes) = time_list(connection, true).await?;
        gzipped.push(took);
        measurements.insert(table::LIST_GZIP_BYTES, to_f64(bytes) / 1e6);
    }
    measurements.insert(table::LIST, milliseconds(percentile(&plain, 50)));
    measurements.insert(table::LIST_GZIP, milliseconds(percentile(&gzipped, 50)));
    Ok(())
}

async fn time_list(connection: &BenchConnection, gzip: bool) -> TestResult<(Duration, usize)> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    let request = BenchRequest {
        gzip,
        ..BenchRequest::get(path)
    };
    let start = Instant::now();
    let bytes = connection.call(request, StatusCode::OK).await?;
    Ok((start.elapsed(), bytes))
}

fn record(
    names: &table::WorkloadRows,
    load: &ApiLoadResult,
    measurements: &mut ApiResults,
    progress: BenchProgress<'_>,
) {
    progress(&format!("  {}: {load}", names.rate));
    measurements.insert(names.rate, load.rate());
    measurements.insert(names.p50, load.percentile_ms(50));
    measurements.insert(names.p99, load.percentile_ms(99));
}

/// Returns the request that creates the n-th ConfigMap in a namespace.
pub(super) fn post(namespace: &str, n: usize) -> BenchRequest {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps");
    BenchRequest::new(Method::POST, path, JSON, body(&name(n), n))
}

fn path(name: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{name}")
}

fn name(n: usize) -> String {
    format!("cm-{n:06}")
}

fn body(name: &str, seed: usize) -> Bytes {
    let text = format!(
        "{{\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{{\"name\":\"{name}\"}},\
         \"data\":{{\"payload\":\"{}\"}}}}",
        random_value(seed)
    );
    text.into()
}

/// Returns pseudo-random letters, so that values are distinct and do not compress well.
fn random_value(seed: usize) -> String {
    let mut state = seed as u64 ^ 0x9e37_79b9_7f4a_7c15;
    let mut letter = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'a' + u8::try_from(state % 26).unwrap_or(0))
    };
    (0..VALUE_BYTES).map(|_| letter()).collect()
}
