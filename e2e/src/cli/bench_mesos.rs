//! `stoa-e2e bench-mesos`: benchmarks the Mesos scheduler and operator APIs.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::mesos_api::{self, Options};
use stoa_harness::{TestResult, host};

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(options: &Options) -> TestResult<ExitCode> {
    println!("{}", host::stoa_binary()?.display());
    for measurement in mesos_api::run(options).await? {
        println!("{measurement}");
    }
    Ok(ExitCode::SUCCESS)
}
