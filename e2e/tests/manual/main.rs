//! Keeps the manual true: runs the commands of its tutorials, and generates its references.
//!
//! `STOA_UPDATE_DOCS=1` rewrites a stale reference instead of failing.
#![allow(clippy::large_futures, reason = "a test's future is made once")]

mod fields;
mod flags;
mod metrics;
mod page;
mod reference;
mod shell;
mod tutorials;

use std::process::ExitCode;

use libtest_mimic::Arguments;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{command, host};

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    if let [_, flag, name] = &args[..]
        && flag == tutorials::FOLLOW_FLAG
    {
        tutorials::follow_inside(name);
        return ExitCode::SUCCESS;
    }
    let always = Prerequisite::none();
    let mut trials = vec![
        always.trial("reference::fields_are_current", |_| {
            host::run_test(async || reference::check("fields.md", &fields::render()));
        }),
        always.trial("reference::flags_are_current", |_| {
            host::run_test(async || reference::check("flags.md", &flags::render().await?));
        }),
        always.trial("reference::metrics_are_current", |_| {
            host::run_test(async || reference::check("metrics.md", &metrics::render().await?));
        }),
        Prerequisite::pypi().trial("results::the_script_passes_its_tests", |bin| {
            let dir = host::repository_root().join("e2e/trials");
            let args = ["-B", "-m", "unittest", "test_results"];
            host::run_test(async || {
                let output = command::run(&bin.join("python"), &args, &[], &dir, "").await?;
                output.ok().map(drop)
            });
        }),
    ];
    trials.extend(tutorials::trials());
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}
