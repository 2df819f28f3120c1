//! Short versions of the `stoa-e2e store` fault tests: kills, restarts, power loss and partitions
//! of bare store processes.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test that cannot go on has failed; what a benchmark measures is shown"
)]

mod fault_tests;
mod store_cluster;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};
use stoa_harness::prerequisite::Prerequisite;

fn main() -> ExitCode {
    libtest_mimic::run(&Arguments::from_args(), trials()).exit_code()
}

/// Returns all tests with their prerequisites.
fn trials() -> Vec<Trial> {
    let (nothing, nemesis) = (&Prerequisite::none(), &Prerequisite::nemesis());
    let linearizable = nemesis.test_name(
        "fault_tests::a_random_history_is_linearizable",
        "partitions",
    );
    let all: [(&Prerequisite, &str, fn()); 10] = [
        (
            nothing,
            "store_cluster::nodes_serve_and_recover",
            store_cluster::nodes_serve_and_recover,
        ),
        (
            nothing,
            "fault_tests::leader_kills_lose_no_writes",
            fault_tests::leader_kills_lose_no_writes,
        ),
        (
            nothing,
            "fault_tests::rolling_restart_fails_no_request",
            fault_tests::rolling_restart_fails_no_request,
        ),
        (
            nothing,
            "fault_tests::flipped_bits_are_detected_or_harmless",
            fault_tests::flipped_bits_are_detected_or_harmless,
        ),
        (
            nemesis,
            "fault_tests::acknowledged_writes_survive_power_loss",
            fault_tests::acknowledged_writes_survive_power_loss,
        ),
        (
            nemesis,
            "fault_tests::full_disks_lose_nothing_and_recover",
            fault_tests::full_disks_lose_nothing_and_recover,
        ),
        (
            nothing,
            "fault_tests::a_wiped_replica_catches_up_under_load",
            fault_tests::a_wiped_replica_catches_up_under_load,
        ),
        (
            nothing,
            "fault_tests::votes_survive_a_crash",
            fault_tests::votes_survive_a_crash,
        ),
        (
            nothing,
            &linearizable,
            fault_tests::a_random_history_is_linearizable,
        ),
        (
            nemesis,
            "fault_tests::injected_bugs_are_caught",
            fault_tests::injected_bugs_are_caught,
        ),
    ];
    all.into_iter()
        .map(|(prerequisite, name, test)| prerequisite.trial(name, move |_| test()))
        .collect()
}
