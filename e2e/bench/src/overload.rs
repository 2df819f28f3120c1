//! One tenant's clients overload the leader of three servers, while another tenant renews a Lease there.
//!
//! 200 clients list objects, leave watches unread and send expensive bodies. The renewals and the
//! servers' memory are measured. `--peer` repeats the list loop on Kubernetes.

mod loads;
mod tenants;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use serde_json::json;
use stoa_harness::measurement::{PerfTarget, milliseconds, percentile, to_f64};
use stoa_harness::{
    ClusterConfig, Measurement, TestCluster, TestResult, connect, error, host, process,
};
use tokio::task::JoinSet;

use loads::{OverloadKind, ResponseCounts};
use tenants::{LEASES, OverloadTenants};

const RENEWAL_PAUSE: Duration = Duration::from_millis(50);

/// Parameters of the benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The kubeconfig of a Kubernetes control plane on this host, which gets the first load. It keeps the
    /// namespaces `busy` and `calm` [default: measure only Stoa]
    #[arg(long, value_name = "KUBECONFIG")]
    peer: Option<PathBuf>,
    /// The loads, in order.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "gzip,secrets,watches,bodies"
    )]
    loads: Vec<OverloadKind>,
    /// Number of the tenant's Pods.
    #[arg(long, default_value_t = 10_000)]
    pods: usize,
    /// Number of the tenant's clients.
    #[arg(long, default_value_t = 200)]
    clients: usize,
    /// Duration of each load.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

/// Runs each load on Stoa, and then the first on the peer.
///
/// # Errors
/// Fails if a server dies, the leader changes, or an agent becomes unreachable.
pub async fn run(options: &Options, report: &mut dyn FnMut(Measurement)) -> TestResult<()> {
    host::raise_open_file_limit();
    // With the default timeout, no load would last long enough to make an agent unreachable.
    let config = ClusterConfig::new(3, 2).server_flags(&["--agent-timeout", "15s"]);
    let cluster = Box::pin(TestCluster::start(config)).await?;
    cluster.wait_all_voters().await?;
    let leader = cluster.leader().await?;
    let admin = cluster.client(&leader).await?;
    let tenants = Box::pin(OverloadTenants::create(
        &cluster.kubeconfig(&leader),
        options.pods,
    ))
    .await?;
    let before = last_transitions(&admin).await?;
    let mut first = None;
    for &kind in &options.loads {
        let p99_ms = measure(("Stoa", &tenants), kind, options, report).await?;
        first.get_or_insert((kind, p99_ms));
        let after = last_transitions(&admin).await?;
        error::ensure(after == before, || format!("{before:?} became {after:?}"))?;
        let mut peak_kib = 0;
        for server in cluster.server_names() {
            peak_kib = peak_kib.max(process::memory_kib(cluster.pid(&server)?, "VmHWM")?);
        }
        let name = format!("Stoa, {kind:?}: a server's peak memory so far");
        let peak_mib = to_f64(usize::try_from(peak_kib >> 10)?);
        report(Measurement::new(
            name,
            peak_mib,
            "MiB",
            PerfTarget::AtMost(1_024.0),
        ));
    }
    cluster.finish();
    if let Some((peer, (kind, own_ms))) = options.peer.as_ref().zip(first) {
        let tenants = Box::pin(OverloadTenants::create(peer, options.pods)).await?;
        let peer_ms = measure(("Kubernetes", &tenants), kind, options, report).await?;
        let name = "Stoa's p99 of renewals, of Kubernetes'";
        report(Measurement::new(
            name,
            100.0 * own_ms / peer_ms,
            "%",
            PerfTarget::AtMost(50.0),
        ));
    }
    Ok(())
}

/// Returns the 99th percentile of the renewals in milliseconds.
async fn measure(
    (system, tenants): (&str, &OverloadTenants),
    kind: OverloadKind,
    options: &Options,
    report: &mut dyn FnMut(Measurement),
) -> TestResult<f64> {
    let counts = Arc::new(ResponseCounts::default());
    let mut clients = JoinSet::new();
    for number in 0..options.clients {
        clients.spawn(kind.run(tenants.busy.clone(), number, Arc::clone(&counts)));
    }
    let calm = tenants.calm.path().to_owned();
    let duration = Duration::from_secs(options.seconds);
    // A runtime of its own, so that the renewals do not wait for the other clients.
    let renewals = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async { renew(&connect::from_kubeconfig(&calm).await?, duration).await })
    });
    let renewals = renewals.await??;
    if let Some(ended) = clients.try_join_next() {
        ended??;
    }
    clients.shutdown().await;
    let p99_ms = milliseconds(percentile(&renewals, 99));
    for (name, value, unit) in [
        ("responses", to_f64(counts.served.load(Relaxed)), ""),
        (
            "refusals with 429",
            to_f64(counts.rejected.load(Relaxed)),
            "",
        ),
        ("renewals", to_f64(renewals.len()), ""),
        (
            "renewal, median",
            milliseconds(percentile(&renewals, 50)),
            "ms",
        ),
        ("renewal, p99", p99_ms, "ms"),
    ] {
        let name = format!("{system}, {kind:?}: {name}");
        report(Measurement::new(name, value, unit, PerfTarget::None));
    }
    Ok(p99_ms)
}

/// Returns the time of each renewal, including its retries after 429.
async fn renew(client: &Client, duration: Duration) -> TestResult<Vec<Duration>> {
    let path = format!("{LEASES}/leader");
    let mut times = Vec::new();
    let end = Instant::now() + duration;
    while Instant::now() < end {
        let started = Instant::now();
        let patch = json!({"spec": {"leaseTransitions": times.len()}}).to_string();
        let send = || {
            connect::send_body(
                client,
                "PATCH",
                &path,
                "application/merge-patch+json",
                &*patch,
            )
        };
        let mut response = send().await?;
        while response.status == 429 {
            response = send().await?;
        }
        error::ensure(response.status.is_success(), || response.text())?;
        times.push(started.elapsed());
        tokio::time::sleep(RENEWAL_PAUSE).await;
    }
    Ok(times)
}

/// Returns the Raft term, and since when each agent has been ready.
async fn last_transitions(admin: &Client) -> TestResult<Vec<String>> {
    let metrics = connect::get_text(admin, "/metrics").await?;
    let term = metrics
        .lines()
        .filter(|line| line.starts_with("stoa_store_term "));
    let nodes = Api::<Node>::all(admin.clone())
        .list(&Default::default())
        .await?;
    let conditions = nodes
        .into_iter()
        .filter_map(|node| node.status?.conditions)
        .flatten();
    let ready = conditions.filter(|it| it.type_ == "Ready");
    let ready = ready.map(|it| format!("Ready {} since {:?}", it.status, it.last_transition_time));
    let all: Vec<_> = term.map(str::to_owned).chain(ready).collect();
    error::ensure(all.len() == 3, || {
        format!("expected a term and two agents: {all:?}")
    })?;
    Ok(all)
}
