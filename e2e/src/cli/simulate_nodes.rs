//! `stoa-e2e simulate-nodes`: adds nodes that run nothing to a cluster, for the scripts in `e2e/trials`.
#![expect(clippy::print_stdout, reason = "its caller waits for the line")]

use std::path::PathBuf;
use std::process::ExitCode;

use futures::{StreamExt, TryStreamExt};
use serde_json::json;
use stoa_harness::simulated_nodes::{ClusterSystem, SimulatedNodes, agent_name};
use stoa_harness::{TestResult, connect};

const CONCURRENT_REGISTRATIONS: usize = 64;

/// Flags of `stoa-e2e simulate-nodes`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// An administrator's kubeconfig.
    kubeconfig: PathBuf,
    /// Number of nodes.
    #[arg(long)]
    nodes: usize,
    /// The cluster is Kubernetes.
    #[arg(long)]
    kubernetes: bool,
}

/// Prints `ready` once the nodes accept Pods, and reports on those until it is killed.
///
/// # Errors
/// Fails if a node cannot register.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let system = if args.kubernetes {
        ClusterSystem::Kubernetes
    } else {
        ClusterSystem::Stoa
    };
    let client = connect::from_kubeconfig(&args.kubeconfig).await?;
    let nodes = SimulatedNodes::start(client, system);

    futures::stream::iter(0..args.nodes)
        .map(async |number| nodes.add(&agent_name(number), &json!({})).await)
        .buffer_unordered(CONCURRENT_REGISTRATIONS)
        .try_collect::<()>()
        .await?;
    println!("ready");
    std::future::pending().await
}
