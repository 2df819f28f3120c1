//! `stoa-e2e bench-pods`: benchmarks starting and deleting Pods on one node against the kubelet.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::pods::{self, Options};
use stoa_harness::{TestResult, host};

use super::results;

/// Flags of `stoa-e2e bench-pods`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark and prints the results. Needs root.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    println!("{}", host::stoa_binary()?.display());
    println!(
        "{} Pods on one node; Stoa has one server and one agent",
        args.options.pods
    );
    let measurements = pods::run(&args.options).await?;
    Ok(results::report(&measurements, args.check))
}
