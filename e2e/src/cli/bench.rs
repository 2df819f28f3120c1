//! `stoa-e2e bench`: benchmarks a cluster and prints the results with their targets.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::Options;
use stoa_harness::{TestResult, host};

use super::results;

/// Flags of `stoa-e2e bench`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = &args.options;
    println!("{}", host::stoa_binary()?.display());
    println!(
        "{} servers, {} agents, all on this host",
        options.replicas, options.agents
    );
    let measurements = stoa_bench::run(options).await?;
    Ok(results::report(&measurements, args.check))
}
