//! Backups are taken while writes go on, checked, and restored into new clusters.

use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stoa_store::backup::{
    ArchiveDefect, BackupSummary, LostPeriod, RestoreError, RestoreOptions, cluster_id, restore,
    scan, verify,
};
use stoa_store::{KvItem, ReplicatedStore, StartError, TxnOp};

use super::StoreTestResult;
use super::support::{StoreTestCluster, converged, must_put, put, txn};

fn save(store: &ReplicatedStore, path: &Path) -> std::io::Result<u64> {
    let backup = store.backup();
    let revision = backup.view().revision();
    let mut file = std::fs::File::create(path)?;
    for chunk in backup.into_chunks(None) {
        file.write_all(&chunk?)?;
    }
    Ok(revision)
}

fn items(store: &ReplicatedStore) -> Vec<KvItem> {
    let view = store.view();
    view.prefix(b"")
        .filter(|item| item.key != "/lost-period")
        .collect()
}

fn options(cluster: &StoreTestCluster, name: &str, found: &BackupSummary) -> RestoreOptions {
    let member = |(name, peer): &(String, String)| {
        let api = format!("api-{name}:7443");
        (name.clone(), peer.clone(), api)
    };
    let members: Vec<_> = cluster.initial.iter().map(member).collect();
    RestoreOptions {
        data_dir: cluster.data_dir(name),
        name: name.to_owned(),
        cluster_id: cluster_id(found.digest, &members, "test"),
        members,
    }
}

/// A replica that wrote, its items, and a backup of them.
struct BackupSource {
    cluster: StoreTestCluster,
    file: PathBuf,
    items: Vec<KvItem>,
    found: BackupSummary,
}

async fn source() -> Result<BackupSource, Box<dyn std::error::Error>> {
    let cluster = StoreTestCluster::new(&["old"]);
    let replica = cluster.start("old").await;
    let store = &replica.store;
    for n in 0..120_u8 {
        let size = if n % 40 == 7 { 250_000 } else { usize::from(n) };
        must_put(store, format!("key-{n}"), vec![n; size]).await;
    }
    let key = Bytes::from("key-5");
    store.txn(txn(vec![], vec![TxnOp::Delete { key }])).await?;
    store.barrier().await?;
    let file = cluster.dir.path().join("backup");
    let revision = save(store, &file)?;
    let (items, status) = (items(store), store.status());
    let found = verify(&file)?;
    assert_eq!(
        (found.cluster_id, found.revision, found.digest),
        (store.cluster_id(), revision, status.digest)
    );
    assert_eq!(found.applied_index, status.applied_index);
    assert_eq!(found.items, items.len() as u64);
    assert_eq!(found.bytes, std::fs::metadata(&file)?.len());
    replica.shutdown().await;
    Ok(BackupSource {
        cluster,
        file,
        items,
        found,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_shows_one_revision_while_writes_go_on() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a"]);
    let replica = cluster.start("a").await;
    for n in 0..20_u8 {
        must_put(&replica.store, format!("k{n:02}"), vec![n; 50_000]).await;
    }
    let (before, status) = (items(&replica.store), replica.store.status());
    let mut file = Vec::new();
    for chunk in replica.store.backup().into_chunks(None) {
        file.extend_from_slice(&chunk?);
        let late = format!("k{:02}", file.len() % 20);
        must_put(&replica.store, late, format!("after {}", file.len())).await;
    }
    let path = cluster.dir.path().join("backup");
    std::fs::write(&path, file)?;
    let found = verify(&path)?;
    assert_eq!(
        (found.revision, found.digest),
        (status.revision, status.digest)
    );
    assert_eq!(found.items, before.len() as u64);
    assert!(replica.store.view().revision() > found.revision);
    replica.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_into_one_member_and_into_three() -> StoreTestResult {
    let source = source().await?;
    for names in [&["new"][..], &["a", "b", "c"]] {
        let cluster = StoreTestCluster::new(names);
        for name in names {
            let options = options(&cluster, name, &source.found);
            let restored = restore(&source.file, &options)?;
            assert_eq!(restored, source.found);
        }
        let mut replicas = cluster.start_all().await;
        let stores: Vec<&ReplicatedStore> = replicas.iter().map(|replica| &replica.store).collect();
        let status = converged(&stores).await;
        let lost = LostPeriod::read(&stores[0].view()).ok_or("no record")?;
        assert!(lost.revision > source.found.revision + 1_000_000_000);
        for store in stores {
            assert_ne!(store.cluster_id(), source.found.cluster_id);
            assert_eq!(items(store), source.items);
            assert!(store.changes(source.found.revision).is_err(), "compacted");
            assert!(store.view_at(source.found.revision).is_err(), "compacted");
        }
        let last = &replicas[names.len() - 1].store;
        assert_eq!(must_put(last, "later", "x").await, status.revision + 1);
        assert_eq!(last.members().await?.len(), names.len());
        // Enough for checkpoints and a purge, and then a restart of each.
        for n in 0..100 {
            must_put(last, format!("more-{n}"), "x").await;
        }
        let whole = items(last);
        for name in names {
            replicas.remove(0).shutdown().await;
            replicas.push(cluster.start(name).await);
        }
        let stores: Vec<&ReplicatedStore> = replicas.iter().map(|replica| &replica.store).collect();
        converged(&stores).await;
        must_put(stores[0], "last", "x").await;
        stores[0]
            .txn(txn(vec![], vec![TxnOp::Delete { key: "last".into() }]))
            .await?;
        assert_eq!(items(stores[0]), whole);
        for replica in replicas {
            replica.kill().await;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_member_of_a_restored_cluster_refuses_to_start() -> StoreTestResult {
    let source = source().await?;
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    for name in ["a", "b", "c"] {
        restore(&source.file, &options(&cluster, name, &source.found))?;
    }
    let mut replicas = cluster.start_all().await;
    must_put(&replicas[0].store, "k", "v").await;
    replicas.remove(2).kill().await;
    cluster.wipe("c").await;
    let refused = cluster.try_start("c", cluster.static_bootstrap()).await;
    assert!(matches!(
        refused.map(drop),
        Err(StartError::ClusterExists { .. })
    ));
    let (id, joined) = cluster.replace("c", &replicas[0].store).await;
    assert_eq!(id, 4);
    replicas.push(joined);
    let stores: Vec<&ReplicatedStore> = replicas.iter().map(|replica| &replica.store).collect();
    converged(&stores).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_backups_and_wrong_targets_are_refused() -> StoreTestResult {
    let source = source().await?;
    let cluster = StoreTestCluster::new(&["a"]);
    let options = options(&cluster, "a", &source.found);
    let whole = std::fs::read(&source.file)?;
    let bad = source.cluster.dir.path().join("bad");
    for (at, block) in [(20, 0), (whole.len() / 2, 1), (whole.len() - 1, 4)] {
        let mut flipped = whole.clone();
        flipped[at] ^= 4;
        std::fs::write(&bad, flipped)?;
        let damage = verify(&bad).unwrap_err();
        assert_eq!((&damage.file, damage.block), (&bad, block), "{damage}");
        assert_eq!(scan(&bad, drop).unwrap_err(), damage);
        assert!(damage.offset <= at as u64, "{damage}");
        assert!(damage.to_string().contains("another backup"), "{damage}");
        let refused = restore(&bad, &options).unwrap_err();
        assert!(matches!(refused, RestoreError::Damaged(found) if found == damage));
    }
    std::fs::write(&bad, [&whole[..], b"x"].concat())?;
    assert_eq!(verify(&bad).unwrap_err().flaw, ArchiveDefect::Trailing);
    std::fs::write(&bad, &whole[..whole.len() - 30])?;
    assert_eq!(verify(&bad).unwrap_err().flaw, ArchiveDefect::Truncated);
    std::fs::write(&bad, b"not a backup at all")?;
    assert_eq!(verify(&bad).unwrap_err().flaw, ArchiveDefect::BadMagic);
    std::fs::remove_file(&bad)?;
    assert!(matches!(
        verify(&bad).unwrap_err().flaw,
        ArchiveDefect::Unreadable(_)
    ));

    let stranger = RestoreOptions {
        name: "stranger".into(),
        ..options.clone()
    };
    let refused = restore(&source.file, &stranger).unwrap_err();
    assert!(matches!(refused, RestoreError::UnknownMember { .. }));
    assert!(!options.data_dir.exists(), "nothing was left behind");

    std::fs::create_dir(&options.data_dir)?;
    std::fs::write(options.data_dir.join("precious"), "")?;
    let refused = restore(&source.file, &options).unwrap_err();
    assert!(matches!(refused, RestoreError::NotEmpty { .. }));
    assert!(options.data_dir.join("precious").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_restore_cannot_start_and_can_be_repeated() -> StoreTestResult {
    let source = source().await?;
    let cluster = StoreTestCluster::new(&["a"]);
    let options = options(&cluster, "a", &source.found);
    restore(&source.file, &options)?;
    // As a crash leaves it: everything but the identity.
    std::fs::remove_file(options.data_dir.join("identity"))?;
    std::fs::write(options.data_dir.join("restoring"), "")?;
    let refused = cluster.try_start("a", cluster.static_bootstrap()).await;
    assert!(matches!(refused.map(drop), Err(StartError::Invalid(_))));
    restore(&source.file, &options)?;
    let replica = cluster.start("a").await;
    assert_eq!(items(&replica.store), source.items);
    replica.store.txn(put("k", "v")).await?;
    let first_id = replica.store.cluster_id();
    let seen = replica.store.view().revision();
    replica.shutdown().await;
    let refused = restore(&source.file, &options).unwrap_err();
    assert!(matches!(refused, RestoreError::NotEmpty { .. }));

    // The same file gives another cluster, in which watchers of the first must list again.
    cluster.wipe("a").await;
    restore(&source.file, &options)?;
    let replica = cluster.start("a").await;
    assert_ne!(replica.store.cluster_id(), first_id);
    assert!(replica.store.oldest_revision() > seen);
    replica.shutdown().await;
    Ok(())
}
