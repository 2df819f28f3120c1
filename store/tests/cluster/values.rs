//! Tests of evicted values: any reader loads them from checkpoint files, and always verifies them.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use stoa_store::faults::{FailpointAction, Faults, Point};
use stoa_store::{ReplicatedStore, TxnError};

use crate::StoreTestResult;
use crate::support::{StoreTestCluster, TestReplica, metric, must_put, put_until_purged, until};

const KEYS: u8 = 100;

fn value(n: u8) -> Vec<u8> {
    vec![n; 1000 + usize::from(n)]
}

async fn fill(store: &ReplicatedStore) {
    for n in 0..KEYS {
        must_put(store, format!("v{n:03}"), value(n)).await;
    }
}

fn has_all_values(store: &ReplicatedStore) -> bool {
    let view = store.view();
    let values = view.prefix(b"v").map(|item| item.value);
    values.eq((0..KEYS).map(|n| Bytes::from(value(n))))
}

/// Waits until checkpoints have all but the latest values.
async fn wait_for_eviction(store: &ReplicatedStore) {
    until("values are read from files", async || {
        (metric(store, "resident_bytes") < 60_000).then_some(())
    })
    .await;
}

async fn start(cluster: &StoreTestCluster, faults: &Faults) -> TestReplica {
    let mut options = cluster.options("a", cluster.static_bootstrap()).await;
    options.faults = faults.clone();
    let (store, service) = ReplicatedStore::start(options).await.unwrap();
    TestReplica::run(store, service)
}

/// Flips a bit of each copy of the value in the files of a generation.
fn flip(dir: &Path, value: &[u8]) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let bytes = fs::read(&path)?;
        let found = bytes.windows(value.len()).position(|it| it == value);
        if let Some(at) = found {
            // Into the file that is open, not in its place.
            let file = fs::File::options().write(true).open(&path)?;
            file.write_all_at(&[bytes[at] ^ 1], at as u64)?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_watches_and_restarts_find_values_on_disk() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a"]);
    let replica = cluster.start("a").await;
    let store = &replica.store;
    fill(store).await;
    wait_for_eviction(store).await;
    let (before, mut changes) = (store.view(), store.changes(store.view().revision())?);
    assert!(has_all_values(store));
    // Overwritten and deleted, identical, and the past.
    must_put(store, "v000", "new").await;
    must_put(store, "v001", value(1)).await;
    let seen = changes.next().await?;
    let old = seen[0].old.as_ref().unwrap();
    assert_eq!((seen.len(), &old.value[..]), (1, &value(0)[..]));
    assert_eq!(before.get(b"v000").unwrap().value, value(0));
    must_put(store, "v000", value(0)).await;
    put_until_purged(store).await;
    wait_for_eviction(store).await;
    assert!(has_all_values(store));
    let status = store.status();
    replica.shutdown().await;
    let replica = cluster.start("a").await;
    replica.store.barrier().await?;
    assert_eq!(replica.store.status().digest, status.digest);
    assert!(has_all_values(&replica.store));
    wait_for_eviction(&replica.store).await;
    replica.shutdown().await;
    Ok(())
}

/// One bit of each value in the checkpoints' files, while they are read from.
#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_value_stops_the_replica_and_a_restart_repairs_it() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a"]);
    let replica = cluster.start("a").await;
    fill(&replica.store).await;
    // Until both generations are there.
    put_until_purged(&replica.store).await;
    until("no value is in memory", async || {
        (metric(&replica.store, "resident_bytes") == 0).then_some(())
    })
    .await;
    // A checkpoint would replace the files while they are being damaged. The shutdown waits for the
    // last one, and no other is due without a write.
    replica.shutdown().await;
    let replica = cluster.start("a").await;
    replica.store.barrier().await?;
    let status = replica.store.status();
    // The value is read from one of the two; the other one heals.
    let mut ended = None;
    for generation in ["state-a", "state-b"] {
        let dir = cluster.data_dir("a").join(generation);
        flip(&dir, &value(3))?;
        let store = replica.store.clone();
        let reader = tokio::spawn(async move { store.view().get(b"v003") });
        match reader.await {
            Ok(shown) => assert_eq!(shown.unwrap().value, value(3)),
            Err(panic) => {
                ended = Some(panic.is_panic());
                break;
            }
        }
        let mut rotten = value(3);
        rotten[0] ^= 1;
        flip(&dir, &rotten)?;
    }
    assert_eq!(ended, Some(true), "nothing is shown");
    let error = replica.wait_for_exit().await.unwrap_err();
    let TxnError::Stopped(why) = &error else {
        panic!("{error}");
    };
    assert!(why.contains("cannot be relied on"), "{why}");
    let replica = cluster.start("a").await;
    replica.store.barrier().await?;
    let now = replica.store.status();
    assert_eq!((now.revision, now.digest), (status.revision, status.digest));
    assert!(has_all_values(&replica.store));
    replica.shutdown().await;
    Ok(())
}

/// A read error during apply.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_over_a_value_that_cannot_be_read_stops_the_replica() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a"]);
    let faults = Faults::default();
    let replica = start(&cluster, &faults).await;
    fill(&replica.store).await;
    wait_for_eviction(&replica.store).await;
    faults.arm(
        Point::ValueRead,
        FailpointAction::Fail(std::io::ErrorKind::Other),
        None,
    );
    let store = replica.store.clone();
    let writing = tokio::spawn(async move {
        for n in 0..KEYS {
            must_put(&store, format!("v{n:03}"), "over").await;
        }
    });
    let error = replica.wait_for_exit().await.unwrap_err();
    assert!(
        matches!(&error, TxnError::Stopped(why) if why.contains("cannot be relied on")),
        "{error}"
    );
    assert!(writing.await.is_err());
    let replica = cluster.start("a").await;
    replica.store.barrier().await?;
    let keys = replica.store.view().keys(b"v").count();
    assert_eq!(keys, usize::from(KEYS));
    replica.shutdown().await;
    Ok(())
}
