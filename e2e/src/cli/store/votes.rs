//! `stoa-e2e store votes`.

use std::fmt;

use stoa_harness::TestResult;
use stoa_harness::fault_test::{TestReport, votes};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of elections to interrupt.
    #[arg(long, default_value_t = 20)]
    elections: usize,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        let options = votes::Options {
            elections: self.elections,
            failpoints: String::new(),
        };
        votes::run(&options).await
    }
}

impl fmt::Display for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "votes --elections {}", self.elections)
    }
}
