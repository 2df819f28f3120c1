//! The measurements of all steps. A violation does not end the run, which is long, but fails it.

use std::time::{Duration, Instant};

use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, to_f64};
use crate::{Measurement, TestError, TestResult};

/// How many violations of one kind are quoted for a step.
const EXAMPLES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct OutageReport {
    step: &'static str,
    measurements: Vec<Measurement>,
    problems: Vec<String>,
}

impl OutageReport {
    /// Prints the time, by which the step can be found in the nodes' logs.
    pub(super) fn start_step(&mut self, step: &'static str) {
        self.step = step;
        eprintln!("  {:.0} {step}", jiff::Timestamp::now());
    }

    pub(super) fn time(&mut self, what: &str, since: Instant, target: Duration) {
        let target = PerfTarget::AtMost(target.as_secs_f64());
        self.measure(what, since.elapsed().as_secs_f64(), "s", target);
    }

    /// Records events of which there may be none, even with `--untimed`.
    pub(super) fn violations(&mut self, what: &str, found: &[String]) {
        self.measure(what, to_f64(found.len()), "", PerfTarget::AtMost(0.0));
        let examples = found.iter().take(EXAMPLES_MAX);
        let step = self.step;
        self.problems
            .extend(examples.map(|it| format!("{step}: {what}: {it}")));
    }

    fn measure(&mut self, what: &str, value: f64, unit: &'static str, target: PerfTarget) {
        let name = format!("{}: {what}", self.step);
        self.measurements
            .push(Measurement::new(name, value, unit, target));
    }

    /// Returns the report of a run that passed, or an error that includes the measurements so far.
    pub(super) fn finish(mut self, summary: TestResult<String>) -> TestResult<TestReport> {
        match summary {
            Ok(summary) if self.problems.is_empty() => {
                return Ok(TestReport {
                    summary,
                    measurements: self.measurements,
                });
            }
            Ok(_) => {}
            Err(error) => self.problems.push(format!("{}: {error}", self.step)),
        }
        let lines = self.measurements.iter().map(ToString::to_string);
        let lines: Vec<String> = lines.chain(self.problems).collect();
        Err(TestError::new(lines.join("\n  ")))
    }
}
