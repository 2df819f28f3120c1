//! Benchmark of the time from the change of an endpoint to a real agent's nftables rules.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use kube::Client;
use serde_json::{Value, json};
use stoa_harness::connect::{self, write_json};
use stoa_harness::measurement::{Measurement, PerfTarget, percentile};
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, wait};

const SERVICES: &str = "/api/v1/namespaces/default/services";

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

/// The agent's gauge of the revision that its rules have reached.
const REVISION_METRIC: &str = "stoa_agent_service_rules_revision ";

/// The first address of 198.18.0.0/15, which is reserved for benchmarks. No packet is sent to it.
const FIRST_ENDPOINT: u32 = Ipv4Addr::new(198, 18, 0, 0).to_bits();

const CHANGES: u32 = 200;

const CONCURRENCY: usize = 16;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Creates the Services, and then changes one endpoint at a time. It must run as root, in a network
/// namespace of its own.
///
/// # Errors
/// Fails if a request fails, or the agent does not program its rules.
pub async fn run(services: u32) -> TestResult<Vec<Measurement>> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
    let client = &cluster.client("s1").await?;
    let creations = stream::iter(0..services).map(|number| create_service(client, number));
    let revisions: Vec<u64> = creations
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    wait_for_rules(client, revisions.into_iter().max().unwrap_or(0)).await?;
    let mut samples = Vec::new();
    for change in 0..CHANGES {
        let path = format!("{SLICES}/s{}", change % services);
        let patch = json!({"endpoints": endpoints(services + change)});
        let started = Instant::now();
        let slice = write_json(client, "PATCH", &path, &patch).await?;
        wait_for_rules(client, revision_of(&slice)?).await?;
        samples.push(started.elapsed());
    }
    cluster.finish();
    let result = |percent| {
        let ms = percentile(&samples, percent).as_secs_f64() * 1e3;
        Measurement::new(
            format!("endpoint change to rules, p{percent}"),
            ms,
            "ms",
            PerfTarget::AtMost(100.0),
        )
    };
    Ok([50, 99].map(result).into())
}

/// Creates a Service with its EndpointSlice, and returns the revision of the latter.
async fn create_service(client: &Client, number: u32) -> TestResult<u64> {
    let (name, ports) = (format!("s{number}"), json!([{"name": "http", "port": 80}]));
    let service = json!({"metadata": {"name": name}, "spec": {"ports": ports}});
    write_json(client, "POST", SERVICES, &service).await?;
    let slice = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "ports": ports, "endpoints": endpoints(number),
    });
    revision_of(&write_json(client, "POST", SLICES, &slice).await?)
}

/// Returns three ready endpoints, of which one depends on `number`.
fn endpoints(number: u32) -> Value {
    let endpoint = |offset| {
        let address = Ipv4Addr::from_bits(FIRST_ENDPOINT + offset);
        json!({"addresses": [address], "conditions": {"ready": true}})
    };
    json!([1, 2, 3 + number].map(endpoint))
}

fn revision_of(object: &Value) -> TestResult<u64> {
    let version = object["metadata"]["resourceVersion"].as_str();
    Ok(version.unwrap_or_default().parse()?)
}

/// Polls without a pause, so that a sample is too long by at most two requests.
async fn wait_for_rules(client: &Client, revision: u64) -> TestResult<()> {
    let poll = async {
        loop {
            let page = connect::get_text(client, "/apis/stoa.dev/v1/agents/a1/metrics").await?;
            let reached = page
                .lines()
                .find_map(|line| line.strip_prefix(REVISION_METRIC));
            if reached.and_then(|text| text.parse().ok()) >= Some(revision) {
                return Ok::<(), TestError>(());
            }
        }
    };
    wait::timeout("programming the rules", TIMEOUT, poll).await?
}
