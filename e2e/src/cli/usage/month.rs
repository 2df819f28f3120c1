//! `stoa-e2e usage month`: the size and the memory of a month of history.

use std::path::Path;
use std::process::{self, ExitCode};
use std::time::Instant;

use stoa_harness::measurement::{Measurement, PerfTarget};
use stoa_harness::process::memory_kib;
use stoa_harness::{TestError, TestResult};
use stoa_usage_history::{
    INTERVAL_S, Options, TIERS, UsageKind, UsageScope, UsageWorker, directory_bytes,
};

use super::{DAY_S, START_S, SyntheticCluster, query};

const MONTH_S: i64 = 31 * DAY_S;

/// The stated size is the default limit, 1 GiB. A month of 1,000 tasks must fit without a loss.
const SIZE_MB_MAX: f64 = 1_073.0;
const MEMORY_MB_MAX: f64 = 20.0;

/// Flags of `stoa-e2e usage month`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of tasks. There is one agent for every ten.
    #[arg(long, default_value_t = 1_000)]
    tasks: usize,
    /// The last hours are recorded every 10 s, as a server does; earlier ones every ten minutes, which
    /// is all that is kept of them. 744 is the whole month.
    #[arg(long, default_value_t = 48, value_parser = clap::value_parser!(i64).range(1..=744))]
    exact_hours: i64,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
    /// Write the ten-minute part to this directory, and exit.
    #[arg(long, hide = true)]
    prefill: Option<std::path::PathBuf>,
}

pub(super) fn run(args: &Args) -> TestResult<ExitCode> {
    let end_s = START_S + MONTH_S;
    let exact_s = end_s - args.exact_hours * 3_600;
    if let Some(directory) = &args.prefill {
        return prefill(directory, args.tasks, exact_s);
    }
    let directory = tempfile::tempdir()?;
    // In another process, so that this one's memory is that of a server that starts on the files.
    let mut filler = process::Command::new(std::env::current_exe()?);
    let filler = filler
        .args(std::env::args_os().skip(1))
        .arg("--prefill")
        .arg(directory.path());
    if !filler.status()?.success() {
        return Err(TestError::new("cannot write the earlier days"));
    }
    let mut cluster = SyntheticCluster::new(args.tasks);
    let mut peaks = UsagePeaks::new(directory.path())?;
    let mut worker = UsageWorker::new(options(directory.path()));
    let mut results = vec![timed("open and verify", || {
        Ok(worker
            .query(&query(UsageKind::Pool, exact_s, 60))
            .map(drop)?)
    })?];
    let mut recording = timed("record one interval", || {
        for start_s in (exact_s..end_s).step_by(INTERVAL_S as usize) {
            worker.record(&cluster.interval(start_s, INTERVAL_S))?;
            peaks.observe()?;
        }
        Ok(())
    })?;
    recording.value /= ((end_s - exact_s) / INTERVAL_S) as f64;
    results.push(recording);
    let mut one = query(UsageKind::Agent, end_s, MONTH_S);
    one.scope = UsageScope::new(UsageKind::Agent, None, Some("n-0"));
    results.push(timed("read the month of one agent", || {
        Ok(worker.query(&one).map(drop)?)
    })?);
    results.push(timed("read the month of all tasks", || {
        read_all_tasks(&mut worker, &mut peaks, args.tasks)
    })?);
    results.extend(peaks.results());
    results.iter().for_each(|result| println!("{result}"));
    let missed = !results.iter().all(Measurement::meets_target);
    Ok(ExitCode::from(u8::from(args.check && missed)))
}

fn options(directory: &Path) -> Options {
    Options {
        is_durable: false,
        ..Options::new(directory.to_owned(), Options::BYTES_DEFAULT)
    }
}

/// Records until `end_s` at the coarsest step. The finer tiers stay empty.
fn prefill(directory: &Path, tasks: usize, end_s: i64) -> TestResult<ExitCode> {
    let coarsest = TIERS[2];
    let mut options = options(directory);
    options.tiers = [coarsest; 3];
    (options.tiers[0].windows, options.tiers[1].windows) = (0, 0);
    let (mut cluster, mut worker) = (SyntheticCluster::new(tasks), UsageWorker::new(options));
    for start_s in (START_S..end_s).step_by(coarsest.step_s as usize) {
        worker.record(&cluster.interval(start_s, coarsest.step_s))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn read_all_tasks(
    worker: &mut UsageWorker,
    peaks: &mut UsagePeaks<'_>,
    tasks: usize,
) -> TestResult<()> {
    let mut query = query(UsageKind::Task, START_S + MONTH_S, MONTH_S);
    query.points = 31;
    let mut complete = 0;
    loop {
        let page = worker.query(&query)?;
        peaks.observe()?;
        let allocated = page.series.iter().map(|one| one.sum.totals.cpu_allocated);
        complete += allocated
            .filter(|core_s| *core_s == 2.0 * MONTH_S as f64)
            .count();
        match page.resume {
            Some(resume) => query.resume = resume,
            None if complete == tasks => return Ok(()),
            None => {
                return Err(TestError::new(format!(
                    "only {complete} tasks have their whole month"
                )));
            }
        }
    }
}

fn timed(name: &str, work: impl FnOnce() -> TestResult<()>) -> TestResult<Measurement> {
    let started = Instant::now();
    work()?;
    let ms = started.elapsed().as_secs_f64() * 1e3;
    Ok(Measurement::new(name, ms, "ms", PerfTarget::None))
}

/// The largest size of the files, and the most memory, so far.
struct UsagePeaks<'a> {
    directory: &'a Path,
    before_kib: u64,
    memory_kib: u64,
    file_bytes: u64,
}

impl<'a> UsagePeaks<'a> {
    fn new(directory: &'a Path) -> TestResult<Self> {
        Ok(Self {
            directory,
            before_kib: memory_kib(process::id(), "RssAnon")?,
            memory_kib: 0,
            file_bytes: 0,
        })
    }

    fn observe(&mut self) -> TestResult<()> {
        let added_kib = memory_kib(process::id(), "RssAnon")?.saturating_sub(self.before_kib);
        self.memory_kib = self.memory_kib.max(added_kib);
        self.file_bytes = self.file_bytes.max(directory_bytes(self.directory));
        Ok(())
    }

    fn results(&self) -> [Measurement; 2] {
        let mb = |name, bytes: u64, max| {
            Measurement::new(name, bytes as f64 / 1e6, "MB", PerfTarget::AtMost(max))
        };
        [
            mb("largest size of the files", self.file_bytes, SIZE_MB_MAX),
            mb(
                "most memory added (resident, anonymous)",
                self.memory_kib << 10,
                MEMORY_MB_MAX,
            ),
        ]
    }
}
