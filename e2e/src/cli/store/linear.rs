//! `stoa-e2e store linear`.

use stoa_harness::TestResult;
use stoa_harness::fault_test::TestReport;
use stoa_harness::fault_test::linearizability::{self, FaultMode};
use stoa_harness::fault_test::mutants::StoreMutant;

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seed for the requests and faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Instead of the usual faults, move, clone and roll back one of this many servers.
    #[arg(long, value_name = "SERVERS", conflicts_with = "mutant")]
    #[arg(value_parser = clap::value_parser!(u8).range(3..=7))]
    copies: Option<u8>,
    /// Inject this bug into the store. The checker must catch it, so the run is expected to fail.
    #[arg(long, value_enum)]
    mutant: Option<StoreMutant>,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        if let Some(mutant) = self.mutant {
            return mutant.round(self.seed, self.seconds, true).await;
        }
        let options = linearizability::Options {
            seed: self.seed,
            seconds: self.seconds,
            fault_mode: self.copies.map_or(FaultMode::All, FaultMode::Copies),
            failpoints: String::new(),
        };
        Box::pin(linearizability::run(&options)).await
    }
}
