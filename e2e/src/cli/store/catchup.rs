//! `stoa-e2e store catchup`.

use std::fmt;

use stoa_harness::TestResult;
use stoa_harness::fault_test::{TestReport, catchup};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of items in the store.
    #[arg(long, default_value_t = 1_000_000)]
    items: u64,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 1_024)]
    value: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 2_000)]
    rate: u32,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        catchup::run(&catchup::Options::new(self.items, self.value, self.rate)).await
    }
}

impl fmt::Display for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { items, value, rate } = self;
        write!(f, "catchup --items {items} --value {value} --rate {rate}")
    }
}
