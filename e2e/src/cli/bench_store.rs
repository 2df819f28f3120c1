//! `stoa-e2e bench-store`: benchmarks the store against etcd.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use stoa_bench::etcd;
use stoa_bench::store::{self, ComparisonRow, Options, StoreProtocol, cost, environment, memory};
use stoa_harness::{TestError, TestResult, command, host};

/// Flags of `stoa-e2e bench-store`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A directory on the disk to measure. Must not be on tmpfs.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Number of rounds, each of which measures both systems. The medians are printed.
    #[arg(long, default_value_t = 2)]
    rounds: usize,
    /// Warm-up time before each measurement, in seconds.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5.0)]
    window: f64,
    /// Number of keys for the memory measurement.
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Number of writes per raw disk measurement.
    #[arg(long, default_value_t = 1_000)]
    floor_rounds: usize,
    /// Protocols used to reach Stoa's store, one table each.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [StoreProtocol::Grpc, StoreProtocol::Frames])]
    wires: Vec<StoreProtocol>,
    /// Parts to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [StoreBenchPart::Clients, StoreBenchPart::Cost, StoreBenchPart::Memory])]
    parts: Vec<StoreBenchPart>,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum StoreBenchPart {
    /// Puts and linearizable reads at several client counts.
    Clients,
    /// Write latency compared with raw fdatasync latency.
    Cost,
    /// Memory with many keys.
    Memory,
}

impl Args {
    fn options(&self, protocol: StoreProtocol) -> TestResult<Options> {
        let seconds = |seconds| Ok::<_, TestError>(Duration::try_from_secs_f64(seconds)?);
        Ok(Options {
            protocol,
            root: self.dir.clone(),
            rounds: self.rounds.max(1),
            warm_up: seconds(self.warm_up)?,
            window: seconds(self.window)?,
            keys: self.keys,
            raw_write_rounds: self.floor_rounds,
        })
    }
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if etcd is not installed or a measured operation fails.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    if !command::is_installed(etcd::PROGRAM) {
        return Err(TestError::new(etcd::NOT_INSTALLED));
    }
    let _lock = host::HostLock::exclusive()?;
    // Use one thread: a client that migrates between cores would slow both systems more than it
    // gains.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let targets_met = runtime.block_on(Box::pin(measure(args)))?;
    Ok(if args.check && !targets_met {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

/// Returns true if no target is missed.
async fn measure(args: &Args) -> TestResult<bool> {
    let first = args.wires.first().copied().unwrap_or(StoreProtocol::Grpc);
    let options = args.options(first)?;
    print(&environment::describe(&options).await?);
    let mut targets_met = true;
    for protocol in &args.wires {
        targets_met &= measure_protocol(args, *protocol).await?;
    }
    if args.parts.contains(&StoreBenchPart::Memory) {
        targets_met &= print_table(&memory::measure(&options, &mut print_progress).await?);
    }
    Ok(targets_met)
}

/// Runs the parts that depend on the protocol.
async fn measure_protocol(args: &Args, protocol: StoreProtocol) -> TestResult<bool> {
    let options = args.options(protocol)?;
    let mut targets_met = true;
    if args.parts.contains(&StoreBenchPart::Clients) {
        let rows = store::compare(&options, &mut print_progress).await?;
        print(&[String::new(), format!("== {protocol}")]);
        targets_met &= print_table(&rows);
    }
    if args.parts.contains(&StoreBenchPart::Cost) {
        let rows = cost::measure(&options).await?;
        targets_met &= rows.iter().all(cost::WriteCostRow::has_no_errors);
        print(&[
            String::new(),
            format!("== {protocol}"),
            cost::WriteCostRow::heading(),
        ]);
        print(&rows);
    }
    Ok(targets_met)
}

fn print_table(rows: &[ComparisonRow]) -> bool {
    print(&[String::new(), ComparisonRow::heading()]);
    print(rows);
    rows.iter().all(ComparisonRow::meets_target)
}

#[expect(clippy::print_stdout, reason = "this command prints its results")]
fn print<T: std::fmt::Display>(lines: &[T]) {
    for line in lines {
        println!("{line}");
    }
}

/// Prints to stderr, to keep the tables contiguous.
fn print_progress(line: &str) {
    eprintln!("{line}");
}
