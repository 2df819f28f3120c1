//! `stoa-e2e bench-agent`: benchmarks task start-up on one agent against crun and runc.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::agent::{self, Options};
use stoa_harness::{TestResult, host};

use super::results;

/// Flags of `stoa-e2e bench-agent`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark and prints the results. Images need root.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = &args.options;
    println!("{}", host::stoa_binary()?.display());
    println!(
        "{} servers and one agent, all on this host",
        options.replicas
    );
    let measurements = agent::run(options).await?;
    Ok(results::report(&measurements, args.check))
}
