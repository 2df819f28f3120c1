//! `stoa-e2e machines`: runs the multi-host scenarios on simulated hosts and prints the result
//! of each.

use std::path::PathBuf;
use std::process::ExitCode;

use stoa_harness::multi_host::{MultiHostScenario, Options, SharedResource};
use stoa_harness::{TestResult, host};

use super::scenarios;

/// Flags of the multi-host scenarios.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Scenarios to run [default: all]
    #[arg(value_enum, value_name = "SCENARIO")]
    scenarios: Vec<MultiHostScenario>,
    /// List the scenarios and exit.
    #[arg(long)]
    list: bool,
    /// The `stoa` binary to test [default: the one next to this program]
    #[arg(long, value_name = "PATH")]
    stoa: Option<PathBuf>,
    /// An older `stoa` binary to upgrade from.
    #[arg(long, value_name = "PATH")]
    old: Option<PathBuf>,
    /// Number of rolling updates in the scenario `services`.
    #[arg(long, default_value_t = 20, value_name = "N")]
    rollouts: u32,
    /// Resources to use up in the scenario `neighbours` [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "RESOURCE")]
    resources: Vec<SharedResource>,
    /// Shorten the outage and the timeouts in the scenario `outage`.
    #[arg(long)]
    short: bool,
    /// Keep the files of the simulated hosts.
    #[arg(long)]
    keep: bool,
    /// Print timings but do not enforce their targets. Use this on a busy host.
    #[arg(long)]
    pub(crate) untimed: bool,
}

/// Handles `--list`, or re-executes this program in new namespaces and returns its exit code.
/// Returns `None` in the re-executed process.
///
/// # Errors
/// Fails if the process cannot be re-executed.
pub(crate) fn reexec_in_namespaces(args: &Args) -> TestResult<Option<ExitCode>> {
    if args.list {
        scenarios::list::<MultiHostScenario>();
        return Ok(Some(ExitCode::SUCCESS));
    }
    scenarios::reexec_in_namespaces(&args.scenarios, || args.options().map(drop))
}

/// Runs the scenarios sequentially. A failure is printed and does not stop the others.
///
/// # Errors
/// Fails if the path of a binary is invalid.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = args.options()?;
    let chosen = scenarios::selected(&args.scenarios);
    let skip_reason =
        |scenario: MultiHostScenario| scenario.skip_reason(&options).map(str::to_owned);
    let run_one = async |scenario: MultiHostScenario| {
        let outcome = Box::pin(scenario.run(&options)).await;
        scenarios::print_outcome(outcome, !args.untimed)
    };
    Ok(scenarios::run("machines", &chosen, skip_reason, run_one).await)
}

impl Args {
    fn options(&self) -> TestResult<Options> {
        Ok(Options {
            stoa: match &self.stoa {
                Some(path) => scenarios::resolve_binary(path)?,
                None => host::stoa_binary()?,
            },
            old: self
                .old
                .as_deref()
                .map(scenarios::resolve_binary)
                .transpose()?,
            keep: self.keep,
            rollouts: self.rollouts,
            resources: self.resources.clone(),
            short: self.short,
        })
    }
}
