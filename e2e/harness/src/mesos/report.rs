//! Prints the results of a Mesos scenario: one line per check, with its result and duration.
#![expect(clippy::print_stdout, reason = "these commands print their results")]

use std::process::ExitCode;
use std::time::Instant;

use crate::{TestError, TestResult};

/// Counts the failed checks.
#[derive(Debug, Default)]
pub struct MesosReport {
    failed: usize,
}

impl MesosReport {
    /// Runs a step and prints its result. A failure does not stop the scenario.
    pub async fn check(&mut self, what: &str, step: impl Future<Output = TestResult<String>>) {
        let start = Instant::now();
        let (verdict, found) = match Box::pin(step).await {
            Ok(found) => ("ok", found),
            Err(error) => {
                self.failed += 1;
                ("FAILED", error.to_string())
            }
        };
        let seconds = start.elapsed().as_secs_f64();
        println!("{verdict:<6} {seconds:>6.1} s  {what}: {found}");
    }

    /// Returns an error if any check failed.
    ///
    /// # Errors
    /// Fails with the number of failed checks.
    pub fn outcome(&self) -> TestResult<()> {
        match self.failed {
            0 => Ok(()),
            1 => Err(TestError::new("one check failed")),
            failed => Err(TestError::new(format!("{failed} checks failed"))),
        }
    }

    /// The exit code of the command.
    pub fn exit_code(&self) -> ExitCode {
        match self.outcome() {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE,
        }
    }
}
