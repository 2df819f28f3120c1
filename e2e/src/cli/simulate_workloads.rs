//! `stoa-e2e simulate-workloads`: runs seeds of the simulation of workloads.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::mpsc;

use stoa_harness::TestResult;

use super::allocation::{first_failure, parse_range};

type SimulatedSeed = fn(u64, bool) -> Result<stoa_simulation::SeedSummary, String>;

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
    /// Run the campaign of restores from snapshots of random age.
    #[arg(long, conflicts_with = "outages")]
    restores: bool,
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
    let (flag, run_seed): (_, SimulatedSeed) = match (args.outages, args.restores) {
        (true, _) => (" --outages", stoa_simulation::run_outage_seed),
        (_, true) => (" --restores", stoa_simulation::run_restore_seed),
        (false, false) => ("", stoa_simulation::run_seed),
    };
    let (sender, situations) = mpsc::channel();
    let is_traced = args.trace;
    let violation = |seed: u64| match catch_unwind(|| run_seed(seed, is_traced)) {
        Ok(outcome) => outcome
            .map(|summary| _ = sender.send(summary.situations))
            .err(),
        Err(_) => Some("it panicked".to_owned()),
    };
    let Some((seed, message)) = first_failure(from, to, args.threads.max(1), violation) else {
        let mut counts = BTreeMap::<_, u64>::new();
        for situation in situations.try_iter().flatten() {
            *counts.entry(situation).or_default() += 1;
        }
        for (situation, count) in counts {
            println!("{count:>6} seeds: {situation}");
        }
        println!("{} seeds passed every check", to - from);
        return Ok(ExitCode::SUCCESS);
    };
    println!("seed {seed} FAILED: {message}");
    let next = seed + 1;
    println!("to reproduce: stoa-e2e simulate-workloads{flag} --seeds {seed}..{next} --trace");
    Ok(ExitCode::FAILURE)
}
