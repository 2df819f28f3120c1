//! `stoa-e2e bench-allocator`: benchmarks task placement, in memory and through the API.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::process::ExitCode;

use stoa_bench::allocator::{self, AllocatorBenchPart, BindingRound, Options};
use stoa_harness::{TestError, TestResult, host};

/// Flags of `stoa-e2e bench-allocator`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Parts to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Options::default().parts)]
    parts: Vec<AllocatorBenchPart>,
    /// In memory: number of agents.
    #[arg(long, default_value_t = Options::default().agents)]
    agents: usize,
    /// In memory: numbers of external frameworks. Each number gets its own cluster.
    #[arg(long, value_delimiter = ',', default_values_t = Options::default().frameworks)]
    frameworks: Vec<usize>,
    /// In memory: number of pools, in a two-level tree with quotas.
    #[arg(long, default_value_t = Options::default().pools)]
    pools: usize,
    /// In memory: number of agents changed, and of offers declined, per cycle.
    #[arg(long, default_value_t = Options::default().changes)]
    changes: usize,
    /// In memory: number of tasks pending for lack of capacity.
    #[arg(long, default_value_t = Options::default().waiting)]
    waiting: usize,
    /// Through the API: cluster sizes. Each gets its own cluster.
    #[arg(long, value_name = "AGENTSxTASKS", value_delimiter = ',', default_values_t = Options::default().rounds)]
    rounds: Vec<BindingRound>,
    /// Through the API: number of tasks created sequentially to measure latency.
    #[arg(long, default_value_t = Options::default().singles)]
    singles: usize,
    /// Through the API: number of servers.
    #[arg(long, default_value_t = Options::default().replicas)]
    replicas: usize,
    /// Exit with code 1 if a target is missed.
    #[arg(long)]
    check: bool,
}

impl Args {
    fn options(&self) -> TestResult<Options> {
        let sizes = [
            ("--agents", self.agents, 1),
            ("--pools", self.pools, 2),
            ("--changes", self.changes, 1),
            ("--waiting", self.waiting, 1),
            ("--singles", self.singles, 1),
            ("--replicas", self.replicas, 1),
        ];
        let frameworks = self.frameworks.iter();
        let frameworks = frameworks.map(|count| ("--frameworks", *count, 1));
        let mut all = sizes.into_iter().chain(frameworks);
        if let Some((flag, given, least)) = all.find(|(_, given, least)| given < least) {
            return Err(TestError::new(format!(
                "{flag} {given}: must be at least {least}"
            )));
        }
        Ok(Options {
            parts: self.parts.clone(),
            agents: self.agents,
            frameworks: self.frameworks.clone(),
            pools: self.pools,
            changes: self.changes,
            waiting: self.waiting,
            rounds: self.rounds.clone(),
            singles: self.singles,
            replicas: self.replicas,
        })
    }
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// Fails if a measured operation fails or the audit finds a violation.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = args.options()?;
    if options.parts.contains(&AllocatorBenchPart::Api) {
        println!("{}", host::stoa_binary()?.display());
    }
    let mut progress = |line: &str| eprintln!("{line}");
    let measurements = allocator::run(&options, &mut progress).await?;
    for measurement in &measurements {
        println!("{measurement}");
    }
    let missed = measurements
        .iter()
        .any(|measurement| !measurement.meets_target());
    Ok(if args.check && missed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}
