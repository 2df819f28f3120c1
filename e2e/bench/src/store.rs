//! Benchmark of Stoa's store against etcd: three members each, with the same disk, protocol and
//! client.
//!
//! Only one system runs at a time. Each round starts etcd, measures it at every client count and
//! stops it, then does the same for Stoa. The table compares the medians over all rounds. Clients
//! run in a closed loop, so neither system is overloaded.

pub mod cost;
pub mod environment;
pub(crate) mod floor;
mod load;
pub mod memory;
mod protocol;
mod row;
mod system;

use std::path::PathBuf;
use std::time::Duration;

use stoa_harness::TestResult;
use stoa_harness::grpc::Consistency;
use stoa_harness::measurement::{PerfTarget, to_f64};

pub use protocol::StoreProtocol;
pub use row::ComparisonRow;
pub(crate) use row::PerSystem;
pub(crate) use row::median;
pub(crate) use system::StoreSystem;

use load::{LoadClients, StoreBenchOp, StoreLoadResult, StoreWorkload};
use system::RunningSystem;

/// Client counts for puts: those of etcd's own benchmark, plus two in between.
const WRITERS: [usize; 4] = [1, 64, 256, 1_000];

/// Client counts for reads.
const READERS: [usize; 3] = [1, 64, 1_000];

/// Parameters of the store benchmark.
#[derive(Clone, Debug)]
pub struct Options {
    /// The protocol used to reach Stoa's store.
    pub protocol: StoreProtocol,
    /// Data directory of both systems, on the disk under test.
    pub root: PathBuf,
    /// Number of rounds, each of which measures both systems.
    pub rounds: usize,
    /// Warm-up time before each measurement.
    pub warm_up: Duration,
    /// Duration of each measurement.
    pub window: Duration,
    /// Number of keys for the memory measurement.
    pub keys: usize,
    /// Number of writes per raw disk measurement.
    pub raw_write_rounds: usize,
}

/// Progress callback, since a full benchmark takes minutes.
pub type StoreBenchProgress<'a> = &'a mut dyn FnMut(&str);

/// Measures puts and linearizable reads at every client count.
///
/// # Errors
/// Fails if a system cannot be started or reached.
pub async fn compare(
    options: &Options,
    progress: StoreBenchProgress<'_>,
) -> TestResult<Vec<ComparisonRow>> {
    let workloads = default_workloads(options);
    let mut sides = PerSystem::<Vec<Vec<StoreLoadResult>>>::default();
    for round in 1..=options.rounds {
        for system in StoreSystem::BOTH {
            progress(&format!("round {round}, {system}"));
            let loads = measure_system(options, system, &workloads, progress).await?;
            sides.get_mut(system).push(loads);
        }
    }
    let at = |index: usize| sides.map(|rounds| rounds.iter().map(|loads| &loads[index]).collect());
    Ok(workloads
        .iter()
        .enumerate()
        .flat_map(|(index, workload)| rows(workload, &at(index)))
        .collect())
}

fn default_workloads(options: &Options) -> Vec<StoreWorkload> {
    let workload = |op, clients| StoreWorkload {
        op,
        clients,
        warm_up: options.warm_up,
        window: options.window,
    };
    let puts = WRITERS.map(|clients| workload(StoreBenchOp::Put, clients));
    let gets =
        READERS.map(|clients| workload(StoreBenchOp::Get(Consistency::Linearizable), clients));
    puts.into_iter().chain(gets).collect()
}

/// Starts one system, runs all workloads and stops it.
async fn measure_system(
    options: &Options,
    system: StoreSystem,
    workloads: &[StoreWorkload],
    progress: StoreBenchProgress<'_>,
) -> TestResult<Vec<StoreLoadResult>> {
    let dir = options.temp_dir(system)?;
    let running = RunningSystem::start(system, dir.path()).await?;
    let mut loads = Vec::new();
    for workload in workloads {
        let mut clients =
            LoadClients::connect(&running.endpoints(options.protocol)?, workload.clients).await?;
        let load = clients.run(workload, &running.pids()).await?;
        progress(&format!("  {workload}: {load}"));
        loads.push(load);
    }
    running.stop().await?;
    Ok(loads)
}

impl Options {
    /// Creates a temporary directory on the disk under test.
    fn temp_dir(&self, system: StoreSystem) -> TestResult<tempfile::TempDir> {
        let prefix = format!("stoa-bench-{system}-");
        let mut builder = tempfile::Builder::new();
        Ok(builder.prefix(&prefix).tempdir_in(&self.root)?)
    }
}

/// Returns the throughput and p99 targets, as ratios of Stoa's result to etcd's.
fn targets(workload: &StoreWorkload) -> (PerfTarget, PerfTarget) {
    match (workload.op, workload.clients) {
        (StoreBenchOp::Put, 1) => (PerfTarget::AtLeast(2.0), PerfTarget::None),
        (StoreBenchOp::Put, 1_000) => (PerfTarget::AtLeast(3.0), PerfTarget::AtMost(0.5)),
        (StoreBenchOp::Put, _) => (PerfTarget::None, PerfTarget::None),
        (StoreBenchOp::Get(_), _) => (PerfTarget::AtLeast(3.0), PerfTarget::None),
    }
}

fn rows(workload: &StoreWorkload, rounds: &PerSystem<Vec<&StoreLoadResult>>) -> Vec<ComparisonRow> {
    let (rate, p99) = targets(workload);
    let row = |what: &str, unit, target, metric: &dyn Fn(&StoreLoadResult) -> f64| {
        let values =
            rounds.map(|loads| row::median(loads.iter().map(|load| metric(load)).collect()));
        ComparisonRow::new(format!("{workload}: {what}"), unit, values, target)
    };
    let mut rows = vec![
        row("throughput", "/s", rate, &StoreLoadResult::rate),
        row("p50", "ms", PerfTarget::None, &|load| {
            load.percentile_ms(50)
        }),
        row("p99", "ms", p99, &|load| load.percentile_ms(99)),
        row(
            "CPU time of the servers",
            "µs/op",
            PerfTarget::None,
            &|l| l.server_us(),
        ),
        row("CPU time of the client", "µs/op", PerfTarget::None, &|l| {
            l.client_us()
        }),
        row(
            "largest member, anonymous",
            "MB",
            PerfTarget::None,
            &StoreLoadResult::anonymous_mb,
        ),
    ];
    let failed = rounds.map(|loads| to_f64(loads.iter().map(|load| load.errors).sum()));
    if failed.etcd + failed.stoa > 0.0 {
        rows.push(ComparisonRow::failed(format!("{workload}: ERRORS"), failed));
    }
    rows
}
