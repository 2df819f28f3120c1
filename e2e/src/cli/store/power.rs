//! `stoa-e2e store power`.

use std::fmt;

use clap::ValueEnum;
use stoa_harness::fault_test::TestReport;
use stoa_harness::fault_test::power::{self, PowerLossScope};
use stoa_harness::{TestError, TestResult, nemesis};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of power failures.
    #[arg(long, default_value_t = 200)]
    trials: usize,
    /// Which nodes lose power.
    #[arg(long, value_enum, default_value = "both")]
    nodes: PowerLossScope,
    /// Writes per second.
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Seed for the timing and targets of the power failures.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Failpoints for all nodes. The test must catch `wal-sync=lie`.
    #[arg(long, default_value = "")]
    faults: String,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        if let Some(reason) = nemesis::unavailable_reason() {
            return Err(TestError::new(format!(
                "cannot simulate power loss on this host: {reason}"
            )));
        }
        let options = power::Options {
            trials: self.trials,
            nodes: self.nodes,
            rate: self.rate,
            failpoints: self.faults.clone(),
            seed: self.seed,
        };
        power::run(&options).await
    }
}

impl fmt::Display for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            trials, rate, seed, ..
        } = self;
        let nodes = self.nodes.to_possible_value();
        let nodes = nodes.as_ref().map_or("both", |nodes| nodes.get_name());
        write!(
            f,
            "power --trials {trials} --nodes {nodes} --rate {rate} --seed {seed}"
        )?;
        match self.faults.as_str() {
            "" => Ok(()),
            faults => write!(f, " --faults {faults}"),
        }
    }
}
