//! `stoa-e2e store`: fault tests of the bare store. Each prints its measurements with their targets
//! and a one-line result, plus the command to reproduce a failure.
#![expect(clippy::print_stdout, reason = "these commands print their results")]

mod linear;
mod mutants;

use std::process::ExitCode;

use clap::Subcommand;
use stoa_harness::fault_test::{
    TestReport, bit_rot, catchup, disk_full, kills, power, rolling, votes,
};
use stoa_harness::{TestError, TestResult, nemesis};

/// The store's fault tests.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Kill the leader repeatedly under load.
    Kills(kills::Options),
    /// Restart every node in turn under load.
    Rolling(rolling::Options),
    /// Simulate power loss at random times under load. Needs root.
    Power(power::Options),
    /// Fill disks completely under load. Needs root.
    Full(disk_full::Options),
    /// Flip bits in a replica's files and in backups.
    Rot(bit_rot::Options),
    /// Restart and rejoin replicas of a large store.
    Catchup(catchup::Options),
    /// Interrupt elections and check that no vote is lost.
    Votes(votes::Options),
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
    let command_line = Vec::from_iter(std::env::args().skip(1)).join(" ");
    println!("stoa-e2e {command_line}");
    if matches!(command, StoreCommand::Power(_) | StoreCommand::Full(_))
        && let Some(reason) = nemesis::unavailable_reason()
    {
        return Err(TestError::new(format!(
            "cannot inject disk faults on this host: {reason}"
        )));
    }

    let result = match command {
        StoreCommand::Kills(options) => kills::run(options).await,
        StoreCommand::Rolling(options) => rolling::run(options).await,
        StoreCommand::Power(options) => power::run(options).await,
        StoreCommand::Full(options) => disk_full::run(options).await,
        StoreCommand::Rot(options) => bit_rot::run(options).await,
        StoreCommand::Catchup(options) => catchup::run(options).await,
        StoreCommand::Votes(options) => votes::run(options).await,
        StoreCommand::Linear(args) => args.run().await,
        StoreCommand::Mutants(args) => args.run().await,
    };
    let repeat = |error: TestError| {
        TestError::new(format!(
            "FAILED: {error}\nto reproduce: stoa-e2e {command_line}"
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
