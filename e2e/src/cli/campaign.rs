//! `stoa-e2e campaign`: injects faults while tasks launch, and checks that every task runs exactly
//! once.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_harness::{TestError, TestResult, campaign};

/// Flags of `stoa-e2e campaign`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of tasks, each of which must run exactly once.
    #[arg(long, default_value_t = 300)]
    tasks: usize,
    /// Rounds of faults per campaign.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Seed for the choice and timing of faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of campaigns, with consecutive seeds.
    #[arg(long, default_value_t = 1)]
    repeat: u64,
    /// Instead, kill the leader during gang scheduling, preemptions, reservations and drains.
    #[arg(long, conflicts_with = "tasks")]
    contended: bool,
}

/// Runs the campaigns sequentially.
///
/// # Errors
/// Fails if a guarantee is violated. The error includes the command to reproduce it.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    for seed in args.seed..args.seed + args.repeat {
        if args.contended {
            run_contended(args.rounds, seed).await?;
            continue;
        }
        let options = campaign::Options {
            tasks: args.tasks,
            rounds: args.rounds,
            seed,
        };
        let report = campaign::run(options).await.map_err(|error| {
            TestError::new(format!(
                "{error}\nto reproduce: stoa-e2e campaign --seed {seed} --tasks {} --rounds {}",
                args.tasks, args.rounds
            ))
        })?;
        println!(
            "seed {seed}: {} tasks ran exactly once; all replicas at revision {}, digest {}",
            report.tasks, report.revision, report.digest
        );
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_contended(rounds: usize, seed: u64) -> TestResult<()> {
    let runs = campaign::contention::run(rounds, seed)
        .await
        .map_err(|error| {
            let again = format!("stoa-e2e campaign --contended --seed {seed} --rounds {rounds}");
            TestError::new(format!("{error}\nto reproduce: {again}"))
        })?;
    println!("seed {seed}: {runs} runs; none lost, none duplicated, no agent overcommitted");
    Ok(())
}
