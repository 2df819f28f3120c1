//! `stoa-e2e bench-console`: benchmarks the console on a large cluster.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::console::{FilledCluster, Options};
use stoa_harness::{TestResult, host};

/// Flags of `stoa-e2e bench-console`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Measure only the server.
    #[arg(long)]
    no_browser: bool,
    /// Measure nothing: print a sign-in link, and keep the filled cluster until Ctrl-C.
    #[arg(long, conflicts_with_all = ["no_browser", "consoles", "seconds"])]
    keep: bool,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    println!("{}", host::stoa_binary()?.display());
    let cluster = FilledCluster::start(args.options).await?;
    if args.keep {
        println!("{}", cluster.link().await?);
        println!("For another link: {}", cluster.link_command());
        tokio::signal::ctrl_c().await?;
    } else {
        if !args.no_browser {
            let browser = cluster.measure_browser().await?;
            browser.iter().for_each(|one| println!("{one}"));
        }
        let server = cluster.measure_server().await?;
        server.iter().for_each(|one| println!("{one}"));
    }
    cluster.finish();
    Ok(ExitCode::SUCCESS)
}
