//! `stoa-e2e bench-tasks`: benchmarks short commands against `xargs`, HyperQueue and Nomad.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::short_tasks::{self, Options};
use stoa_harness::multi_host::namespaces;
use stoa_harness::{TestError, TestResult, host};

use super::results;

/// Flags of `stoa-e2e bench-tasks`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the benchmark in namespaces of its own, and prints the results. Needs root.
///
/// # Errors
/// Fails if a system is not installed, or does not run each command exactly once.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    if !namespaces::is_inside() {
        if let Some(reason) = namespaces::unavailable_reason() {
            return Err(TestError::new(reason));
        }
        let code = namespaces::enter(&std::env::args_os().skip(1).collect::<Vec<_>>())?;
        return Ok(ExitCode::from(u8::from(code != Some(0))));
    }
    println!("{}", host::stoa_binary()?.display());
    crate::run_exclusive(async {
        let measurements = short_tasks::run(&args.options, |line| println!("{line}")).await?;
        Ok(results::report(&measurements, args.check))
    })
}
