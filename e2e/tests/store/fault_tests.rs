//! Runs a short version of every fault test. Guarantees are enforced but timing targets are not,
//! since tests run on busy hosts.

use std::time::Duration;

use harness::error;
use harness::fault_test::linearizability::{self, FaultMode};
use harness::fault_test::mutants::{StoreMutant, test_mutant};
use harness::fault_test::{bit_rot, catchup, disk_full, kills, power, rolling, votes};
use harness::host::run_test;

pub(crate) fn kills_of_the_leader_lose_nothing() {
    run_test(async || {
        let options = kills::Options {
            kills: 4,
            rate: 200,
            seed: 1,
        };
        kills::run(&options).await.map(drop)
    });
}

pub(crate) fn a_rolling_restart_fails_nobody() {
    run_test(async || {
        let options = rolling::Options {
            rounds: 1,
            rate: 200,
        };
        rolling::run(&options).await.map(drop)
    });
}

pub(crate) fn flipped_bits_are_found_or_harmless() {
    run_test(async || {
        let options = bit_rot::Options { flips: 60, seed: 1 };
        bit_rot::run(&options).await.map(drop)
    });
}

pub(crate) fn acknowledged_writes_outlive_the_power() {
    run_test(async || {
        let options = power::Options {
            trials: 4,
            nodes: power::PowerLossScope::Both,
            rate: 200,
            faults: String::new(),
            seed: 1,
        };
        power::run(&options).await.map(drop)
    });
}

pub(crate) fn full_disks_lose_nothing_and_recover() {
    run_test(async || {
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
            value: 256,
            rate: 200,
            quiet: Duration::from_secs(1),
        };
        catchup::run(&options).await.map(drop)
    });
}

pub(crate) fn votes_are_not_forgotten() {
    run_test(async || {
        let options = votes::Options {
            elections: 2,
            faults: String::new(),
        };
        votes::run(&options).await.map(drop)
    });
}

pub(crate) fn a_random_history_is_linearizable() {
    run_test(async || {
        let options = linearizability::Options {
            seed: 1,
            seconds: 10,
            fault_mode: FaultMode::Everything,
            faults: String::new(),
        };
        linearizability::run(&options).await.map(drop)
    });
}

pub(crate) fn bugs_that_are_put_in_are_caught() {
    run_test(async || {
        for mutant in StoreMutant::ALL {
            let outcome = test_mutant(mutant, 1, 3).await?;
            println!("{outcome}");
            error::ensure(outcome.violation.is_some(), || outcome.to_string())?;
        }
        Ok(())
    });
}
