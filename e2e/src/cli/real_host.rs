//! `stoa-e2e host`: takes the package through the faults of a real host, and prints each step.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use stoa_harness::mesos::pymesos::Python;
use stoa_harness::real_host::{HostCampaign, HostStep, Options};
use stoa_harness::{TestResult, error};

use super::scenarios;

/// Flags of `stoa-e2e host`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The package to test.
    #[arg(long, value_name = "DEB")]
    package: PathBuf,
    /// The package to upgrade from [default: the package to test]
    #[arg(long, value_name = "DEB")]
    previous: Option<PathBuf>,
    /// Seed for the moments of the power cuts.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Steps to run, in this order. A new VM always starts with `install` [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    steps: Vec<HostStep>,
    /// Number of clean reboots.
    #[arg(long, default_value_t = 3, value_name = "N")]
    reboots: u32,
    /// Number of power cuts.
    #[arg(long, default_value_t = 10, value_name = "N")]
    power_cuts: u32,
    /// Pause the VM at the end instead of deleting it, and do not purge after a failed step.
    #[arg(long)]
    keep: bool,
    /// Continue in the kept VM of this directory.
    #[arg(long, value_name = "DIR")]
    resume: Option<PathBuf>,
    /// Only run this script in the kept VM, and print its output.
    #[arg(long, value_name = "SCRIPT", requires_all = ["resume", "keep"], conflicts_with = "steps")]
    run: Option<String>,
}

/// Runs the campaign.
///
/// # Errors
/// Fails if a package is missing, or the VM cannot be started.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    let python = tokio::runtime::Runtime::new()?.block_on(Python::install("3.10"))?;
    let options = args.options()?;
    let dir = options.dir.clone();
    println!("seed {}; the logs are in {}", args.seed, dir.display());
    let started = Instant::now();
    let mut campaign = HostCampaign::start(options, python.keeper())?;
    println!("the VM is up after {} s", started.elapsed().as_secs());
    if let Some(script) = &args.run {
        println!("{}", campaign.run_script(script)?);
        return Ok(ExitCode::SUCCESS);
    }
    let passed = run_steps(&mut campaign, args)?;
    drop(campaign);
    if args.keep {
        println!("the VM is paused: continue with --resume {}", dir.display());
    } else if passed {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(ExitCode::from(u8::from(!passed)))
}

/// Runs the steps until the workloads do not return from one. Returns whether all passed.
fn run_steps(campaign: &mut HostCampaign, args: &Args) -> TestResult<bool> {
    let install = args.resume.is_none().then_some(HostStep::Install);
    let mut steps = scenarios::selected(&args.steps);
    steps.retain(|step| *step != HostStep::Install);
    let mut passed = true;
    for step in install.into_iter().chain(steps) {
        let (name, started) = (scenarios::name(step), Instant::now());
        if step == HostStep::Purge && args.keep && !passed {
            println!("{name} SKIPPED: the VM is kept after a failure");
            continue;
        }
        let outcome = campaign.run(step);
        let mut failures = campaign.take_violations();
        failures.extend(outcome.as_ref().err().map(ToString::to_string));
        let word = if failures.is_empty() {
            "passed"
        } else {
            "FAILED"
        };
        let seconds = started.elapsed().as_secs();
        println!("{name} {word} after {seconds} s ({})", campaign.summary());
        if !failures.is_empty() {
            println!("  {}", failures.join("\n  "));
            campaign.save_diagnostics(&name)?;
            passed = false;
        }
        if outcome.is_err() {
            break;
        }
    }
    Ok(passed)
}

impl Args {
    fn options(&self) -> TestResult<Options> {
        Ok(Options {
            package: scenarios::resolve_binary(&self.package)?,
            previous: scenarios::resolve_binary(self.previous.as_ref().unwrap_or(&self.package))?,
            dir: self.dir()?,
            seed: self.seed,
            reboots: self.reboots,
            power_cuts: self.power_cuts,
            keep: self.keep,
        })
    }

    fn dir(&self) -> TestResult<PathBuf> {
        let Some(dir) = &self.resume else {
            return Ok(tempfile::TempDir::with_prefix("stoa-vm-")?.keep());
        };
        let is_kept = ["disk", "qemu.log"]
            .iter()
            .all(|file| dir.join(file).exists());
        error::ensure(is_kept, || {
            format!("{} has no VM that --keep has kept", dir.display())
        })?;
        Ok(dir.canonicalize()?)
    }
}
