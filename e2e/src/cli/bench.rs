//! `stoa-e2e bench`: benchmarks a cluster and prints the results with their targets.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_harness::{TestResult, host};

/// Flags of `stoa-e2e bench`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of servers.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Number of agents.
    #[arg(long, default_value_t = 3)]
    agents: usize,
    /// Number of tasks that are pending when the agents are uncordoned.
    #[arg(long, default_value_t = 3_000)]
    backlog: usize,
    /// Number of tasks created sequentially to measure latency.
    #[arg(long, default_value_t = 200)]
    singles: usize,
    /// Number of times to kill the leader.
    #[arg(long, default_value_t = 5)]
    kills: usize,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = stoa_bench::Options {
        replicas: args.replicas,
        agents: args.agents,
        backlog: args.backlog,
        singles: args.singles,
        kills: args.kills,
    };
    println!("{}", host::stoa_binary()?.display());
    println!(
        "{} servers, {} agents, all on this host",
        args.replicas, args.agents
    );
    let measurements = stoa_bench::run(&options).await?;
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
