//! `stoa-e2e compare`: compares the defaults and validation of Pods, the workload controllers, and
//! sequences of writes with those of Kubernetes.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use stoa_harness::simulated_nodes::{ClusterSystem, SimulatedNodes};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, compare, connect};

/// Flags of `stoa-e2e compare`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The kubeconfig of a Kubernetes cluster. It gets dry runs in the namespace `default`, and a
    /// namespace and simulated nodes for each history [default: recorded responses; histories run
    /// on Stoa alone]
    #[arg(long, value_name = "KUBECONFIG")]
    peer: Option<PathBuf>,
    /// Write the peer's responses to this file.
    #[arg(long, value_name = "FILE", requires = "peer")]
    record: Option<PathBuf>,
    /// Number of random histories of Deployments, StatefulSets, DaemonSets and Jobs.
    #[arg(long, default_value_t = 20)]
    histories: u32,
    /// Steps of each history.
    #[arg(long, default_value_t = 12)]
    steps: usize,
    /// Instead of all that, send this many random sequences of writes. The peer gets a namespace, a
    /// CRD and two webhooks, and must run on this host.
    #[arg(long, value_name = "N", requires = "peer", conflicts_with_all = ["record", "histories", "steps"])]
    sequences: Option<u32>,
    /// Seed of the first history or sequence.
    #[arg(long, default_value_t = 0)]
    seed: u32,
}

/// Prints each difference. The exit code is 1 if there is any.
///
/// # Errors
/// Fails if a server cannot be started or reached.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    if let Some((peer, count)) = args.peer.as_ref().zip(args.sequences) {
        return Box::pin(run_sequences(peer, args.seed.into(), count.into())).await;
    }
    let peer_client = match &args.peer {
        Some(path) => Some(connect::from_kubeconfig(path).await?),
        None => None,
    };
    let peer = match &peer_client {
        Some(client) => compare::create_all(client).await?,
        None => compare::recorded()?,
    };
    if let Some(path) = &args.record {
        std::fs::write(path, compare::to_record(&peer)?)?;
    }
    let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
    let stoa = compare::create_all(&cluster.client("s1").await?).await?;
    let differences = compare::differences(&stoa, &peer);
    for difference in &differences {
        println!("{difference}");
    }
    println!("{} of {} Pods differ", differences.len(), stoa.len());

    let stoa = SimulatedNodes::start(cluster.client("s1").await?, ClusterSystem::Stoa);
    let peer = peer_client.map(|client| SimulatedNodes::start(client, ClusterSystem::Kubernetes));
    let seeds = u64::from(args.seed)..u64::from(args.seed) + u64::from(args.histories);
    let failures = compare::workloads::failures(&stoa, peer.as_ref(), seeds, args.steps).await;
    drop(stoa);
    cluster.finish();
    for failure in &failures {
        println!("{failure}\n");
    }
    println!(
        "{} of {} histories differ or do not settle",
        failures.len(),
        args.histories
    );
    Ok(ExitCode::from(u8::from(
        !differences.is_empty() || !failures.is_empty(),
    )))
}

async fn run_sequences(peer: &Path, first: u64, count: u64) -> TestResult<ExitCode> {
    let peer = connect::from_kubeconfig(peer).await?;
    let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
    let report =
        compare::requests::run(cluster.client("s1").await?, peer, first..first + count).await?;
    cluster.finish();
    for script in &report.scripts {
        println!("{script}\n");
    }
    let (sent, accepted) = report.requests;
    println!(
        "{} of {count} sequences differ; {sent} requests, {accepted} accepted; {} sequences ended at an intended difference",
        report.differing, report.ended_early
    );
    Ok(ExitCode::from(u8::from(report.differing > 0)))
}
