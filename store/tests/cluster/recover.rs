//! A majority is lost: the data of one member becomes a new cluster. Members that were removed stop, and
//! so do those left behind that have no further writes.

use std::io::ErrorKind;
use std::path::Path;

use stoa_store::backup::{RecoverError, SurvivingMember};
use stoa_store::faults::{FailpointAction, Point};
use stoa_store::{ReplicatedStore, StartError, TxnError};

use super::StoreTestResult;
use super::support::{StoreTestCluster, TestReplica, converged, leader, must_put, until};

/// The data of a replica that was just killed. It is free a moment later.
pub(crate) async fn survivor(dir: &Path) -> Result<SurvivingMember, RecoverError> {
    until(
        "the data directory is free",
        async || match SurvivingMember::open(dir).await {
            Err(RecoverError::Unusable(StartError::InUse { .. })) => None,
            other => Some(other),
        },
    )
    .await
}

/// Returns why this replica refuses to restart with its data.
pub(crate) async fn left_reason(cluster: &StoreTestCluster, name: &str) -> String {
    let started = until("the data directory is free", async || {
        match cluster.try_start(name, cluster.static_bootstrap()).await {
            Err(StartError::InUse { .. }) => None,
            other => Some(other),
        }
    })
    .await;
    match started {
        Err(StartError::Left { detail, .. }) => detail,
        Err(other) => panic!("{name}: {other}"),
        // On a busy host, the response arrives after the start.
        Ok(replica) => match replica.wait_for_exit().await {
            Err(TxnError::Left(detail)) => detail,
            other => panic!("{name}: {other:?}"),
        },
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_acknowledged_writes_and_takes_new_members() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let replicas = cluster.start_all().await;
    let dir = cluster.data_dir("a");
    let in_use = SurvivingMember::open(&dir).await.map(drop);
    assert!(
        matches!(
            in_use,
            Err(RecoverError::Unusable(StartError::InUse { .. }))
        ),
        "{in_use:?}"
    );
    // Written through this member, so it has them. Checkpoints hold some, only the log the last.
    for n in 0..150 {
        must_put(&replicas[0].store, format!("k{n}"), format!("v{n}")).await;
    }
    let before = replicas[0].store.status();
    let old_id = replicas[0].store.cluster_id();
    let mut replicas = replicas.into_iter();
    replicas.next().ok_or("no replica")?.kill().await;
    // Recovery would create a second cluster next to a working one.
    let there = survivor(&dir).await?.reachable_majority().await;
    assert_eq!(there, Some(vec!["b".to_owned(), "c".to_owned()]));
    for replica in replicas {
        replica.kill().await;
    }

    // Leftovers of an interrupted attempt do not matter.
    std::fs::create_dir(cluster.data_dir("a.recovering"))?;
    std::fs::write(cluster.data_dir("a.recovering").join("part"), "x")?;
    let survivor = survivor(&dir).await?;
    assert_eq!(survivor.name(), "a");
    assert_eq!(survivor.revision(), before.revision);
    let lost: Vec<&str> = survivor
        .other_members()
        .map(|node| &node.name[..])
        .collect();
    assert_eq!(lost, ["b", "c"]);
    until("their ports are free", async || {
        survivor.reachable_majority().await.is_none().then_some(())
    })
    .await;
    let recovered = survivor.create_cluster().await?;
    assert!(recovered.old_data_dir.join("identity").exists());

    let a = cluster.start("a").await;
    assert_eq!(a.store.cluster_id(), recovered.cluster_id);
    assert_ne!(a.store.cluster_id(), old_id);
    let later = must_put(&a.store, "later", "v").await;
    assert_eq!(later, recovered.revision + 1);
    assert!(a.store.changes(before.revision).is_err(), "list again");
    let view = a.store.view();
    for n in 0..150 {
        let item = view.get(format!("k{n}").as_bytes());
        assert_eq!(item.unwrap().value, format!("v{n}"));
    }

    let (id, b) = cluster.replace("b", &a.store).await;
    a.store.promote(id).await?;
    must_put(&b.store, "both", "v").await;
    converged(&[&a.store, &b.store]).await;
    assert_eq!(a.store.members().await?.len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn members_without_further_writes_stop_even_after_a_failed_check() -> StoreTestResult {
    let mut names = vec!["a", "b", "c"];
    let cluster = StoreTestCluster::new(&names);
    let mut replicas = cluster.start_all().await;
    must_put(&replicas[0].store, "k", "v").await;
    // The leader has every entry. It goes last, so that the others hold no election.
    let leading = leader(&replicas).await;
    let recovered = names.remove(leading);
    let leading = replicas.remove(leading);
    for replica in replicas.into_iter().chain([leading]) {
        replica.kill().await;
    }
    let data = survivor(&cluster.data_dir(recovered)).await?;
    data.create_cluster().await?;
    let new_cluster = cluster.start(recovered).await;

    for name in names {
        let (store, service) = until("the data directory is free", async || {
            let options = cluster.options(name, cluster.static_bootstrap()).await;
            let failure = FailpointAction::Fail(ErrorKind::TimedOut);
            // The check at startup dials each of the two peers once.
            options.faults.arm(Point::PeerConnect, failure, Some(2));
            match ReplicatedStore::start(options).await {
                Err(StartError::InUse { .. }) => None,
                other => Some(other),
            }
        })
        .await?;
        match TestReplica::run(store, service).wait_for_exit().await {
            Err(TxnError::Left(reason)) => assert!(reason.contains("member recover"), "{reason}"),
            other => panic!("{other:?}"),
        }
        assert!(left_reason(&cluster, name).await.contains("given up"));
        let left = survivor(&cluster.data_dir(name)).await?;
        assert!(left.removal_reason().is_some());
    }
    assert_eq!(new_cluster.store.undecided_splits(), []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_recovery_is_completed_and_a_sole_voter_can_recover() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b"]);
    let replicas = cluster.start_all().await;
    must_put(&replicas[0].store, "k", "v").await;
    for replica in replicas {
        replica.kill().await;
    }
    let dir = cluster.data_dir("a");
    let recovered = survivor(&dir).await?.create_cluster().await?;
    // As a crash between the two renames leaves it.
    std::fs::rename(&dir, cluster.data_dir("a.recovering"))?;
    let a = cluster.start("a").await;
    assert_eq!(a.store.cluster_id(), recovered.cluster_id);
    let seen = must_put(&a.store, "k", "later").await;
    a.shutdown().await;

    let sole = survivor(&dir).await?;
    assert_eq!(sole.reachable_majority().await, None);
    let again = sole.create_cluster().await?;
    assert!(again.cluster_id != recovered.cluster_id && again.revision > seen);
    let nowhere = SurvivingMember::open(&cluster.data_dir("nowhere")).await;
    assert!(matches!(nowhere.map(drop), Err(RecoverError::Empty { .. })));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_replica_stops_even_if_it_was_down() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c", "d"]);
    let mut replicas = cluster.start_all().await;
    let leading = leader(&replicas).await;
    let leading = replicas.remove(leading);
    let (running, down) = (replicas.remove(0), replicas.remove(0));
    leading.store.remove(running.store.status().id).await?;
    match running.wait_for_exit().await {
        Err(TxnError::Left(reported)) => assert!(reported.contains("was removed"), "{reported}"),
        other => panic!("{other:?}"),
    }

    let status = down.store.status();
    down.kill().await;
    leading.store.remove(status.id).await?;
    let reported = left_reason(&cluster, &status.name).await;
    assert!(reported.contains("was removed"), "{reported}");
    // Its server comes back on an empty directory.
    let (id, back) = cluster.replace(&status.name, &leading.store).await;
    assert!(id > status.id);
    converged(&[&leading.store, &back.store]).await;
    Ok(())
}

/// One that is wiped must not found a cluster with others that are wiped, either.
#[tokio::test(flavor = "multi_thread")]
async fn several_wiped_members_do_not_form_a_second_cluster() -> StoreTestResult {
    let cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let mut replicas = cluster.start_all().await;
    must_put(&replicas[0].store, "k", "v").await;
    for name in ["c", "b"] {
        replicas.remove(replicas.len() - 1).kill().await;
        cluster.wipe(name).await;
    }
    let (b, c) = tokio::join!(
        cluster.try_start("b", cluster.static_bootstrap()),
        cluster.try_start("c", cluster.static_bootstrap())
    );
    for refused in [b, c] {
        let refused = refused.map(drop);
        assert!(
            matches!(&refused, Err(StartError::ClusterExists { api, .. }) if api == "api-a:7443"),
            "{refused:?}"
        );
    }
    Ok(())
}
