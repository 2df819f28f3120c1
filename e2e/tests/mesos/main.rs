//! Tests of the Mesos API. The strict built-in client always runs, and real clients run if they can
//! be installed. A test whose client is missing is ignored, with the reason in its name.
#![allow(
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "a test's unwrap is its assertion; futures of whole proofs are made once"
)]

mod executor;
mod failover;
mod lifecycle;
mod others;
mod strangers;
mod table;

use std::process::ExitCode;

use harness::prerequisite::Prerequisite;
use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    libtest_mimic::run(&Arguments::from_args(), trials()).exit_code()
}

/// All tests.
fn trials() -> Vec<Trial> {
    let own: [(&str, fn()); 11] = [
        ("lifecycle::in_json", lifecycle::in_json),
        ("lifecycle::in_protobuf", lifecycle::in_protobuf),
        ("lifecycle::of_a_group", lifecycle::of_a_group),
        ("lifecycle::with_maintenance", lifecycle::with_maintenance),
        (
            "executor::runs_tasks_and_talks",
            executor::runs_tasks_and_talks,
        ),
        (
            "executor::gets_the_same_responses_as_from_mesos",
            executor::gets_the_same_responses_as_from_mesos,
        ),
        ("failover::forgets_nothing", failover::forgets_nothing),
        ("table::of_schedulers", table::of_schedulers),
        ("table::of_launches", table::of_launches),
        (
            "strangers::a_task_is_no_local_client",
            strangers::a_task_is_no_local_client,
        ),
        ("strangers::harm_nobody", strangers::harm_nobody),
    ];
    let need = Prerequisite::nothing();
    let own = own.into_iter();
    let own = own.map(|(name, proof)| need.trial(name, move |_| proof()));
    own.chain(others::trials()).collect()
}
