//! `stoa-e2e cost`: counts the allocations and instructions of the life of a Pod, a Task and a Mesos task.
//!
//! The real verbs and controllers run in one thread, so the counts have no noise. The system tier
//! fails if the allocations are 10 % above the counts in this file.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

mod allocations;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use stoa_harness::{TestError, TestResult, error};
use stoa_simulation::cost::{LifeMeasurement, MeasuredLife};

/// Each life with its name, and its allocations when they were last recorded. Lower a count in the
/// commit that improves it.
const LIVES: [(&str, MeasuredLife, u64); 3] = [
    ("pod", MeasuredLife::Pod, 4_441),
    ("task", MeasuredLife::Task, 2_765),
    ("mesos-task", MeasuredLife::MesosTask, 4_457),
];

/// By how much the allocations may exceed their recorded count.
const TOLERANCE_PERCENT: u64 = 10;

/// The number of lives that are averaged.
const COUNT: u16 = 1_000;

/// Flags of `stoa-e2e cost`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Measure only this life.
    #[arg(long, value_parser = LIVES.map(|(name, ..)| name))]
    only: Option<String>,
    /// Also count instructions with valgrind, and write a profile for `callgrind_annotate` of each
    /// life to this directory.
    #[arg(long, value_name = "DIRECTORY")]
    callgrind: Option<PathBuf>,
}

/// Measures the lives. The exit code is 1 if one allocates more than is tolerated.
///
/// # Errors
/// Fails if a life does not end, or valgrind fails.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for (name, life, recorded) in LIVES {
        if args.only.as_ref().is_some_and(|only| only != name) {
            continue;
        }
        let mut measurement = LifeMeasurement::prepare(life).map_err(TestError::new)?;
        let allocations = run_measured_lives(&mut measurement)? / u64::from(COUNT);
        println!("{name:<10} {allocations:>9} allocations ({recorded} are recorded)");
        if allocations * 100 > recorded * (100 + TOLERANCE_PERCENT) {
            println!("{name:<10} FAILED: that is over {TOLERANCE_PERCENT} % more");
            code = ExitCode::FAILURE;
        }
        if let Some(directory) = &args.callgrind {
            let instructions = count_instructions(name, directory)? / u64::from(COUNT);
            println!("{name:<10} {instructions:>9} instructions");
        }
    }
    Ok(code)
}

/// Returns the number of allocations. Callgrind counts only within this function.
#[inline(never)]
fn run_measured_lives(measurement: &mut LifeMeasurement) -> TestResult<u64> {
    let before = allocations::count();
    measurement.run(COUNT.into()).map_err(TestError::new)?;
    Ok(allocations::count() - before)
}

/// Runs this command for one life under callgrind.
fn count_instructions(name: &str, directory: &Path) -> TestResult<u64> {
    std::fs::create_dir_all(directory)?;
    let profile = directory.join(format!("callgrind.{name}"));
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--toggle-collect=*::run_measured_lives"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe()?)
        .args(["cost", "--only", name])
        .output()
        .map_err(|error| TestError::new(format!("cannot run valgrind: {error}")))?;
    error::ensure(!output.stdout.is_empty(), || {
        format!(
            "valgrind failed: {}",
            String::from_utf8_lossy(&output.stderr)
        )
    })?;
    let text = std::fs::read_to_string(&profile)?;
    let mut totals = text
        .lines()
        .filter_map(|line| line.strip_prefix("totals: "));
    let total = totals.next().and_then(|total| total.parse().ok());
    total.ok_or_else(|| TestError::new(format!("{} has no total", profile.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "system tier: large input"]
    fn the_allocations_of_a_life_stay_near_their_recorded_count() {
        let args = Args {
            only: None,
            callgrind: None,
        };
        assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
    }
}
