//! Benchmark of short commands on a fixed number of slots, through `xargs`, HyperQueue, Nomad and each of
//! Stoa's ways to submit them. The systems alternate, and each run starts its system again.
//!
//! Each shell command appends its index to a file. A run fails unless each index is there once. The
//! systems run in a network namespace, with their files in `$TMPDIR`. [`TaskRunner`] lists them.
//!
//! The time runs from the submission until the system reports the last end. For `HyperQueue` it
//! ends with the last line of the file, because its client polls once a second. The CPU time is the
//! whole host's.

mod hyperqueue;
mod nomad;
mod stoa;
mod work;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::ValueEnum;
use stoa_harness::TestResult;
use stoa_harness::measurement::{Measurement, PerfTarget};
use tokio::process::Command;

use self::work::{RunCost, Work};

/// A way to run the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum TaskRunner {
    /// `xargs -P`, which schedules and records nothing.
    Xargs,
    /// One job of HyperQueue, through its Python package.
    Hyperqueue,
    /// One batch job of Nomad, with the driver `raw_exec`.
    Nomad,
    /// An administrator's Tasks of the built-in scheduler, from `stoa apply --wait`.
    Tasks,
    /// The same by a tenant's user, whose commands are isolated.
    TenantTasks,
    /// `stoa run --script --array`, by a tenant's user.
    TenantArray,
    /// Tasks of a scheduler that uses `stoa-framework`, from `stoa apply --wait`.
    Library,
    /// A Mesos framework that fills each offer.
    Mesos,
}

/// Parameters of the benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of commands in a run.
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// The most commands in a run of Nomad, which starts only a few a second.
    #[arg(long, default_value_t = 160, value_parser = clap::value_parser!(u32).range(1..))]
    nomad_tasks: u32,
    /// Number of commands that may run at a time.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    slots: u32,
    /// How long each command sleeps.
    #[arg(long, default_value_t = 0)]
    sleep_ms: u32,
    /// Number of servers for `tenant-array`.
    #[arg(long, default_value_t = 1)]
    servers: usize,
    /// Runs of each system, of which the median counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The systems to measure.
    #[arg(long, value_delimiter = ',', default_values_t = TaskRunner::value_variants().to_vec(), value_enum)]
    systems: Vec<TaskRunner>,
    /// A Python that has the package `hyperqueue`.
    #[arg(long, default_value = "python3")]
    python: PathBuf,
}

/// Each system whose rate has a target, the system that it is compared with, and the target in percent.
const COMPARISONS: [(TaskRunner, TaskRunner, f64); 5] = [
    (TaskRunner::Tasks, TaskRunner::Hyperqueue, 110.0),
    (TaskRunner::TenantTasks, TaskRunner::Hyperqueue, 60.0),
    (TaskRunner::TenantArray, TaskRunner::Hyperqueue, 200.0),
    (TaskRunner::Library, TaskRunner::Tasks, 80.0),
    (TaskRunner::Mesos, TaskRunner::Tasks, 80.0),
];

impl TaskRunner {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is skipped");
        value.get_name().to_owned()
    }

    async fn run(self, options: &Options) -> TestResult<RunCost> {
        let tasks = if self == Self::Nomad {
            options.tasks.min(options.nomad_tasks)
        } else {
            options.tasks
        };
        let work = Work::new(tasks, options.slots, options.sleep_ms)?;
        let cost = match self {
            Self::Xargs => xargs(&work).await,
            Self::Hyperqueue => hyperqueue::run(&work, &options.python).await,
            Self::Nomad => Box::pin(nomad::run(&work)).await,
            Self::Tasks => Box::pin(stoa::tasks(&work)).await,
            Self::TenantTasks => Box::pin(stoa::tenant_tasks(&work)).await,
            Self::TenantArray => Box::pin(stoa::tenant_array(&work, options.servers)).await,
            Self::Library => Box::pin(stoa::library(&work)).await,
            Self::Mesos => Box::pin(stoa::mesos(&work)).await,
        }?;
        work.check_each_ran_once()?;
        Ok(cost)
    }
}

/// Returns the medians. `on_run` gets a line about each run.
///
/// # Errors
/// Fails if a system is not installed, or does not run each command exactly once.
pub async fn run(options: &Options, on_run: fn(&str)) -> TestResult<Vec<Measurement>> {
    let mut costs: BTreeMap<TaskRunner, Vec<RunCost>> = BTreeMap::new();
    for round in 1..=options.rounds {
        for &system in &options.systems {
            let name = system.name();
            let cost = system.run(options).await.map_err(|it| it.context(&name))?;
            on_run(&format!(
                "round {round}, {name}: {:.1} a second, {:.2} ms each",
                cost.tasks_per_s, cost.host_cpu_ms
            ));
            costs.entry(system).or_default().push(cost);
        }
    }
    Ok(summarise(options, &costs))
}

async fn xargs(work: &Work) -> TestResult<RunCost> {
    let indexes: Vec<String> = (0..work.tasks).map(|index| index.to_string()).collect();
    let input = work.write("indexes", &indexes.join("\n"))?;
    let mut xargs = Command::new("xargs");
    xargs.arg("-a").arg(input);
    xargs.args(["-n", "1", "-P", &work.slots.to_string()]);
    xargs.args(["/bin/sh", "-c", &work.script("$0")]);
    work.measure(work.run_to_end(&mut xargs)).await
}

fn summarise(options: &Options, costs: &BTreeMap<TaskRunner, Vec<RunCost>>) -> Vec<Measurement> {
    let mut measurements = Vec::new();
    let mut rates = BTreeMap::new();
    for (system, runs) in costs {
        let mut add = |what: &str, value, unit| {
            let name = format!("{}: {what}", system.name());
            measurements.push(Measurement::new(name, value, unit, PerfTarget::None));
        };
        let rate = median(runs.iter().map(|run| run.tasks_per_s));
        rates.insert(*system, rate);
        add("commands per second", rate, "/s");
        add(
            "host CPU for each",
            median(runs.iter().map(|run| run.host_cpu_ms)),
            "ms",
        );
        if options.sleep_ms > 0 {
            let sleeping = rate * f64::from(options.sleep_ms) / 1_000.0;
            add(
                "slots used",
                100.0 * sleeping / f64::from(options.slots),
                "%",
            );
        }
    }

    for (system, reference, percent) in COMPARISONS {
        if let Some((own, other)) = rates.get(&system).zip(rates.get(&reference)) {
            let name = format!("{}: rate relative to {}", system.name(), reference.name());
            let target = PerfTarget::AtLeast(percent);
            measurements.push(Measurement::new(name, 100.0 * own / other, "%", target));
        }
    }
    measurements
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
