//! Tests of leaders that should not lead.

use std::time::Duration;

use stoa_store::faults::{FailpointAction, Point};
use stoa_store::{ControllerState, ReplicatedStore, Txn, TxnGuard, TxnOutcome};

use crate::StoreTestResult;
use crate::silence::started;
use crate::support::{StoreTestCluster, TestReplica, leader, metric, must_put, put, until};

fn stable_cluster() -> StoreTestCluster {
    let mut cluster = StoreTestCluster::new(&["a", "b", "c"]);
    cluster.limits.election_ms = (3_000, 4_500);
    cluster
}

async fn next_leader(replicas: &[TestReplica], old: usize) -> usize {
    let is_new = async || Some(leader(replicas).await).filter(|it| *it != old);
    until("another replica leads", is_new).await
}

fn failing_checks(store: &ReplicatedStore) -> Vec<&'static str> {
    let checks = store.health().checks.into_iter();
    checks
        .filter_map(|it| it.failure.and(Some(it.name)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_wrong_clock_is_fenced_and_hands_over() -> StoreTestResult {
    let cluster = stable_cluster();
    let (replicas, faults) = started(&cluster).await;
    let old = leader(&replicas).await;
    let store = &replicas[old].store;
    faults[old].arm(Point::Clock, FailpointAction::Lie, None);
    let new = next_leader(&replicas, old).await;
    let fenced = || Txn {
        guards: vec![TxnGuard::Epoch(replicas[new].store.status().epoch)],
        ..put("k", "v")
    };
    let is_refused = async || {
        let outcome = store.txn(fenced()).await;
        let is_reported = failing_checks(store) == ["clock"];
        (matches!(outcome, Ok(TxnOutcome::Refused { guard: 0, .. })) && is_reported).then_some(())
    };
    until("the replica is fenced and not ready", is_refused).await;
    assert_eq!(metric(&replicas[new].store, "clock_skewed"), 0);
    must_put(store, "unguarded", "v").await;
    faults[old].disarm(Point::Clock);
    assert!(matches!(
        store.txn(fenced()).await?,
        TxnOutcome::Applied { .. }
    ));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_controllers_move_the_leadership_once_to_each_replica() -> StoreTestResult {
    let cluster = stable_cluster();
    let (replicas, _faults) = started(&cluster).await;
    let mut leaders = vec![leader(&replicas).await];
    for turn in 0..2 {
        let store = &replicas[leaders[turn]].store;
        store.report_controllers(ControllerState::Failed);
        let next = next_leader(&replicas, leaders[turn]).await;
        store.report_controllers(ControllerState::Standby);
        assert!(!leaders.contains(&next), "{next} after {leaders:?}");
        leaders.push(next);
    }
    let last = &replicas[leaders[2]].store;
    last.report_controllers(ControllerState::Failed);
    let mut leadership = last.leadership();
    let moved = leadership.wait_for(|now| !now.is_local);
    assert!(
        tokio::time::timeout(Duration::from_secs(3), moved)
            .await
            .is_err()
    );

    last.report_controllers(ControllerState::Running);
    let are_healthy = async || {
        let members = last.members().await.ok()?;
        members
            .iter()
            .all(|it| !it.obstacles.controllers_failed)
            .then_some(())
    };
    until("the failures are forgotten", are_healthy).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "system tier: real deadlines"]
async fn a_leader_with_a_stalled_disk_reports_it_and_is_replaced() -> StoreTestResult {
    let cluster = stable_cluster();
    let (replicas, faults) = started(&cluster).await;
    let old = leader(&replicas).await;
    let store = replicas[old].store.clone();
    let stall = FailpointAction::Delay(Duration::from_secs(20));
    faults[old].arm(Point::WalSync, stall, Some(1));
    let write = tokio::spawn(async move { store.txn(put("k", "v")).await });
    let is_reported = async || {
        let failing = failing_checks(&replicas[old].store);
        failing.contains(&"store-disk").then_some(())
    };
    until("the stall is reported", is_reported).await;
    let is_replaced = async || {
        let mut others = replicas.iter().enumerate().filter(|(at, _)| *at != old);
        others.find(|(_, it)| it.store.leadership().borrow().is_local)
    };
    let (_, new) = until("another replica leads", is_replaced).await;
    must_put(&new.store, "k", "after").await;
    assert!(failing_checks(&replicas[old].store).contains(&"store-disk"));
    write.abort();
    Ok(())
}
