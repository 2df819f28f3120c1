//! No membership change or transfer leaves the cluster without a working majority.

use std::time::Duration;

use futures::future::join_all;
use stoa_store::faults::{FailpointAction, Faults, Point};
use stoa_store::{NodeId, ReplicatedStore, TxnError};

use crate::StoreTestResult;
use crate::support::{StoreTestCluster, TestReplica, converged, must_put, until};

/// Starts `a`, which leads, and lets the others join as voters with the ids from 2. No election
/// happens unless the leader leaves.
async fn start(cluster: &mut StoreTestCluster, names: &[&str]) -> Vec<(TestReplica, Faults)> {
    cluster.limits.election_ms = (5_000, 10_000);
    let joiners = cluster.initial.split_off(1);
    let mut replicas = vec![(cluster.start("a").await, Faults::default())];
    cluster.initial.extend(joiners);
    let first = replicas[0].0.store.clone();
    for name in names {
        let (id, bootstrap) = cluster.announce(name, &first).await;
        let options = cluster.options(name, bootstrap).await;
        let faults = options.faults.clone();
        let (store, service) = ReplicatedStore::start(options).await.unwrap();
        replicas.push((TestReplica::run(store, service), faults));
        until("it votes", async || first.promote(id).await.ok()).await;
    }
    replicas
}

fn assert_refused(result: Result<(), TxnError>, reason: &str) {
    let Err(TxnError::Membership(refusal)) = result else {
        panic!("{result:?}");
    };
    assert!(refusal.to_string().contains(reason), "{refusal}");
}

async fn voters(store: &ReplicatedStore) -> Vec<NodeId> {
    let members = store.members().await.unwrap().into_iter();
    members.filter(|it| it.is_voter).map(|it| it.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_just_died_does_not_count() -> StoreTestResult {
    let mut cluster = StoreTestCluster::new(&["a", "b", "c", "d"]);
    let mut replicas = start(&mut cluster, &["b", "c"]).await;
    let (a, b) = (replicas[0].0.store.clone(), replicas[1].0.store.clone());
    let (learner, d) = cluster.join("d", &a).await;
    converged(&[&a, &b, &replicas[2].0.store, &d.store]).await;
    d.kill().await;
    replicas.remove(2).0.kill().await;

    let refused = tokio::join!(b.remove(1), a.remove(2), b.transfer(3), b.promote(learner));
    assert_refused(refused.0, "c is unreachable");
    assert_refused(refused.1, "stoa member remove c");
    assert_refused(refused.2, "c is unreachable");
    assert_refused(refused.3, "d is unreachable");
    assert!(a.leadership().borrow().is_local);
    must_put(&b, "k", "after the refusals").await;

    b.remove(3).await?;
    b.remove(learner).await?;
    b.remove(1).await?;
    must_put(&b, "k", "after the leader has removed itself").await;
    assert_eq!(voters(&b).await, [2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_stalls_does_not_count() -> StoreTestResult {
    let mut cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let replicas = start(&mut cluster, &["b", "c"]).await;
    let (a, c) = (&replicas[0].0.store, &replicas[2]);
    converged(&[a, &c.0.store]).await;
    let stall = FailpointAction::Delay(Duration::from_secs(5));
    c.1.arm(Point::WalSync, stall, Some(1));
    must_put(a, "k", "without c").await;

    let refused = tokio::join!(a.remove(2), a.transfer(3));
    assert_refused(refused.0, "but c is");
    assert_refused(refused.1, "c ");
    until("c has caught up", async || a.remove(2).await.ok()).await;
    must_put(a, "k", "with c").await;
    Ok(())
}

/// Each removal alone would be safe.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_removals_are_judged_one_after_another() {
    let mut cluster = StoreTestCluster::new(&["a", "b", "c", "d"]);
    let mut replicas = start(&mut cluster, &["b", "c", "d"]).await;
    replicas.remove(3).0.kill().await;
    let a = &replicas[0].0.store;

    let mut results = join_all([2, 3].map(|id| a.remove(id))).await;
    results.sort_by_key(Result::is_ok);
    assert_eq!(results.pop(), Some(Ok(())));
    assert_refused(results.remove(0), "d is unreachable");
    must_put(a, "k", "with two of three").await;
    assert_eq!(voters(a).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_finishes_an_interrupted_change() {
    let mut cluster = StoreTestCluster::new(&["a", "b"]);
    let replicas = start(&mut cluster, &["b"]).await;
    let (a, b) = (&replicas[0].0.store, &replicas[1]);
    converged(&[a, &b.0.store]).await;
    // The caller gives up before the first of the change's two entries has committed.
    let stall = FailpointAction::Delay(Duration::from_secs(1));
    b.1.arm(Point::WalSync, stall, Some(1));
    let removal = tokio::time::timeout(Duration::from_millis(700), a.remove(2)).await;
    assert!(removal.is_err(), "{removal:?}");
    until("b has left", async || {
        (voters(a).await == [1]).then_some(())
    })
    .await;
}
