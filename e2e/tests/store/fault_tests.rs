//! Runs a short version of every fault test. Guarantees are enforced but timing targets are not,
//! since tests run on busy hosts.
//!
//! Tests that inject disk or network faults are isolated, because they remove every test mount and
//! network namespace that they see.

use std::time::Duration;

use stoa_harness::error;
use stoa_harness::fault_test::linearizability::{self, FaultMode};
use stoa_harness::fault_test::mutants::{StoreMutant, test_mutant};
use stoa_harness::fault_test::{bit_rot, catchup, disk_full, kills, power, rolling, votes};
use stoa_harness::host::{run_isolated, run_test};

pub(crate) fn leader_kills_lose_no_writes() {
    run_test(async || {
        let options = kills::Options {
            kills: 4,
            rate: 200,
            seed: 1,
        };
        kills::run(&options).await.map(drop)
    });
}

pub(crate) fn rolling_restart_fails_no_request() {
    run_test(async || {
        let options = rolling::Options {
            rounds: 1,
            rate: 200,
        };
        rolling::run(&options).await.map(drop)
    });
}

pub(crate) fn flipped_bits_are_detected_or_harmless() {
    run_test(async || {
        let options = bit_rot::Options { flips: 60, seed: 1 };
        bit_rot::run(&options).await.map(drop)
    });
}

pub(crate) fn acknowledged_writes_survive_power_loss() {
    run_isolated(async || {
        let options = power::Options {
            trials: 4,
            nodes: power::PowerLossScope::Both,
            rate: 200,
            failpoints: String::new(),
            seed: 1,
        };
        power::run(&options).await.map(drop)
    });
}

pub(crate) fn full_disks_lose_nothing_and_recover() {
    run_isolated(async || {
        let options = disk_full::Options {
            rounds: 2,
            rate: 500,
        };
        disk_full::run(&options).await.map(drop)
    });
}

pub(crate) fn a_wiped_replica_catches_up_under_load() {
    run_test(async || {
        let options = catchup::Options {
            items: 5_000,
            value_bytes: 256,
            rate: 200,
            baseline_duration: Duration::from_secs(1),
        };
        catchup::run(&options).await.map(drop)
    });
}

pub(crate) fn votes_survive_a_crash() {
    run_test(async || {
        let options = votes::Options {
            elections: 2,
            failpoints: String::new(),
        };
        votes::run(&options).await.map(drop)
    });
}

pub(crate) fn a_random_history_is_linearizable() {
    run_isolated(async || {
        let options = linearizability::Options {
            seed: 1,
            seconds: 10,
            fault_mode: FaultMode::All,
            failpoints: String::new(),
        };
        linearizability::run(&options).await.map(drop)
    });
}

pub(crate) fn injected_bugs_are_caught() {
    run_isolated(async || {
        for mutant in StoreMutant::ALL {
            let outcome = test_mutant(mutant, 1, 3).await?;
            println!("{outcome}");
            error::ensure(outcome.violation.is_some(), || outcome.to_string())?;
        }
        Ok(())
    });
}
