//! `stoa-e2e bench-failover`: benchmarks how soon a new leader of a large cluster runs a new Job.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::allocator::BindingRound;
use stoa_bench::new_leader::{self, FailoverLoad};
use stoa_harness::{TestResult, host};

/// Flags of `stoa-e2e bench-failover`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Parts to run. Each gets its own cluster.
    #[arg(long, num_args = 1.., value_delimiter = ',', default_values = ["waiting", "running"])]
    parts: Vec<FailoverBenchPart>,
    /// Number of waiting Pods.
    #[arg(long, default_value_t = 50_000)]
    pods: usize,
    /// Numbers of simulated agents and of running tasks.
    #[arg(long, value_name = "AGENTSxTASKS", default_value = "10000x100000")]
    running: BindingRound,
    /// Number of times to kill the leader. The times are medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    kills: u16,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum FailoverBenchPart {
    /// With Pods that fit no node.
    Waiting,
    /// With running tasks.
    Running,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    println!("{}", host::stoa_binary()?.display());
    for part in &args.parts {
        let load = match part {
            FailoverBenchPart::Waiting => FailoverLoad::WaitingPods(args.pods),
            FailoverBenchPart::Running => FailoverLoad::RunningTasks(args.running),
        };
        for measurement in Box::pin(new_leader::measure(load, args.kills.into())).await? {
            println!("{measurement}");
        }
    }
    Ok(ExitCode::SUCCESS)
}
