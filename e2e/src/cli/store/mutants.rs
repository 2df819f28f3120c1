//! `stoa-e2e store mutants`.

use stoa_harness::fault_test::TestReport;
use stoa_harness::fault_test::mutants::{MutantResult, StoreMutant, test_mutant};
use stoa_harness::{TestError, TestResult};

/// Flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seed of the first round.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of each round of random requests, in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Inject only this bug.
    #[arg(long, value_enum)]
    only: Option<StoreMutant>,
}

impl Args {
    pub(super) async fn run(&self) -> TestResult<TestReport> {
        let all = StoreMutant::ALL.into_iter();
        let mut results = Vec::new();
        for mutant in all.filter(|mutant| self.only.is_none_or(|only| only == *mutant)) {
            let result = Box::pin(test_mutant(mutant, self.seed, self.seconds)).await?;
            eprintln!("{result}");
            results.push(result);
        }
        let table: Vec<_> = results.iter().map(MutantResult::to_string).collect();
        if results.iter().all(|result| result.violation.is_some()) {
            return Ok(TestReport {
                summary: format!("{}\nall {} were caught", table.join("\n"), results.len()),
                measurements: Vec::new(),
            });
        }
        Err(TestError::new(format!("not caught\n{}", table.join("\n"))))
    }
}
