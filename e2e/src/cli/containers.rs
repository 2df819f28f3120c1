//! `stoa-e2e containers`: what was promised of tasks with images, each scenario with its verdict.

use std::path::PathBuf;
use std::process::ExitCode;

use super::scenarios;
use crate::containers::{Options, Scenario, make_debian};
use crate::{Outcome, machine};

/// Which scenarios, and with what.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// What is tried [default: everything]
    #[arg(value_enum, value_name = "SCENARIO")]
    scenarios: Vec<Scenario>,
    /// Only name the scenarios.
    #[arg(long)]
    list: bool,
    /// The `stoa` that is tried [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    stoa: Option<PathBuf>,
    /// Make the image of `image` from Debian's packages: takes mmdebstrap, a mirror, and some minutes.
    #[arg(long)]
    debian: bool,
    /// Decides when agents are killed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// What is done outside the namespaces: everything but the scenarios. None when this is the process inside.
///
/// # Errors
/// When the process inside cannot be started.
pub fn outside(args: &Args) -> Outcome<Option<ExitCode>> {
    if args.list {
        scenarios::list::<Scenario>();
        return Ok(Some(ExitCode::SUCCESS));
    }
    scenarios::outside(&args.scenarios, || {
        args.options()?;
        if args.debian { make_debian() } else { Ok(()) }
    })
}

/// Runs the scenarios one after another. One that does not hold is told, and the others go on.
///
/// # Errors
/// When a path names no program.
pub async fn run(args: &Args) -> Outcome<ExitCode> {
    let options = args.options()?;
    let chosen = scenarios::chosen(&args.scenarios);
    let held = async |scenario: Scenario| {
        let outcome = Box::pin(scenario.run(&options)).await;
        scenarios::tell(outcome, true)
    };
    let command = format!("containers --seed {}", args.seed);
    Ok(scenarios::run(&command, &chosen, Scenario::lacks, held).await)
}

impl Args {
    fn options(&self) -> Outcome<Options> {
        Ok(Options {
            stoa: match &self.stoa {
                Some(path) => scenarios::program(path)?,
                None => machine::stoa_binary()?,
            },
            debian: self.debian,
            seed: self.seed,
        })
    }
}
