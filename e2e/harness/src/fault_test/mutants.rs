//! Mutation tests for the fault tests: each mutant injects one bug into the store, which the
//! corresponding fault test must catch.

use std::fmt;

use crate::TestResult;
use crate::fault_test::linearizability::{self, FaultMode};
use crate::fault_test::power::{self, PowerLossScope};
use crate::fault_test::{TestReport, votes};

/// Rounds after which a mutant counts as not caught.
pub(crate) const ROUNDS_MAX: u64 = 12;

/// A bug to inject into the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreMutant {
    /// Writes are acknowledged before they are in the log.
    AckBeforeFsync,
    /// The log is written and never synced.
    SkippedFsync,
    /// A leader serves linearizable reads without confirming its leadership.
    StaleRead,
    /// A change is missing from the watch history.
    LostWatchEvent,
    /// A vote is granted before it is persisted.
    VoteReordered,
}

impl StoreMutant {
    /// All mutants.
    pub const ALL: [Self; 5] = [
        Self::AckBeforeFsync,
        Self::SkippedFsync,
        Self::StaleRead,
        Self::LostWatchEvent,
        Self::VoteReordered,
    ];

    /// Runs one round of the fault test that should catch this bug. It must pass if `inject` is
    /// false.
    ///
    /// # Errors
    /// Fails with the violation, or if the test cannot complete.
    pub async fn round(self, seed: u64, seconds: u64, inject: bool) -> TestResult<TestReport> {
        let failpoint = |text: &'static str| if inject { text } else { "" };
        match self {
            Self::AckBeforeFsync => {
                run_linearizability(
                    seed,
                    seconds,
                    FaultMode::KillAll,
                    failpoint("wal-write=lie"),
                )
                .await
            }
            Self::SkippedFsync => run_power_loss(seed, failpoint("wal-sync=lie")).await,
            Self::StaleRead => {
                let fault_mode = FaultMode::IsolateLeader;
                run_linearizability(seed, seconds, fault_mode, failpoint("read-index=lie")).await
            }
            // The failpoint is armed now and then, for one change at a time.
            Self::LostWatchEvent if inject => {
                run_linearizability(seed, seconds, FaultMode::DropWatchEvents, "").await
            }
            Self::LostWatchEvent => {
                run_linearizability(seed, seconds, FaultMode::NoFaults, "").await
            }
            Self::VoteReordered => run_votes(failpoint("wal-vote=lie")).await,
        }
    }
}

async fn run_linearizability(
    seed: u64,
    seconds: u64,
    fault_mode: FaultMode,
    faults: &str,
) -> TestResult<TestReport> {
    let options = linearizability::Options {
        seed,
        seconds,
        fault_mode,
        failpoints: faults.to_owned(),
    };
    Box::pin(linearizability::run(&options)).await
}

async fn run_power_loss(seed: u64, faults: &str) -> TestResult<TestReport> {
    let options = power::Options {
        trials: 3,
        nodes: PowerLossScope::All,
        rate: 500,
        failpoints: faults.to_owned(),
        seed,
    };
    power::run(&options).await
}

async fn run_votes(faults: &str) -> TestResult<TestReport> {
    let options = votes::Options {
        elections: 5,
        failpoints: faults.to_owned(),
    };
    votes::run(&options).await
}

/// The result of testing a mutant.
#[derive(Clone, Debug)]
pub struct MutantResult {
    /// The mutant.
    pub mutant: StoreMutant,
    /// Number of rounds run, including the one that caught it.
    pub rounds: u64,
    /// The violation that was found, or `None` if the mutant survived.
    pub violation: Option<String>,
}

/// Runs rounds with consecutive seeds until the mutant is caught.
///
/// # Errors
/// Fails if the unmodified store fails the same test, since a failure would then prove nothing.
pub async fn test_mutant(mutant: StoreMutant, seed: u64, seconds: u64) -> TestResult<MutantResult> {
    let baseline = Box::pin(mutant.round(seed, seconds, false)).await;
    baseline.map_err(|error| error.context(&format!("{mutant:?}, without the injected bug")))?;
    for round in 1..=ROUNDS_MAX {
        let result = Box::pin(mutant.round(seed + round - 1, seconds, true)).await;
        if let Err(violation) = result {
            return Ok(MutantResult {
                mutant,
                rounds: round,
                violation: Some(violation.to_string()),
            });
        }
    }
    Ok(MutantResult {
        mutant,
        rounds: ROUNDS_MAX,
        violation: None,
    })
}

impl fmt::Display for MutantResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mutant = format!("{:?}", self.mutant);
        let violation = self.violation.as_deref().unwrap_or("NOT CAUGHT");
        let first = violation.lines().next().unwrap_or_default();
        write!(f, "{mutant:<16} {:>2} rounds  {first}", self.rounds)
    }
}
