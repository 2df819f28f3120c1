//! Tests with networks that drop messages silently: connections stay open, but no response arrives.

use std::time::Duration;

use futures::future::join_all;
use stoa_store::faults::{FailpointAction, Faults, Point};
use stoa_store::{Reachability, ReplicatedStore, TxnError};
use tokio::time::Instant;

use crate::support::{
    StoreTestCluster, TIMEOUT, TestReplica, converged, leader, must_put, put, ready, until,
};
use crate::{StoreTestResult, value};

/// Longer than every unreachability timeout, but short enough that a delayed message arrives after
/// the partition heals.
const PARTITION_DELAY: FailpointAction = FailpointAction::Delay(Duration::from_secs(5));
const NETWORK: [Point; 3] = [Point::PeerConnect, Point::PeerSend, Point::PeerReceive];

async fn start(cluster: &StoreTestCluster, name: &str) -> (TestReplica, Faults) {
    let options = cluster.options(name, cluster.static_bootstrap()).await;
    let faults = options.faults.clone();
    let (store, service) = ReplicatedStore::start(options).await.unwrap();
    (TestReplica::run(store, service), faults)
}

pub(crate) async fn started(cluster: &StoreTestCluster) -> (Vec<TestReplica>, Vec<Faults>) {
    let names = cluster.initial.iter().map(|(name, _)| name);
    let all = join_all(names.map(|name| start(cluster, name))).await;
    let (replicas, faults): (Vec<_>, _) = all.into_iter().unzip();
    ready(&replicas).await;
    (replicas, faults)
}

fn partition(faults: &Faults) {
    for point in NETWORK {
        faults.arm(point, PARTITION_DELAY, None);
    }
}

async fn wait_for_reachability(store: &ReplicatedStore, what: impl FnMut(&Reachability) -> bool) {
    let mut reach = store.reachability();
    let reached = tokio::time::timeout(TIMEOUT, reach.wait_for(what)).await;
    assert!(
        reached.is_ok_and(|it| it.is_ok()),
        "{:?}",
        store.reachability()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_replica_fails_fast_and_recovers() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let (replicas, faults) = started(&cluster).await;
    leader(&replicas).await;
    for replica in &replicas {
        must_put(&replica.store, "k", "before").await;
    }
    faults.iter().for_each(partition);
    // The leader finds out as its followers do.
    for replica in &replicas {
        let store = &replica.store;
        wait_for_reachability(store, |now| !now.majority && now.unreachable.len() == 2).await;
        let mut leadership = store.leadership();
        let stepped_aside = leadership.wait_for(|now| now.leader.is_none());
        tokio::time::timeout(TIMEOUT, stepped_aside).await??;
        let own = store.status().name;
        let began = Instant::now();
        for refused in [
            store.txn(put("k", "during")).await.map(drop),
            store.barrier().await.map(drop),
            store.call_leader("hello".into()).await.map(drop),
        ] {
            let Err(TxnError::CutOff { unreachable }) = &refused else {
                panic!("{own}: {refused:?}");
            };
            assert!(unreachable.len() == 2 && !unreachable.contains(&own));
        }
        assert!(began.elapsed() < cluster.limits.request_timeout, "at once");
        assert_eq!(value(store.view().get(b"k")), Some("before".into()));
        let health = store.health();
        let failing = health.checks.iter().find(|it| it.name == "majority");
        assert!(failing.is_some_and(|it| it.failure.is_some()) && health.is_live());
    }
    for faults in &faults {
        NETWORK.iter().for_each(|point| faults.disarm(*point));
    }
    for replica in &replicas {
        wait_for_reachability(&replica.store, |now| now.majority).await;
    }
    until("writes are taken again", async || {
        replicas[0].store.txn(put("k", "after")).await.ok()
    })
    .await;
    let stores: Vec<&ReplicatedStore> = replicas.iter().map(|replica| &replica.store).collect();
    converged(&stores).await;
    assert_eq!(value(stores[2].view().get(b"k")), Some("after".into()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_vanishes_silently_is_replaced_and_writes_continue() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let (mut replicas, mut faults) = started(&cluster).await;
    let first = leader(&replicas).await;
    let lost = replicas.remove(first);
    let epoch = lost.store.leadership().borrow().epoch;
    must_put(&replicas[0].store, "k", "before").await;
    partition(&faults.remove(first));
    // The first of these hang on the lost leader. One request outlasts the failover.
    let writing = replicas.iter().map(|it| must_put(&it.store, "k", "after"));
    join_all(writing).await;
    let second = leader(&replicas).await;
    assert!(replicas[second].store.leadership().borrow().epoch > epoch);
    let name = lost.store.status().name;
    for replica in &replicas {
        wait_for_reachability(&replica.store, |now| {
            now.majority && now.unreachable == [name.clone()]
        })
        .await;
    }
    wait_for_reachability(&lost.store, |now| !now.majority).await;
    Ok(())
}
