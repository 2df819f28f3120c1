//! Divergence tests: a replica that a majority contradicts stops permanently, and without a
//! majority all raise the alarm. Each replica diverges through its own failpoints.

use std::time::Duration;

use futures::future::join_all;
use stoa_store::faults::{FailpointAction, Faults, Point};
use stoa_store::{ReplicatedStore, StartError, StoreBootstrap, TxnError};

use crate::StoreTestResult;
use crate::support::{
    StoreTestCluster, TIMEOUT, TestReplica, converged, leader, metric, must_put, put_until_purged,
    ready, until,
};

/// A replica with its failpoints.
struct FaultyReplica {
    replica: TestReplica,
    faults: Faults,
}

async fn start(cluster: &StoreTestCluster, name: &str) -> FaultyReplica {
    let faults = Faults::default();
    let mut options = cluster.options(name, cluster.static_bootstrap()).await;
    options.faults = faults.clone();
    let (store, service) = ReplicatedStore::start(options).await.unwrap();
    let replica = TestReplica::run(store, service);
    FaultyReplica { replica, faults }
}

/// Starts a converged cluster, with the leader last in the list.
async fn started(cluster: &StoreTestCluster) -> (Vec<TestReplica>, Vec<Faults>) {
    let names = cluster.initial.iter().map(|(name, _)| name);
    let all = join_all(names.map(|name| start(cluster, name))).await;
    let (mut replicas, mut faults): (Vec<_>, Vec<_>) =
        all.into_iter().map(|it| (it.replica, it.faults)).unzip();
    ready(&replicas).await;
    let leading = leader(&replicas).await;
    must_put(&replicas[leading].store, "before", "v").await;
    converged(&stores(&replicas)).await;
    let last = replicas.len() - 1;
    replicas.swap(leading, last);
    faults.swap(leading, last);
    (replicas, faults)
}

fn stores(replicas: &[TestReplica]) -> Vec<&ReplicatedStore> {
    replicas.iter().map(|replica| &replica.store).collect()
}

fn failing(store: &ReplicatedStore) -> Vec<&'static str> {
    let checks = store.health().checks.into_iter();
    let failing = checks.filter(|check| check.failure.is_some());
    failing.map(|check| check.name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_replica_stops_and_refuses_to_restart() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let (mut replicas, faults) = started(&cluster).await;
    faults[0].arm(Point::Apply, FailpointAction::Lie, Some(1));
    must_put(&replicas[2].store, "k", "lost on one replica").await;

    let odd = replicas.remove(0);
    let store = odd.store.clone();
    let name = store.status().name;
    let error = odd.wait_for_exit().await.unwrap_err();
    assert!(
        matches!(&error, TxnError::Diverged(why) if why.contains("a majority of the voters has")),
        "{error}"
    );
    assert!(!store.health().is_live() && failing(&store).contains(&"store-running"));
    drop(store);

    must_put(&replicas[0].store, "after", "v").await;
    converged(&stores(&replicas)).await;
    until("the others are well", async || {
        let well = |store: &&ReplicatedStore| store.health().is_ready();
        stores(&replicas).iter().all(well).then_some(())
    })
    .await;

    let refused = cluster.try_start(&name, cluster.static_bootstrap()).await;
    assert!(matches!(
        refused.map(drop),
        Err(StartError::Diverged { .. })
    ));
    let (_, replaced) = cluster.replace(&name, &replicas[1].store).await;
    replicas.push(replaced);
    converged(&stores(&replicas)).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_all_replicas_raise_the_alarm_and_continue() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b"]);
    let (replicas, faults) = started(&cluster).await;
    faults[0].arm(Point::Apply, FailpointAction::Lie, Some(1));
    must_put(&replicas[1].store, "k", "lost on one replica").await;
    until("both know", async || {
        let knows = |store: &&ReplicatedStore| failing(store) == ["store-agreement"];
        stores(&replicas).iter().all(knows).then_some(())
    })
    .await;
    must_put(&replicas[1].store, "after", "v").await;
    assert!(replicas[0].store.health().is_live());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failpoints_of_apply_history_and_reads() -> StoreTestResult {
    let mut cluster = StoreTestCluster::new(&["a"]);
    cluster.limits.request_timeout = std::time::Duration::from_millis(300);
    let FaultyReplica { replica, faults } = start(&cluster, "a").await;
    let store = &replica.store;
    must_put(store, "k", "1").await;
    faults.arm(Point::History, FailpointAction::Lie, Some(1));
    must_put(store, "k", "never seen").await;
    must_put(store, "k", "3").await;
    let mut cursor = store.changes(0)?;
    let mut seen = Vec::new();
    while cursor.position() < 3 {
        let changes = tokio::time::timeout(TIMEOUT, cursor.next()).await??;
        seen.extend(changes.iter().map(|change| change.revision));
    }
    assert_eq!(seen, [1, 3]);

    faults.arm(
        Point::ReadIndex,
        FailpointAction::Fail(std::io::ErrorKind::Other),
        None,
    );
    assert!(store.barrier().await.is_err());
    faults.arm(Point::ReadIndex, FailpointAction::Lie, Some(1));
    assert_eq!(store.barrier().await?, 3);

    faults.arm(
        Point::Apply,
        FailpointAction::Fail(std::io::ErrorKind::Other),
        None,
    );
    store.txn(crate::support::put("k", "4")).await.unwrap_err();
    let error = replica.wait_for_exit().await.unwrap_err();
    assert!(
        error.to_string().contains("apply was armed to fail"),
        "{error}"
    );

    let mut options = cluster
        .options("a", StoreBootstrap::Static { initial: vec![] })
        .await;
    options.data_dir = cluster.data_dir("fresh");
    options.faults.arm(
        Point::Identity,
        FailpointAction::Fail(std::io::ErrorKind::Other),
        None,
    );
    let refused = ReplicatedStore::start(options).await;
    assert!(matches!(refused.map(drop), Err(StartError::Io { .. })));
    Ok(())
}

/// An interrupted transfer is restarted until the whole state has arrived.
#[tokio::test(flavor = "multi_thread")]
async fn failpoints_of_snapshots() -> StoreTestResult {
    let broken = FailpointAction::Fail(std::io::ErrorKind::Other);
    for (point, sender) in [(Point::SnapshotSend, true), (Point::SnapshotInstall, false)] {
        let mut cluster = StoreTestCluster::new(&["a", "b"]);
        let joiner = cluster.initial.pop();
        let first = start(&cluster, "a").await;
        cluster.initial.extend(joiner);
        let store = &first.replica.store;
        put_until_purged(store).await;
        let (node_id, bootstrap) = cluster.announce("b", store).await;
        let options = cluster.options("b", bootstrap).await;
        let faults = if sender {
            &first.faults
        } else {
            &options.faults
        };
        let faults = faults.clone();
        faults.arm(point, broken, Some(2));
        let (joined, service) = ReplicatedStore::start(options).await?;
        let second = TestReplica::run(joined, service);
        until("it was tried twice in vain", async || {
            (!faults.is_armed(point)).then_some(())
        })
        .await;
        converged(&[store, &second.store]).await;
        store.promote(node_id).await?;
    }
    Ok(())
}

/// Entries written during a snapshot transfer stay in the log, although other followers no longer
/// need them.
#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_is_enough_however_long_it_takes() -> StoreTestResult {
    let mut cluster = StoreTestCluster::new(&["a", "b"]);
    cluster.limits.checkpoint_entries = 10;
    let joiner = cluster.initial.pop();
    let first = start(&cluster, "a").await;
    cluster.initial.extend(joiner);
    let store = &first.replica.store;
    put_until_purged(store).await;
    let (_node_id, bootstrap) = cluster.announce("b", store).await;
    let delay = FailpointAction::Delay(Duration::from_secs(3));
    first.faults.arm(Point::SnapshotSend, delay, Some(1));
    let second = cluster.try_start("b", bootstrap).await?;
    until("the snapshot is on its way", async || {
        (!first.faults.is_armed(Point::SnapshotSend)).then_some(())
    })
    .await;
    let checkpoints = || metric(store, "checkpoints_total{outcome=\"ok\"}");
    let before = checkpoints();
    until("three checkpoints more", async || {
        must_put(store, "k", vec![1; 100]).await;
        (checkpoints() >= before + 3).then_some(())
    })
    .await;
    converged(&[store, &second.store]).await;
    let sent = metric(store, "snapshots_sent_total{outcome=\"ok\"}");
    assert_eq!(sent, 1);
    Ok(())
}

/// A few large entries fill a disk as well as many small ones.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_behind_a_checkpoint_is_bounded_by_its_bytes_too() -> StoreTestResult {
    let mut cluster = StoreTestCluster::new(&["a"]);
    cluster.limits.keep_entries = u64::MAX;
    cluster.limits.keep_bytes = 10_000;
    let replica = cluster.start("a").await;
    put_until_purged(&replica.store).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failpoints_of_the_network() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b"]);
    let (replicas, faults) = started(&cluster).await;
    let broken = FailpointAction::Fail(std::io::ErrorKind::Other);
    // A broken connection is re-established, which fails as well.
    for points in [
        &[Point::PeerSend][..],
        &[Point::PeerReceive],
        &[Point::PeerConnect, Point::PeerSend],
    ] {
        for point in points {
            faults[1].arm(*point, broken, Some(3));
        }
        let name = points[0].name();
        must_put(&replicas[1].store, "k", name).await;
        must_put(&replicas[0].store, "k", format!("{name} afar")).await;
        until("each of them failed three times", async || {
            let all = points.iter().all(|point| !faults[1].is_armed(*point));
            all.then_some(())
        })
        .await;
    }
    converged(&stores(&replicas)).await;
    Ok(())
}
