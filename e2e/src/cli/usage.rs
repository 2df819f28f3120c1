//! `stoa-e2e usage`: the usage history without a cluster, fed with synthetic samples.
#![expect(clippy::print_stdout, reason = "these commands print their results")]
#![expect(
    clippy::disallowed_methods,
    reason = "they use real processes and clocks"
)]

mod campaign;
mod month;

use std::path::PathBuf;
use std::process::ExitCode;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use stoa_harness::TestResult;
use stoa_usage_history::{
    UsageInterval, UsageKind, UsageQuantities, UsageQuery, UsageSample, UsageScope, UsageSubject,
};

const DAY_S: i64 = 86_400;

/// When the synthetic history starts: a midnight.
const START_S: i64 = 20_000 * DAY_S;

const POOLS: usize = 10;

/// The subcommands of `stoa-e2e usage`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum UsageCommand {
    /// Write a month of history, read it, and print its size and the memory that this took.
    Month(month::Args),
    /// Kill the writer at random moments and damage its files. It must start with all that it had,
    /// or, after damage, empty and with a warning.
    Campaign(campaign::Args),
    /// Write until killed, for the campaign.
    #[command(hide = true)]
    Writer { directory: PathBuf },
}

/// Runs the subcommand.
///
/// # Errors
/// Fails if the history fails, or has lost samples.
pub(crate) fn run(command: &UsageCommand) -> TestResult<ExitCode> {
    match command {
        UsageCommand::Month(args) => month::run(args),
        UsageCommand::Campaign(args) => campaign::run(args),
        UsageCommand::Writer { directory } => campaign::write(directory),
    }
}

/// A cluster with ten tasks on each agent. Use is random in every sample, which compresses worst.
struct SyntheticCluster {
    subjects: Vec<UsageSubject>,
    random: SmallRng,
}

impl SyntheticCluster {
    fn new(tasks: usize) -> Self {
        let mut random = SmallRng::seed_from_u64(0);
        let named =
            |kind, count| (0..count).map(move |n| UsageSubject::named(kind, &format!("n-{n}")));
        let tasks_of = (0..tasks).map(|n| {
            let (team, uid) = (n % POOLS, format!("{:036x}", random.random::<u128>()));
            let namespace = (&*format!("team-{team}"), &*format!("{team:036}"));
            UsageSubject::task(namespace, &format!("web-5d8f7c9b6d-{n:05}"), &uid)
        });
        let subjects = named(UsageKind::Replica, 1)
            .chain(named(UsageKind::Pool, POOLS))
            .chain(named(UsageKind::Agent, tasks / 10))
            .chain(tasks_of)
            .collect();
        Self { subjects, random }
    }

    /// Returns an interval in which each subject is allocated 2 cores.
    fn interval(&mut self, start_s: i64, length_s: i64) -> UsageInterval {
        let (length_s, gib) = (length_s as f64, f64::from(1 << 30));
        let random = &mut self.random;
        let mut sample = || UsageSample {
            active_seconds: length_s,
            measured_seconds: length_s - random.random_range(0.0..0.01),
            totals: UsageQuantities {
                cpu_used: random.random_range(0.0..2.0) * length_s,
                memory_used: random.random_range(1.0..2.0) * gib * length_s,
                cpu_allocated: 2.0 * length_s,
                memory_allocated: 4.0 * gib * length_s,
                gpu_allocated: 0.0,
                disk_allocated: 10.0 * gib * length_s,
            },
        };
        let samples = self
            .subjects
            .iter()
            .map(|one| (one.clone(), sample()))
            .collect();
        UsageInterval { start_s, samples }
    }
}

/// Returns a query for all series of a kind in the last `length_s`.
fn query(kind: UsageKind, now_s: i64, length_s: i64) -> UsageQuery {
    UsageQuery {
        scope: UsageScope::new(kind, None, None),
        now_s,
        since_s: now_s - length_s,
        until_s: now_s,
        points: i64::MAX,
        limit: usize::MAX,
        resume: String::new(),
    }
}
