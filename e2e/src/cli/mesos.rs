//! `stoa-e2e mesos`: runs real, unmodified Mesos frameworks from PyPI against `stoa up`.

use std::process::ExitCode;
use std::time::Duration;

use stoa_harness::mesos::executor;
use stoa_harness::mesos::flink::{self, Flink};
use stoa_harness::mesos::pymesos::{self, PYTHONS, Python};
use stoa_harness::mesos::sharing;
use stoa_harness::mesos::spark::{self, Spark};
use stoa_harness::{TestError, TestResult};
use stoa_mesos_types::wire::MesosWireFormat;

/// The framework to run. Each installs its dependencies once into STOA_E2E_CACHE (default: under
/// the user's cache directory).
#[derive(Debug, clap::Subcommand)]
pub(crate) enum MesosCommand {
    /// pymesos 0.3.15 on Python 2.7 and 3.10, where installed: runs a batch through a custom
    /// executor and kills the scheduler halfway.
    Pymesos(PymesosArgs),
    /// Spark 3.5.8: runs jobs with known results while servers, an executor and an agent are
    /// killed.
    Spark(KeepArgs),
    /// Spark 3.5.8 beside a Deployment and a queue of Jobs: measures shares, utilisation, the return
    /// of a lent guarantee and evictions, while the leader is killed.
    Sharing(SharingArgs),
    /// Flink 1.13.6: runs SQL jobs while workers are added and removed.
    Flink(KeepArgs),
}

/// Flags of the pymesos run.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PymesosArgs {
    /// Number of tasks per batch.
    #[arg(long, default_value_t = 500)]
    tasks: usize,
    #[command(flatten)]
    keep: KeepArgs,
}

/// Flags of the sharing run.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct SharingArgs {
    /// Seconds for which the shares are measured. An idle Spark first runs for a fifth of that.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(20..=86_400))]
    seconds: u64,
    #[command(flatten)]
    keep: KeepArgs,
}

/// The `--keep` flag.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct KeepArgs {
    /// Keep the files of the cluster and of its clients.
    #[arg(long)]
    keep: bool,
}

/// Runs the framework and prints one line per check.
///
/// # Errors
/// Fails if a dependency cannot be installed or the cluster does not start.
pub(crate) async fn run(command: &MesosCommand) -> TestResult<ExitCode> {
    let report = match command {
        MesosCommand::Pymesos(batch) => {
            pymesos::run(&install_pythons().await?, batch.tasks, batch.keep.keep).await?
        }
        MesosCommand::Spark(keep) => spark::run(&Spark::install().await?, keep.keep).await?,
        MesosCommand::Sharing(args) => {
            let duration = Duration::from_secs(args.seconds);
            sharing::run(&Spark::install().await?, duration, args.keep.keep).await?
        }
        MesosCommand::Flink(keep) => flink::run(&Flink::install().await?, keep.keep).await?,
    };
    Ok(report.exit_code())
}

/// Returns the usable Python versions and prints why the others are skipped.
async fn install_pythons() -> TestResult<Vec<Python>> {
    let mut found = Vec::new();
    for version in PYTHONS {
        match Python::install(version).await {
            Ok(python) => found.push(python),
            Err(error) => eprintln!("skipping Python {version}: {error}"),
        }
    }
    if found.is_empty() {
        let hint = "pyenv install 2.7.18 3.10.13";
        return Err(TestError::new(format!(
            "no Python version that pymesos supports is installed; try: {hint}"
        )));
    }
    Ok(found)
}

/// Flags of the executor.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct ExecutorArgs {
    /// Use protobuf instead of JSON.
    #[arg(long)]
    protobuf: bool,
}

/// Runs the executor until its agent shuts it down.
///
/// # Errors
/// Fails if it was not started by an agent, or the agent rejects a call.
pub(crate) fn run_executor(args: &ExecutorArgs) -> TestResult<ExitCode> {
    let format = if args.protobuf {
        MesosWireFormat::Protobuf
    } else {
        MesosWireFormat::Json
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(executor::run(format))?;
    Ok(ExitCode::SUCCESS)
}
