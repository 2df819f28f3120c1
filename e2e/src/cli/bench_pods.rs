//! `stoa-e2e bench-pods`: benchmarks starting and deleting Pods on one node against the kubelet.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::path::PathBuf;
use std::process::ExitCode;

use stoa_bench::pods::{self, Options};
use stoa_harness::{Measurement, TestResult, host};

/// Flags of `stoa-e2e bench-pods`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The kubeconfig of a Kubernetes cluster of one node, which runs on this host and in this
    /// network namespace [default: measure only Stoa]
    #[arg(long, value_name = "KUBECONFIG")]
    peer: Option<PathBuf>,
    /// An image with `sh` and `sleep` that the peer's node has or can pull.
    #[arg(long, value_name = "IMAGE", default_value = "localhost/busybox:1")]
    peer_image: String,
    /// Number of Pods.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    pods: u16,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark and prints the results. Needs root.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = Options {
        peer: args.peer.clone(),
        peer_image: args.peer_image.clone(),
        pods: args.pods.into(),
    };
    println!("{}", host::stoa_binary()?.display());
    println!(
        "{} Pods on one node; Stoa has one server and one agent",
        args.pods
    );
    let measurements = pods::run(&options).await?;
    for measurement in &measurements {
        println!("{measurement}");
    }
    let missed = !measurements.iter().all(Measurement::meets_target);
    Ok(ExitCode::from(u8::from(args.check && missed)))
}
