//! `stoa-e2e bench-growth`: benchmarks how the CPU time for one more object grows with their number.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::growth::{GrowthCampaign, Options};
use stoa_harness::{TestResult, host};

/// Flags of `stoa-e2e bench-growth`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// Runs the cases, and prints the results of each when it has finished. A case that fails does not
/// stop the others.
///
/// # Errors
/// Fails if a chosen case does not exist, or a kind has no case.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    println!("{}", host::stoa_binary()?.display());
    let campaign = Box::pin(GrowthCampaign::start(args.options.clone())).await?;
    println!(
        "CPU time of one server for one more object, including the {:.1} ms per second of an idle one",
        campaign.idle_cores * 1_000.0
    );
    let mut has_failed = false;
    for case in &campaign.cases {
        match Box::pin(campaign.measure(case)).await {
            Ok(measurements) => {
                for measurement in measurements {
                    println!("{measurement}");
                    has_failed |= args.check && !measurement.meets_target();
                }
            }
            Err(error) => {
                println!("{} FAILED: {error}", case.name);
                has_failed = true;
            }
        }
    }
    Ok(ExitCode::from(u8::from(has_failed)))
}
