//! `stoa-e2e bench-allocator`: benchmarks task placement, in memory and through the API.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::allocator::{self, AllocatorBenchPart, Options};
use stoa_harness::{TestError, TestResult, host};

use super::results;

/// Flags of `stoa-e2e bench-allocator`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

fn check_sizes(options: &Options) -> TestResult<()> {
    let sizes = [
        ("--agents", options.agents, 1),
        ("--pools", options.pools, 2),
        ("--changes", options.changes, 1),
        ("--waiting", options.waiting, 1),
        ("--singles", options.singles, 1),
        ("--replicas", options.replicas, 1),
    ];
    let frameworks = options.frameworks.iter();
    let frameworks = frameworks.map(|count| ("--frameworks", *count, 1));
    let mut all = sizes.into_iter().chain(frameworks);
    if let Some((flag, given, least)) = all.find(|(_, given, least)| given < least) {
        return Err(TestError::new(format!(
            "{flag} {given}: must be at least {least}"
        )));
    }
    Ok(())
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if a measured operation fails or the audit finds a violation.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = &args.options;
    check_sizes(options)?;
    if options.parts.contains(&AllocatorBenchPart::Api) {
        println!("{}", host::stoa_binary()?.display());
    }
    let mut progress = |line: &str| eprintln!("{line}");
    let measurements = allocator::run(options, &mut progress).await?;
    Ok(results::report(&measurements, args.check))
}
