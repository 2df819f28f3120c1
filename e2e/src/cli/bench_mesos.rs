//! `stoa-e2e bench-mesos`: benchmarks the Mesos scheduler and operator APIs.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::mesos_api::{self, Options};
use stoa_harness::{TestResult, host};

/// Flags of `stoa-e2e bench-mesos`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of servers.
    #[arg(long, default_value_t = Options::default().replicas)]
    replicas: usize,
    /// Number of tasks to launch, first by a framework and then by the built-in scheduler.
    #[arg(long, default_value_t = Options::default().launches)]
    launches: usize,
    /// Number of simulated agents to launch them on.
    #[arg(long, default_value_t = Options::default().launch_agents)]
    machines: usize,
    /// Number of tasks that the framework launches per offer.
    #[arg(long, default_value_t = Options::default().per_offer)]
    per_offer: usize,
    /// Number of agents in the GET_STATE benchmark.
    #[arg(long, default_value_t = Options::default().agents)]
    agents: usize,
    /// Number of running tasks in the GET_STATE benchmark.
    #[arg(long, default_value_t = Options::default().tasks)]
    tasks: usize,
    /// Duration of the write load in seconds, run once alone and once alongside GET_STATE.
    #[arg(long, default_value_t = Options::default().seconds)]
    seconds: u64,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = Options {
        replicas: args.replicas,
        launches: args.launches,
        launch_agents: args.machines,
        per_offer: args.per_offer,
        agents: args.agents,
        tasks: args.tasks,
        seconds: args.seconds,
    };
    println!("{}", host::stoa_binary()?.display());
    for measurement in mesos_api::run(&options).await? {
        println!("{measurement}");
    }
    Ok(ExitCode::SUCCESS)
}
