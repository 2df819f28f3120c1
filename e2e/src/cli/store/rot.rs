//! `stoa-e2e store rot`.

use std::fmt;

use stoa_harness::TestResult;
use stoa_harness::fault_test::{TestReport, bit_rot};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of bits to flip, one at a time.
    #[arg(long, default_value_t = 1000)]
    flips: usize,
    /// Seed for the choice of bits.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        let options = bit_rot::Options {
            flips: self.flips,
            seed: self.seed,
        };
        bit_rot::run(&options).await
    }
}

impl fmt::Display for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rot --flips {} --seed {}", self.flips, self.seed)
    }
}
