//! `stoa-e2e store`: fault tests of the bare store. Each prints its measurements with their targets
//! and a one-line result, plus the command to reproduce a failure.
#![expect(clippy::print_stdout, reason = "these commands print their results")]

mod catchup;
mod full;
mod kills;
mod linear;
mod mutants;
mod power;
mod rolling;
mod rot;
mod votes;

use std::process::ExitCode;

use clap::Subcommand;
use stoa_harness::fault_test::TestReport;
use stoa_harness::{TestError, TestResult};

/// The store's fault tests.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Kill the leader repeatedly under load.
    Kills(kills::Args),
    /// Restart every node in turn under load.
    Rolling(rolling::Args),
    /// Simulate power loss at random times under load. Needs root.
    Power(power::Args),
    /// Fill disks completely under load. Needs root.
    Full(full::Args),
    /// Flip bits in a replica's files and in backups.
    Rot(rot::Args),
    /// Restart and rejoin replicas of a large store.
    Catchup(catchup::Args),
    /// Interrupt elections and check that no vote is lost.
    Votes(votes::Args),
    /// Run random requests, watches, kills, freezes and partitions, and check that the history is
    /// linearizable.
    Linear(linear::Args),
    /// Inject bugs into the store and check that each is caught.
    Mutants(mutants::Args),
}

/// Runs one fault test and prints its result.
///
/// # Errors
/// Fails if the test fails. The error includes the command to reproduce it.
pub(crate) async fn run(command: &StoreCommand) -> TestResult<ExitCode> {
    let command_line = match command {
        StoreCommand::Kills(args) => args.to_string(),
        StoreCommand::Rolling(args) => args.to_string(),
        StoreCommand::Power(args) => args.to_string(),
        StoreCommand::Full(args) => args.to_string(),
        StoreCommand::Rot(args) => args.to_string(),
        StoreCommand::Catchup(args) => args.to_string(),
        StoreCommand::Votes(args) => args.to_string(),
        StoreCommand::Linear(args) => args.to_string(),
        StoreCommand::Mutants(args) => args.to_string(),
    };
    println!("stoa-e2e store {command_line}");
    let result = match command {
        StoreCommand::Kills(args) => args.run().await,
        StoreCommand::Rolling(args) => args.run().await,
        StoreCommand::Power(args) => args.run().await,
        StoreCommand::Full(args) => args.run().await,
        StoreCommand::Rot(args) => args.run().await,
        StoreCommand::Catchup(args) => args.run().await,
        StoreCommand::Votes(args) => args.run().await,
        StoreCommand::Linear(args) => args.run().await,
        StoreCommand::Mutants(args) => args.run().await,
    };
    let repeat = |error: TestError| {
        TestError::new(format!(
            "FAILED: {error}\nto reproduce: stoa-e2e store {command_line}"
        ))
    };
    Ok(print_report(&result.map_err(repeat)?))
}

fn print_report(report: &TestReport) -> ExitCode {
    for measurement in &report.measurements {
        println!("{measurement}");
    }
    println!("{}", report.summary);
    if report.meets_targets() {
        ExitCode::SUCCESS
    } else {
        println!("a target was MISSED");
        ExitCode::FAILURE
    }
}
