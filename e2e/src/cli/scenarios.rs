//! Shared code of the scenario subcommands: selecting, listing, running and reporting scenarios.
#![expect(clippy::print_stdout, reason = "these commands print their results")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::ValueEnum;
use stoa_harness::fault_test::TestReport;
use stoa_harness::multi_host::namespaces;
use stoa_harness::{TestError, TestResult, error};

/// Returns the requested scenarios, or all of them if none was named.
pub(super) fn selected<S: ValueEnum + Copy>(requested: &[S]) -> Vec<S> {
    if requested.is_empty() {
        S::value_variants().to_vec()
    } else {
        requested.to_vec()
    }
}

/// Re-executes this program in new namespaces and returns its exit code. Returns `None` in the
/// re-executed process. `validate` checks the flags before anything is set up.
///
/// # Errors
/// Fails if this host cannot run the scenarios or the process cannot be re-executed.
pub(super) fn reexec_in_namespaces<S: ValueEnum + Copy>(
    requested: &[S],
    validate: impl FnOnce() -> TestResult<()>,
) -> TestResult<Option<ExitCode>> {
    if namespaces::is_inside() {
        return Ok(None);
    }
    if let Some(reason) = namespaces::unavailable_reason() {
        for scenario in selected(requested) {
            println!("{} SKIPPED: {reason}", name(scenario));
        }
        return Err(TestError::new("no scenario could run here"));
    }
    validate()?;
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    let is_good = namespaces::enter(&args)? == Some(0);
    Ok(Some(exit_code(is_good)))
}

/// Runs the scenarios sequentially. A failure is printed and does not stop the others.
/// `skip_reason` returns a reason to skip a scenario; `run_one` runs it and prints its results.
pub(super) async fn run<S: ValueEnum + Copy>(
    command: &str,
    scenarios: &[S],
    skip_reason: impl Fn(S) -> Option<String>,
    run_one: impl AsyncFn(S) -> TestResult<()>,
) -> ExitCode {
    let mut failed = Vec::new();
    for &scenario in scenarios {
        let name = name(scenario);
        if let Some(reason) = skip_reason(scenario) {
            println!("{name} SKIPPED: {reason}");
            continue;
        }
        println!("{name}: {}", description(scenario));
        let start = Instant::now();
        let outcome = run_one(scenario).await;
        let word = if outcome.is_ok() { "passed" } else { "FAILED" };
        println!("{name} {word} after {:.0} s", start.elapsed().as_secs_f64());
        failed.extend(outcome.err().map(|error| (name, error)));
    }
    // The logs of a failed scenario are long, so its error comes last.
    for (name, error) in &failed {
        println!("{name}: {error}\nto reproduce: stoa-e2e {command} {name}");
    }
    exit_code(failed.is_empty())
}

/// Prints a scenario's results. Missed targets fail it only if `timed` is set.
pub(super) fn print_outcome(outcome: TestResult<TestReport>, timed: bool) -> TestResult<()> {
    let report = outcome?;
    for measurement in &report.measurements {
        println!("  {measurement}");
    }
    for line in report.summary.lines() {
        println!("  {line}");
    }
    error::ensure(!timed || report.meets_targets(), || {
        "a target was missed".to_owned()
    })
}

const fn exit_code(passed: bool) -> ExitCode {
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Returns the absolute path of a binary.
pub(super) fn resolve_binary(path: &Path) -> TestResult<PathBuf> {
    let found = std::fs::canonicalize(path);
    found.map_err(|e| TestError::from(e).context(&path.display().to_string()))
}

/// Prints the name and description of each scenario.
pub(super) fn list<S: ValueEnum + Copy>() {
    for &scenario in S::value_variants() {
        println!("{:<14} {}", name(scenario), description(scenario));
    }
}

/// Returns the scenario's name on the command line.
pub(super) fn name<S: ValueEnum + Copy>(scenario: S) -> String {
    let value = scenario.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

/// Returns the scenario's help text.
fn description<S: ValueEnum + Copy>(scenario: S) -> String {
    let value = scenario.to_possible_value();
    let help = value.and_then(|value| value.get_help().cloned());
    help.map_or_else(String::new, |help| help.to_string())
}
