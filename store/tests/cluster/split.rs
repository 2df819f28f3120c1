//! Servers that a recovery has left behind return with writes that the recovered cluster lacks.

use std::io::ErrorKind;

use stoa_store::backup::backup_of_stopped;
use stoa_store::faults::{FailpointAction, Point};
use stoa_store::{Faults, ReplicatedStore, SplitSide, StartError, Txn, TxnError};

use super::StoreTestResult;
use super::recover::{left_reason, survivor};
use super::support::{StoreTestCluster, TestReplica, must_put, put, ready, until};

/// Recovers `a`, which lacks the key `lacked`, and starts it.
async fn recover_without_last_write(cluster: &StoreTestCluster) -> TestReplica {
    let mut replicas = cluster.start_all().await;
    must_put(&replicas[0].store, "shared", "v").await;
    replicas.remove(0).kill().await;
    must_put(&replicas[0].store, "lacked", "v").await;
    for replica in replicas {
        replica.kill().await;
    }
    let data = survivor(&cluster.data_dir("a")).await.unwrap();
    data.create_cluster().await.unwrap();
    cluster.start("a").await
}

/// Waits until the replica reports a split in which this side writes.
async fn expect_writer(replica: &TestReplica, writer: SplitSide) {
    until("the split is reported", async || {
        let split = replica.store.undecided_splits().pop()?;
        (split.writer == writer).then_some(())
    })
    .await;
}

async fn expect_refusal(replica: &TestReplica) {
    let refused = replica.store.txn(put("refused", "v")).await;
    assert!(matches!(refused, Err(TxnError::Split(_))), "{refused:?}");
    assert!(!replica.store.health().is_ready());
}

async fn expect_given_up(replica: TestReplica) {
    match replica.wait_for_exit().await {
        Err(TxnError::Left(reason)) => assert!(reason.contains("member resolve"), "{reason}"),
        other => panic!("{other:?}"),
    }
}

async fn start_with(cluster: &StoreTestCluster, name: &str, faults: &Faults) -> TestReplica {
    let started = until("the data directory is free", async || {
        let mut options = cluster.options(name, cluster.static_bootstrap()).await;
        options.faults = faults.clone();
        match ReplicatedStore::start(options).await {
            Err(StartError::InUse { .. }) => None,
            other => Some(other),
        }
    });
    let (store, service) = started.await.unwrap();
    TestReplica::run(store, service)
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_servers_keep_their_writes_and_leave_the_new_cluster_alone() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let a = recover_without_last_write(&cluster).await;
    let b = cluster.start("b").await;
    expect_writer(&a, SplitSide::Recovered).await;
    must_put(&a.store, "one is back", "v").await;

    let c = cluster.start("c").await;
    for old in [&b, &c] {
        expect_writer(old, SplitSide::Recovered).await;
        until("a quorum", async || old.store.barrier().await.ok()).await;
        assert!(old.store.view().get(b"lacked").is_some());
        expect_refusal(old).await;
    }
    must_put(&a.store, "both are back", "v").await;

    assert!(b.store.resolve_splits(SplitSide::Recovered).is_err());
    a.store.resolve_splits(SplitSide::Recovered)?;
    assert_eq!(a.store.undecided_splits(), []);
    for old in [b, c] {
        expect_given_up(old).await;
    }
    assert!(left_reason(&cluster, "b").await.contains("member resolve"));
    let data = cluster.data_dir("b");
    let saved = until("its data is free", async || {
        backup_of_stopped(&data).await.ok()
    });
    assert!(saved.await.view().get(b"lacked").is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_that_has_written_goes_on_through_restarts() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    recover_without_last_write(&cluster).await.kill().await;
    let partition = Faults::default();
    let failure = FailpointAction::Fail(ErrorKind::TimedOut);
    partition.arm(Point::PeerReceive, failure, None);
    let a = start_with(&cluster, "a", &partition).await;
    let old = [cluster.start("b").await, cluster.start("c").await];
    ready(&old).await;
    let after_recovery = Txn {
        stamp_ms: u64::MAX / 2,
        ..put("original", "v")
    };
    old[0].store.txn(after_recovery).await?;
    must_put(&a.store, "recovered", "v").await;

    partition.disarm(Point::PeerReceive);
    for replica in old.iter().chain([&a]) {
        expect_writer(replica, SplitSide::Original).await;
    }
    expect_refusal(&a).await;

    // Each side remembers the split without the other.
    for replica in old.into_iter().chain([a]) {
        replica.kill().await;
    }
    let a = cluster.start("a").await;
    expect_refusal(&a).await;
    a.kill().await;
    let b = cluster.start("b").await;
    expect_writer(&b, SplitSide::Original).await;
    let a = cluster.start("a").await;
    let old = [b, cluster.start("c").await];
    ready(&old).await;
    must_put(&old[0].store, "later", "v").await;
    assert!(a.store.view().get(b"recovered").is_some());

    old[1].store.resolve_splits(SplitSide::Original)?;
    expect_given_up(a).await;
    must_put(&old[0].store, "kept", "v").await;
    Ok(())
}
