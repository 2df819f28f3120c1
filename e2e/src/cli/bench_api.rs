//! `stoa-e2e bench-api`: benchmarks the API server with one and three replicas against
//! kube-apiserver.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use stoa_bench::api::{self, ApiBenchRow, ApiResults, KubeBinaries, Options, REPLICA_COUNTS};
use stoa_bench::etcd;
use stoa_harness::{TestError, TestResult, host};

/// Flags of `stoa-e2e bench-api`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Replica counts to measure: 1, 3 or both.
    #[arg(long, value_delimiter = ',', default_values_t = REPLICA_COUNTS)]
    replicas: Vec<usize>,
    /// Number of runs, each on new clusters. The medians are printed.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Also measure this kube-apiserver binary, alternating with Stoa.
    #[arg(long, value_name = "PROGRAM")]
    kube_apiserver: Option<PathBuf>,
    /// The etcd binary for kube-apiserver.
    #[arg(long, value_name = "PROGRAM", default_value = etcd::PROGRAM)]
    etcd: PathBuf,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

impl Args {
    fn kube_binaries(&self) -> TestResult<Option<KubeBinaries>> {
        let Some(apiserver) = &self.kube_apiserver else {
            return Ok(None);
        };
        Ok(Some(KubeBinaries {
            apiserver: resolve_program(apiserver)?,
            etcd: resolve_program(&self.etcd)?,
        }))
    }
}

/// Leaves a bare name to be looked up in PATH, and makes any other path absolute.
fn resolve_program(program: &Path) -> TestResult<PathBuf> {
    if program.components().count() > 1 {
        return Ok(std::path::absolute(program)?);
    }
    Ok(program.to_owned())
}

/// Runs the benchmark and prints the table.
///
/// # Errors
/// Fails if a measured operation fails.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    if let Some(other) = args
        .replicas
        .iter()
        .find(|size| !REPLICA_COUNTS.contains(size))
    {
        return Err(TestError::new(format!(
            "--replicas {other}: must be 1 or 3, the sizes for which kube-apiserver was measured"
        )));
    }
    let _lock = host::HostLock::exclusive()?;
    // Use one thread: a client that migrates between cores slows the servers more than it gains.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let rows = runtime.block_on(Box::pin(measure(args)))?;
    print(&ApiBenchRow::heading());
    for row in &rows {
        print(row);
    }
    let missed = rows.iter().any(|row| !row.meets_target());
    Ok(if args.check && missed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

async fn measure(args: &Args) -> TestResult<Vec<ApiBenchRow>> {
    let options = &args.options;
    let binaries = args.kube_binaries()?;
    print_setup(args, binaries.as_ref()).await?;
    let mut stoa: [Vec<ApiResults>; 2] = Default::default();
    let mut live_baseline: [Vec<ApiResults>; 2] = Default::default();
    for round in 1..=args.rounds.max(1) {
        for (at, size) in REPLICA_COUNTS.into_iter().enumerate() {
            if !args.replicas.contains(&size) {
                continue;
            }
            print_progress(&format!("round {round}, replicas: {size}"));
            let mut measurements = api::measure_limits(options).await?;
            measurements.extend(api::measure(options, size, &mut print_progress).await?);
            stoa[at].push(measurements);
            if let Some(binaries) = &binaries {
                print_progress(&format!(
                    "round {round}, kube-apiserver, etcd members: {size}"
                ));
                let peer = api::measure_kube(binaries, options, size, &mut print_progress).await?;
                live_baseline[at].push(peer);
            }
        }
    }
    let [stoa, live_baseline] =
        [stoa, live_baseline].map(|runs| runs.map(|runs| api::medians(&runs)));
    Ok(api::rows(&stoa, &live_baseline))
}

/// Prints the setup, which is needed to interpret the results.
async fn print_setup(args: &Args, binaries: Option<&KubeBinaries>) -> TestResult<()> {
    let cores = std::thread::available_parallelism()?;
    print(&host::stoa_binary()?.display());
    print(&format!(
        "{cores} cores for all servers and the client; with three replicas, requests go to: {:?}",
        args.options.endpoints
    ));
    print(
        &"kube+1, kube+3: kube-apiserver 1.36 with one and three etcd 3.6 members, recorded \
             earlier on a two-core host; the targets are based on these",
    );
    match binaries {
        Some(binaries) => print(&format!(
            "beside+1, beside+3: {} in this run, alternating with stoa",
            binaries.versions().await?
        )),
        None => print(
            &"kube-apiserver is not measured in this run; pass --kube-apiserver to measure it",
        ),
    }
    print(
        &"anonymous memory: for stoa, the largest replica (a single process); for kube-apiserver, its \
             sum with all etcd members",
    );
    Ok(())
}

#[expect(clippy::print_stdout, reason = "this command prints its results")]
fn print(line: &dyn std::fmt::Display) {
    println!("{line}");
}

/// Prints to stderr, to keep the table contiguous.
fn print_progress(line: &str) {
    eprintln!("{line}");
}
