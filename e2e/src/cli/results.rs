//! Prints the results of a benchmark.
#![expect(clippy::print_stdout, reason = "these commands print their results")]

use std::process::ExitCode;

use stoa_harness::Measurement;

/// Prints the measurements. With `check`, a missed target gives the exit code 1.
pub(super) fn report(measurements: &[Measurement], check: bool) -> ExitCode {
    for measurement in measurements {
        println!("{measurement}");
    }
    let missed = !measurements.iter().all(Measurement::meets_target);
    ExitCode::from(u8::from(check && missed))
}
