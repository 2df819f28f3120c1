//! Tests of what Stoa does on its hosts: containers, devices, the packets of Services, a cluster of
//! several hosts, a reference platform, a lab, systemd, and a short soak test.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test that cannot go on has failed; what a benchmark measures is shown"
)]

mod containers;
mod devices;
mod multi_host;
mod services;
mod soak;
mod trials;

use std::process::ExitCode;

use libtest_mimic::Arguments;

fn main() -> ExitCode {
    let mut trials = vec![
        containers::trial(),
        multi_host::trial(),
        trials::platform(),
        trials::lab(),
        trials::systemd(),
        services::trial(),
        soak::trial(),
    ];
    trials.extend(devices::trials());
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}
