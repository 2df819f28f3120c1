//! API server benchmark with one and three replicas, driven over HTTPS by a lightweight HTTP/2
//! client. Results are compared with recorded kube-apiserver results from a similar host, with a
//! live kube-apiserver if one is available, and with the hardware limits.
//!
//! Client and servers share the host. Each client waits for a response before it sends the next
//! request. Requests are cheap to encode, and responses are discarded once their status is known.

mod agents;
mod client;
mod fan_out;
mod kube;
mod limits;
mod load;
mod objects;
mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;

use http::{Method, StatusCode};
use stoa_apiserver::pki::CertSubject;
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, host};

pub use kube::KubeBinaries;
pub use table::{ApiBenchRow, rows};

use client::{BenchDialer, BenchRequest, JSON};
use kube::KubeApiServer;

/// Benchmark results, keyed by row name.
pub type ApiResults = BTreeMap<&'static str, f64>;

/// Progress callback, since a full benchmark takes minutes.
pub type BenchProgress<'a> = &'a mut dyn FnMut(&str);

/// The replica counts to compare, one table column each.
pub const REPLICA_COUNTS: [usize; 2] = [1, 3];

const FAN_OUTS: [(usize, usize); 2] = [(100, 1_000), (1_000, 300)];

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum ApiBenchPart {
    /// Raw disk writes and raw TLS, without a Stoa server.
    Limits,
    /// Create, get, update and list, with memory use before and after.
    Objects,
    /// Watch fan-out: one change delivered to many watchers.
    Fan,
    /// Agents that watch their own tasks while statuses change.
    Agents,
}

/// Which replicas the client connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TargetReplicas {
    /// The leader.
    Leader,
    /// A follower, if there is one.
    Follower,
    /// All replicas, round robin by connection.
    All,
}

/// Parameters of the API benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Parts to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [ApiBenchPart::Limits, ApiBenchPart::Objects, ApiBenchPart::Fan])]
    pub parts: Vec<ApiBenchPart>,
    /// Which replicas receive the requests.
    #[arg(long = "doors", value_name = "DOORS", value_enum, default_value_t = TargetReplicas::Leader)]
    pub endpoints: TargetReplicas,
    /// Data directory. Raw writes are measured on the same disk.
    #[arg(long = "dir", value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    pub root: PathBuf,
    /// Number of objects to create: an eleventh by one client, the rest by 64 and 256 clients.
    #[arg(long, default_value_t = 22_000)]
    pub objects: usize,
    /// Number of requests in each get and update measurement.
    #[arg(long, default_value_t = 30_000)]
    pub requests: usize,
    /// Number of full lists. The median is reported.
    #[arg(skip = 7_usize)]
    pub lists: usize,
    /// Numbers of watchers and events for each fan-out measurement.
    #[arg(skip = FAN_OUTS)]
    pub fan_outs: [(usize, usize); 2],
    /// Number of agents, each watching its own tasks.
    #[arg(long, default_value_t = 10_000)]
    pub agents: usize,
    /// Numbers of connections that those watches share, one run each. Real agents use one
    /// connection each.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 32])]
    pub agent_connections: Vec<usize>,
    /// Status updates per second.
    #[arg(skip = 2_000_usize)]
    pub updates_per_s: usize,
    /// Duration of the status updates in seconds, at 2000 per second.
    #[arg(long, default_value_t = 10)]
    pub agents_s: usize,
    /// Number of raw writes, and MiB sent over raw TLS.
    #[arg(skip = 2_000_usize)]
    pub limit_rounds: usize,
}

impl Options {
    fn has_part(&self, part: ApiBenchPart) -> bool {
        self.parts.contains(&part)
    }
}

/// Measures the hardware limits of this host, without a Stoa server.
///
/// # Errors
/// Fails on a disk or network error.
pub async fn measure_limits(options: &Options) -> TestResult<ApiResults> {
    if options.has_part(ApiBenchPart::Limits) {
        limits::measure(options).await
    } else {
        Ok(ApiResults::new())
    }
}

/// Runs all other parts on clusters with this many replicas.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn measure(
    options: &Options,
    replicas: usize,
    progress: BenchProgress<'_>,
) -> TestResult<ApiResults> {
    let mut measurements = ApiResults::new();
    if options.has_part(ApiBenchPart::Objects) || options.has_part(ApiBenchPart::Fan) {
        let (cluster, api) = ApiUnderTest::start_cluster(options, replicas).await?;
        if options.has_part(ApiBenchPart::Objects) {
            measurements.extend(objects::measure(&api, options, progress).await?);
        }
        if options.has_part(ApiBenchPart::Fan) {
            fan_out::measure(&api, options, &mut measurements, progress).await?;
        }
        cluster.finish();
    }
    if options.has_part(ApiBenchPart::Agents) {
        for &connections in &options.agent_connections {
            // Use a new cluster each time: reuse of freed memory would hide the growth.
            let (cluster, api) = ApiUnderTest::start_cluster(options, replicas).await?;
            let endpoints = all_endpoints(&cluster);
            let measured =
                agents::measure(&api, &endpoints, options, connections, progress).await?;
            cluster.finish();
            measurements.extend(measured);
        }
    }
    Ok(measurements)
}

/// Runs the applicable parts against kube-apiserver with this many etcd members.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn measure_kube(
    binaries: &KubeBinaries,
    options: &Options,
    members: usize,
    progress: BenchProgress<'_>,
) -> TestResult<ApiResults> {
    if !options.has_part(ApiBenchPart::Objects) && !options.has_part(ApiBenchPart::Fan) {
        return Ok(ApiResults::new());
    }
    host::raise_open_file_limit();
    let (mut kube, admin) = KubeApiServer::start(binaries, members, &options.root).await?;
    let api = ApiUnderTest {
        dialer: admin.clone(),
        admin,
        endpoints: vec![kube.address().to_owned()],
        pids: kube.pids(),
        memory_scope: MemoryScope::Sum,
    };
    let mut measurements = ApiResults::new();
    if options.has_part(ApiBenchPart::Objects) {
        measurements.extend(objects::measure(&api, options, progress).await?);
    }
    if options.has_part(ApiBenchPart::Fan) {
        let fanned = fan_out::measure(&api, options, &mut measurements, progress).await;
        kube.ensure_alive()?;
        if let Err(error) = fanned {
            // kube-apiserver drops slow watchers, which can happen when client and server share
            // this host.
            progress(&format!(
                "  skipping the remaining fan-out runs of kube-apiserver: {error}"
            ));
        }
    }
    kube.stop().await?;
    Ok(measurements)
}

/// Returns the median of each result over several runs.
#[must_use]
pub fn medians(runs: &[ApiResults]) -> ApiResults {
    let mut samples: BTreeMap<&'static str, Vec<f64>> = BTreeMap::new();
    for (name, value) in runs.iter().flatten() {
        samples.entry(name).or_default().push(*value);
    }
    let median = |(name, values)| (name, super::store::median(values));
    samples.into_iter().map(median).collect()
}

/// Connection details and PIDs of the API servers under test.
struct ApiUnderTest {
    dialer: BenchDialer,
    admin: BenchDialer,
    /// `host:port` of the servers that receive requests.
    endpoints: Vec<String>,
    pids: Vec<u32>,
    memory_scope: MemoryScope,
}

/// Which processes count towards memory use.
#[derive(Clone, Copy)]
enum MemoryScope {
    /// The largest process, if each process is a complete replica.
    Largest,
    /// The sum, if the processes only work together (kube-apiserver and etcd).
    Sum,
}

impl ApiUnderTest {
    async fn start_cluster(options: &Options, replicas: usize) -> TestResult<(TestCluster, Self)> {
        host::raise_open_file_limit();
        let cluster = TestCluster::start(ClusterConfig::new(replicas, 0)).await?;
        if replicas > 1 {
            cluster.wait_all_voters().await?;
        }
        let names = cluster.server_names();
        let targets = match options.endpoints {
            TargetReplicas::All => names.clone(),
            TargetReplicas::Leader => vec![cluster.leader().await?],
            TargetReplicas::Follower => {
                let leader = cluster.leader().await?;
                let other = names.iter().find(|name| **name != leader);
                vec![other.cloned().unwrap_or(leader)]
            }
        };
        let pids = names.iter().map(|name| cluster.pid(name));
        let api = Self {
            // Use a server certificate: only servers may bind a task to an agent directly.
            dialer: BenchDialer::new(&cluster.pki_dir(), &CertSubject::Server("bench".to_owned()))?,
            admin: BenchDialer::new(&cluster.pki_dir(), &CertSubject::Admin)?,
            endpoints: targets
                .iter()
                .map(|name| cluster.api_address(name))
                .collect(),
            pids: pids.collect::<TestResult<_>>()?,
            memory_scope: MemoryScope::Largest,
        };
        Ok((cluster, api))
    }

    async fn create_namespace(&self, name: &str) -> TestResult<()> {
        let endpoint = self
            .endpoints
            .first()
            .ok_or_else(|| TestError::new("no server to send requests to"))?;
        let body = format!("{{\"metadata\":{{\"name\":\"{name}\"}}}}");
        let path = "/api/v1/namespaces".to_owned();
        let create = BenchRequest::new(Method::POST, path, JSON, body.into());
        let connection = self.admin.dial(endpoint).await?;
        connection.call(create, StatusCode::CREATED).await?;
        Ok(())
    }

    /// Returns a server's anonymous memory in MB.
    fn anonymous_mb(&self) -> TestResult<f64> {
        let each = self.pids.iter().map(|pid| anonymous_kib(*pid));
        let each: Vec<_> = each.collect::<TestResult<_>>()?;
        let kib: usize = match self.memory_scope {
            MemoryScope::Largest => each.into_iter().max().unwrap_or(0),
            MemoryScope::Sum => each.into_iter().sum(),
        };
        Ok(stoa_harness::measurement::to_f64(kib) * 1_024.0 / 1_000_000.0)
    }
}

/// Returns the addresses of all replicas, since agents spread their connections over them.
fn all_endpoints(cluster: &TestCluster) -> Vec<String> {
    let names = cluster.server_names();
    names.iter().map(|name| cluster.api_address(name)).collect()
}

fn anonymous_kib(pid: u32) -> TestResult<usize> {
    Ok(usize::try_from(stoa_harness::process::memory_kib(
        pid, "RssAnon",
    )?)?)
}
