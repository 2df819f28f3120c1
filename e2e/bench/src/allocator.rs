//! Allocator benchmark: the controllers alone in memory, and task binding through the API of real
//! servers.
//!
//! The in-memory part uses no disk or network: `leader.rs` feeds events to the real controllers,
//! and `server.rs` applies their writes. The API part uses real servers and simulated agents.
//! `audit.rs` checks every result: no agent is overcommitted and no run is bound twice.

mod audit;
mod cycles;
mod fixtures;
mod leader;
pub(crate) mod rounds;
mod scores;
mod server;
mod waiting;

use std::fmt;
use std::str::FromStr;

use stoa_harness::Measurement;
use stoa_harness::TestResult;
use stoa_malloc::HeapMode;

use super::api::BenchProgress;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum AllocatorBenchPart {
    /// The controllers alone, with a large cluster in memory.
    Memory,
    /// The scores of all agents for an external scheduler, in memory.
    Scores,
    /// Real servers, with simulated agents.
    Api,
}

/// Parameters of the allocator benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Parts to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [AllocatorBenchPart::Memory, AllocatorBenchPart::Scores, AllocatorBenchPart::Api])]
    pub parts: Vec<AllocatorBenchPart>,
    /// In memory: number of agents.
    #[arg(long, default_value_t = 50_000)]
    pub agents: usize,
    /// In memory: numbers of external frameworks. Each number gets its own cluster.
    #[arg(long, value_delimiter = ',', default_values_t = [200, 1_000, 6_000])]
    pub frameworks: Vec<usize>,
    /// In memory: number of pools, in a two-level tree with quotas.
    #[arg(long, default_value_t = 3_000)]
    pub pools: usize,
    /// In memory: number of agents changed, and of offers declined, per cycle.
    #[arg(long, default_value_t = 1_000)]
    pub changes: usize,
    /// In memory: number of tasks pending for lack of capacity.
    #[arg(long, default_value_t = 100_000)]
    pub waiting: usize,
    /// Through the API: cluster sizes. Each gets its own cluster.
    #[arg(long, value_name = "AGENTSxTASKS", value_delimiter = ',', default_values = ["1000x5000", "10000x100000"])]
    pub rounds: Vec<BindingRound>,
    /// Through the API: number of tasks created sequentially after the backlog is bound.
    #[arg(long, default_value_t = 200)]
    pub singles: usize,
    /// Through the API: number of servers.
    #[arg(long, default_value_t = 3)]
    pub replicas: usize,
}

/// Size of one binding round, written `AGENTSxTASKS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindingRound {
    /// Number of agents.
    pub agents: usize,
    /// Number of tasks pending when the agents are uncordoned.
    pub tasks: usize,
}

impl BindingRound {
    /// Creates a round of the given size.
    #[must_use]
    pub const fn new(agents: usize, tasks: usize) -> Self {
        Self { agents, tasks }
    }
}

impl fmt::Display for BindingRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.agents, self.tasks)
    }
}

impl FromStr for BindingRound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let count = |text: &str| text.parse::<usize>().ok().filter(|count| *count > 0);
        let counts = text.split_once('x');
        counts
            .and_then(|(agents, tasks)| Some(Self::new(count(agents)?, count(tasks)?)))
            .ok_or_else(|| "expected AGENTSxTASKS, for example 1000x5000".to_owned())
    }
}

/// Runs the selected parts.
///
/// # Errors
/// Fails if a measured operation fails or the audit finds a violation.
pub async fn run(options: &Options, progress: BenchProgress<'_>) -> TestResult<Vec<Measurement>> {
    let mut measurements = Vec::new();
    if options.parts.contains(&AllocatorBenchPart::Memory) {
        // Runs first, so that reuse of freed memory cannot hide the growth.
        measurements.extend(waiting::measure(options, progress)?);
        // The mode of a server that has just listed a large cluster.
        HeapMode::Fast.apply();
        for frameworks in &options.frameworks {
            measurements.extend(cycles::measure(options, *frameworks, progress)?);
        }
        HeapMode::Compact.apply();
    }
    if options.parts.contains(&AllocatorBenchPart::Scores) {
        measurements.extend(scores::measure(options, progress)?);
    }
    if options.parts.contains(&AllocatorBenchPart::Api) {
        for round in &options.rounds {
            measurements.extend(rounds::measure(options, *round, progress).await?);
        }
    }
    Ok(measurements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_parse_and_display_round_trip() {
        for (text, round) in [
            ("1000x5000", Some(BindingRound::new(1_000, 5_000))),
            ("0x5", None),
            ("5", None),
            ("x", None),
            ("1x-1", None),
        ] {
            assert_eq!(text.parse::<BindingRound>().ok(), round, "{text}");
        }
        assert_eq!(BindingRound::new(3, 4).to_string(), "3x4");
    }
}
