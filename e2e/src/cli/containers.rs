//! `stoa-e2e containers`: runs the scenarios for tasks with images and prints the result of each.

use std::path::PathBuf;
use std::process::ExitCode;

use stoa_harness::containers::{ContainerScenario, Options, build_debian_image};
use stoa_harness::{TestResult, host};

use super::scenarios;

/// Flags of `stoa-e2e containers`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Scenarios to run [default: all]
    #[arg(value_enum, value_name = "SCENARIO")]
    scenarios: Vec<ContainerScenario>,
    /// List the scenarios and exit.
    #[arg(long)]
    list: bool,
    /// The `stoa` binary to test [default: the one next to this program]
    #[arg(long, value_name = "PATH")]
    stoa: Option<PathBuf>,
    /// Build the `image` scenario's image from Debian packages. Needs mmdebstrap, a mirror and
    /// several minutes.
    #[arg(long)]
    debian: bool,
    /// Seed for the timing of agent kills.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Handles `--list`, or re-executes this program in new namespaces and returns its exit code.
/// Returns `None` in the re-executed process.
///
/// # Errors
/// Fails if the process cannot be re-executed.
pub(crate) fn reexec_in_namespaces(args: &Args) -> TestResult<Option<ExitCode>> {
    if args.list {
        scenarios::list::<ContainerScenario>();
        return Ok(Some(ExitCode::SUCCESS));
    }
    scenarios::reexec_in_namespaces(&args.scenarios, || {
        args.options()?;
        if args.debian {
            build_debian_image()
        } else {
            Ok(())
        }
    })
}

/// Runs the scenarios sequentially. A failure is printed and does not stop the others.
///
/// # Errors
/// Fails if the path of a binary is invalid.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = args.options()?;
    let chosen = scenarios::selected(&args.scenarios);
    let run_one = async |scenario: ContainerScenario| {
        let outcome = Box::pin(scenario.run(&options)).await;
        scenarios::print_outcome(outcome, true)
    };
    let command = format!("containers --seed {}", args.seed);
    Ok(scenarios::run(&command, &chosen, ContainerScenario::skip_reason, run_one).await)
}

impl Args {
    /// Whether other tests may run at the same time.
    pub(crate) fn is_untimed(&self) -> bool {
        self.scenarios == [ContainerScenario::Smoke]
    }

    fn options(&self) -> TestResult<Options> {
        Ok(Options {
            stoa: match &self.stoa {
                Some(path) => scenarios::resolve_binary(path)?,
                None => host::stoa_binary()?,
            },
            debian: self.debian,
            seed: self.seed,
        })
    }
}
