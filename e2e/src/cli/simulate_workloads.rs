//! `stoa-e2e simulate-workloads`: runs seeds of the simulation of workloads.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::panic::catch_unwind;
use std::process::ExitCode;

use harness::TestResult;

use super::allocation::{first_failure, parse_range};

/// Flags of `stoa-e2e simulate-workloads`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of seeds to run from 0, or a range that excludes its upper bound.
    #[arg(long, value_name = "N|FROM..TO", default_value = "10000")]
    seeds: String,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Run the campaign of outages: lost servers, partitions, lost zones, dead webhooks and skewed clocks.
    #[arg(long)]
    outages: bool,
    /// Print every request and fault of a seed that fails.
    #[arg(long)]
    trace: bool,
}

/// Runs the seeds until one fails.
///
/// # Errors
/// Fails if `--seeds` is invalid.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    let (from, to) = match args.seeds.parse() {
        Ok(count) => (0, count),
        Err(_) => parse_range(&args.seeds)?,
    };
    let run_seed = match (args.outages, args.trace) {
        (false, false) => violation::<false, false>,
        (false, true) => violation::<false, true>,
        (true, false) => violation::<true, false>,
        (true, true) => violation::<true, true>,
    };
    let Some((seed, message)) = first_failure(from, to, args.threads.max(1), run_seed) else {
        println!("{} seeds passed every check", to - from);
        return Ok(ExitCode::SUCCESS);
    };
    println!("seed {seed} FAILED: {message}");
    let next = seed + 1;
    let outages = if args.outages { " --outages" } else { "" };
    println!("to reproduce: stoa-e2e simulate-workloads{outages} --seeds {seed}..{next} --trace");
    Ok(ExitCode::FAILURE)
}

fn violation<const HAS_OUTAGES: bool, const IS_TRACED: bool>(seed: u64) -> Option<String> {
    let run_seed = match HAS_OUTAGES {
        true => simulation::run_outage_seed,
        false => simulation::run_seed,
    };
    let checked = catch_unwind(|| run_seed(seed, IS_TRACED).err());
    checked.unwrap_or_else(|_| Some("it panicked".to_owned()))
}
