//! `stoa-e2e bench-workloads`: benchmarks rollouts against Kubernetes, and the rules of Services.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::workloads::{self, Options, service_rules};
use stoa_harness::multi_host::namespaces;
use stoa_harness::{TestResult, host};

use super::results;

/// Flags of `stoa-e2e bench-workloads`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Number of Services; 0 skips this part, which needs root.
    #[arg(long, default_value_t = 5_000)]
    services: u16,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Measures the rollouts, then runs this program again in new namespaces for the Services, where the
/// agent's rules cannot affect the host.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    if namespaces::is_inside() {
        return crate::run_exclusive(async {
            println!("{} Services; one server and one agent", args.services);
            let measurements = Box::pin(service_rules::run(args.services.into())).await?;
            Ok(results::report(&measurements, args.check))
        });
    }
    println!("{}", host::stoa_binary()?.display());
    let mut code = ExitCode::SUCCESS;
    if args.options.pods > 0 {
        code = crate::run_exclusive(async {
            println!(
                "a Deployment of {} Pods on simulated nodes; Stoa has one server",
                args.options.pods
            );
            let measurements = Box::pin(workloads::run(&args.options)).await?;
            Ok(results::report(&measurements, args.check))
        })?;
    }
    if args.services == 0 {
        return Ok(code);
    }
    if let Some(reason) = namespaces::unavailable_reason() {
        println!("Services SKIPPED: {reason}");
    } else if namespaces::enter(&std::env::args_os().skip(1).collect::<Vec<_>>())? != Some(0) {
        code = ExitCode::FAILURE;
    }
    Ok(code)
}
