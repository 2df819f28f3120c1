//! `stoa-e2e bench-overload`: what one tenant's clients do to the servers and to another tenant.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::overload::{self, Options};
use stoa_harness::{Measurement, TestResult, host};

/// Flags of `stoa-e2e bench-overload`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Prints the results of each load when it has ended.
///
/// # Errors
/// Fails if a server dies, the leader changes, or an agent becomes unreachable.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    println!("{}", host::stoa_binary()?.display());
    let mut has_missed = false;
    let mut report = |measurement: Measurement| {
        println!("{measurement}");
        has_missed |= !measurement.meets_target();
    };
    Box::pin(overload::run(&args.options, &mut report)).await?;
    Ok(ExitCode::from(u8::from(args.check && has_missed)))
}
