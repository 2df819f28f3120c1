//! `stoa-e2e store full`.

use std::fmt;

use stoa_harness::fault_test::{TestReport, disk_full};
use stoa_harness::{TestError, TestResult, nemesis};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of times to fill disks, alternating between the leader's and all of them.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 1_000)]
    rate: u32,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        if let Some(reason) = nemesis::unavailable_reason() {
            return Err(TestError::new(format!(
                "cannot fill disks on this host: {reason}"
            )));
        }
        let options = disk_full::Options {
            rounds: self.rounds,
            rate: self.rate,
        };
        disk_full::run(&options).await
    }
}

impl fmt::Display for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, rate } = self;
        write!(f, "full --rounds {rounds} --rate {rate}")
    }
}
