//! `stoa-e2e bench-traffic`: benchmarks the Ingress against nginx, and DNS against dnsmasq.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::traffic::{self, Options};
use stoa_harness::multi_host::namespaces;
use stoa_harness::{Measurement, TestError, TestResult, command, host};

/// Flags of `stoa-e2e bench-traffic`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Length of one measurement.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=30))]
    seconds: u16,
    /// Measurements of each side, of which the median counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of Ingresses and of Services in the second part.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(1..))]
    objects: u16,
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
    let options = Options {
        seconds: args.seconds,
        rounds: args.rounds,
        objects: args.objects,
    };
    crate::run_exclusive(async {
        let measurements = Box::pin(traffic::run(options)).await?;
        measurements
            .iter()
            .for_each(|measurement| println!("{measurement}"));
        let missed = !measurements.iter().all(Measurement::meets_target);
        Ok(ExitCode::from(u8::from(args.check && missed)))
    })
}
