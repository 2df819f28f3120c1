//! `stoa-e2e bench-agent`: benchmarks task start-up on one agent against crun and runc.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::agent::{self, Options};
use stoa_harness::{TestResult, host};

/// Flags of `stoa-e2e bench-agent`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of servers.
    #[arg(long, default_value_t = Options::default().replicas)]
    replicas: usize,
    /// Number of tasks that are pending when the agent is uncordoned.
    #[arg(long, default_value_t = Options::default().launches)]
    launches: usize,
    /// Number of tasks created sequentially to measure latency.
    #[arg(long, default_value_t = Options::default().singles)]
    singles: usize,
    /// Number of containers to start with each of crun and runc, if installed.
    #[arg(long, default_value_t = Options::default().containers)]
    containers: usize,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark and prints the results. Images need root.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = Options {
        replicas: args.replicas,
        launches: args.launches,
        singles: args.singles,
        containers: args.containers,
    };
    println!("{}", host::stoa_binary()?.display());
    println!("{} servers and one agent, all on this host", args.replicas);
    let measurements = agent::run(&options).await?;
    for measurement in &measurements {
        println!("{measurement}");
    }
    let missed = measurements
        .iter()
        .any(|measurement| !measurement.meets_target());
    Ok(if args.check && missed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}
