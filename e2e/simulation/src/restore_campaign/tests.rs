//! Runs a few seeds, and breaks each promise on purpose to show that its check fails.

use stoa_manifests::wire::AgentInventory;

use super::*;
use crate::host::{HostEvent, SimulatedHost};
use crate::tests::check_seeds;

/// Expects a violation from the seed `first`, or from a later one if the random stream has changed.
fn assert_found(first: u64, expected: &str, run: impl Fn(RestoreRun) -> Result<(), String>) {
    let mut violations =
        (first..first + 500).filter_map(|seed| run(RestoreRun::new(seed, false)).err());
    assert!(violations.any(|it| it.contains(expected)), "{expected}");
}

fn run_with(mut run: RestoreRun, alter: fn(&mut AgentInventory)) -> Result<(), String> {
    run.world.alter_inventory = alter;
    run.run()
}

/// Does something to each host while the servers are lost.
fn damage_hosts(mut run: RestoreRun, damage: fn(&mut SimulatedHost)) -> Result<(), String> {
    let snapshot = run.make_history()?;
    run.world.hosts.iter_mut().for_each(damage);
    run.restore(&snapshot)
}

#[test]
fn restores_keep_their_promises() {
    // Pending Pods of a lost revision, a late agent with a claim's data, a Volume whose name is taken,
    // and a Job that its CronJob has just replaced.
    for seeds in ["233..234", "581..582", "1018..1019", "8117..8118"] {
        check_seeds(seeds, run_restore_seed);
    }
}

#[test]
fn inventories_without_volumes_and_pods_break_them() {
    let omit_both = |batch: &mut AgentInventory| {
        batch.volumes.clear();
        batch.runs.iter_mut().for_each(|run| run.pod = None);
    };
    for (seed, expected) in [
        (3, "shrinks"),
        (13, "are ready"),
        (20, "has its data"),
        (71, "repeats the run"),
    ] {
        assert_found(seed, expected, |run| run_with(run, omit_both));
    }
}

#[test]
fn data_in_another_namespace_is_found() {
    let move_claims = |batch: &mut AgentInventory| {
        for volume in &mut batch.volumes {
            for (_, record) in volume.object.metadata.annotations.iter_mut().flatten() {
                *record = record.replace("other", "default");
            }
        }
    };
    assert_found(52, "gets the data of", |run| run_with(run, move_claims));
}

#[test]
fn deleted_data_and_a_stopped_host_are_found() {
    let delete = |host: &mut SimulatedHost| {
        host.events.extend(
            host.disk
                .volumes
                .keys()
                .cloned()
                .map(HostEvent::VolumeDeleted),
        );
    };
    assert_found(3, "is deleted", |run| damage_hosts(run, delete));
    assert_found(3, "is stopped", |run| {
        damage_hosts(run, SimulatedHost::switch_off)
    });
}
