//! `stoa-e2e store kills`.

use std::fmt;

use stoa_harness::TestResult;
use stoa_harness::fault_test::{TestReport, kills};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of times to kill the leader.
    #[arg(long, default_value_t = 200)]
    kills: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 1_000)]
    rate: u32,
    /// Seed for how long killed nodes stay down.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        let options = kills::Options {
            kills: self.kills,
            rate: self.rate,
            seed: self.seed,
        };
        kills::run(&options).await
    }
}

impl fmt::Display for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kills, rate, seed } = self;
        write!(f, "kills --kills {kills} --rate {rate} --seed {seed}")
    }
}
