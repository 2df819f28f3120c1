//! Mesos's API, as its clients see it: a strict client of our own always runs, real ones where they can be
//! installed. One that is not here is in the name of its test, which counts as ignored.
#![allow(
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "a test's unwrap is its assertion; futures of whole proofs are made once"
)]

mod executor;
mod failover;
mod life;
mod others;
mod strangers;
mod table;

use std::process::ExitCode;

use e2e::need::Need;
use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    libtest_mimic::run(&Arguments::from_args(), trials()).exit_code()
}

/// All tests.
fn trials() -> Vec<Trial> {
    let own: [(&str, fn()); 12] = [
        ("life::in_json", life::in_json),
        ("life::in_protobuf", life::in_protobuf),
        ("life::of_a_group", life::of_a_group),
        ("life::with_maintenance", life::with_maintenance),
        (
            "executor::runs_tasks_and_talks",
            executor::runs_tasks_and_talks,
        ),
        (
            "executor::is_answered_as_by_mesos",
            executor::is_answered_as_by_mesos,
        ),
        ("failover::forgets_nothing", failover::forgets_nothing),
        ("table::of_schedulers", table::of_schedulers),
        ("table::of_launches", table::of_launches),
        (
            "strangers::a_task_is_no_local_client",
            strangers::a_task_is_no_local_client,
        ),
        ("strangers::harm_nobody", strangers::harm_nobody),
        (
            "others::the_benchmark_measures",
            others::the_benchmark_measures,
        ),
    ];
    let need = Need::nothing();
    let own = own.into_iter();
    let own = own.map(|(name, proof)| need.trial(name, move |_| proof()));
    own.chain(others::trials()).collect()
}
