//! `stoa-e2e bench-traffic`: benchmarks the Ingress against nginx, and DNS against dnsmasq.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::traffic::{self, Options};
use stoa_harness::multi_host::namespaces;
use stoa_harness::{TestError, TestResult, command, host};

use super::results;

/// Flags of `stoa-e2e bench-traffic`.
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
/// Fails if a program is missing, or a measured operation fails.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    if !namespaces::is_inside() {
        let missing = traffic::PROGRAMS
            .into_iter()
            .find(|name| !command::is_installed(name));
        if let Some(reason) = missing
            .map(|name| format!("`{name}` is not installed"))
            .or_else(namespaces::unavailable_reason)
        {
            return Err(TestError::new(reason));
        }
        let code = namespaces::enter(&std::env::args_os().skip(1).collect::<Vec<_>>())?;
        return Ok(ExitCode::from(u8::from(code != Some(0))));
    }
    println!("{}", host::stoa_binary()?.display());
    crate::run_exclusive(async {
        let measurements = Box::pin(traffic::run(args.options)).await?;
        Ok(results::report(&measurements, args.check))
    })
}
