//! A member that moves, is copied, returns with an older disk, or stops replicating.

use std::fs;
use std::path::{Path, PathBuf};

use stoa_store::faults::Point;
use stoa_store::{Faults, NewMember, ReplicatedStore, StartError, TxnError};

use crate::StoreTestResult;
use crate::recover::left_reason;
use crate::support::{
    StoreTestCluster, TestReplica, converged, files_below, leader, metric, must_put, ready, until,
};

/// Three replicas, of which the follower `name` has been stopped and copied.
struct CopiedFollower {
    cluster: StoreTestCluster,
    leader: TestReplica,
    other: TestReplica,
    name: String,
    copy: PathBuf,
}

impl CopiedFollower {
    async fn new() -> Self {
        let cluster = StoreTestCluster::new(&["a", "b", "c"]);
        let mut replicas = cluster.start_all().await;
        let leader = replicas.remove(leader(&replicas).await);
        let follower = replicas.remove(0);
        must_put(&follower.store, "k", "first").await;
        let name = follower.store.status().name;
        follower.shutdown().await;
        let copy = cluster.data_dir("copy");
        for file in files_below(&cluster.data_dir(&name)) {
            let to = copy.join(file.strip_prefix(cluster.data_dir(&name)).unwrap());
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::copy(file, to).unwrap();
        }
        Self {
            cluster,
            leader,
            other: replicas.remove(0),
            name,
            copy,
        }
    }

    async fn start(&self, dir: &Path, faults: &Faults) -> Result<TestReplica, StartError> {
        let bootstrap = self.cluster.static_bootstrap();
        let mut options = self.cluster.options(&self.name, bootstrap).await;
        dir.clone_into(&mut options.data_dir);
        options.faults = faults.clone();
        let (store, service) = ReplicatedStore::start(options).await?;
        Ok(TestReplica::run(store, service))
    }

    /// Lets the follower acknowledge more, and then replaces its data with the copy.
    async fn roll_back(&self) {
        let follower = self.cluster.start(&self.name).await;
        must_put(&self.leader.store, "k", "second").await;
        converged(&[&self.leader.store, &follower.store]).await;
        let id = follower.store.status().id;
        let lag = format!(
            "peer_behind_entries{{peer=\"{id}\",name=\"{}\"}}",
            self.name
        );
        until("the follower has acknowledged", async || {
            (metric(&self.leader.store, &lag) == 0).then_some(())
        })
        .await;
        // The other follower learns of it from a status.
        self.wait_until_behind(false).await;
        follower.shutdown().await;
        self.cluster.wipe(&self.name).await;
        fs::rename(&self.copy, self.cluster.data_dir(&self.name)).unwrap();
    }

    async fn wait_until_behind(&self, is_behind: bool) {
        until("the list shows the follower's lag", async || {
            let mut members = self.other.store.members().await.ok()?.into_iter();
            members.find(|it| it.name == self.name && it.reachable && it.is_behind == is_behind)
        })
        .await;
    }
}

fn without_outgoing_connections() -> Faults {
    let faults = Faults::default();
    faults.arm_all("peer-connect=fail").unwrap();
    faults
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_follows_a_new_address() {
    let mut rig = CopiedFollower::new().await;
    rig.cluster.change_addr(&rig.name);
    must_put(&rig.leader.store, "k", "second").await;
    let moved = rig.cluster.start(&rig.name).await;
    converged(&[&rig.leader.store, &moved.store]).await;
    rig.wait_until_behind(false).await;
    rig.other.kill().await;
    must_put(&rig.leader.store, "k", "third").await;
}

/// Kills all replicas, and starts them again with new addresses for the `moved` ones.
async fn restart_moved(
    cluster: &mut StoreTestCluster,
    replicas: Vec<TestReplica>,
    moved: &[&str],
) -> Vec<TestReplica> {
    for replica in replicas {
        replica.kill().await;
    }
    for name in moved {
        cluster.change_addr(name);
    }
    let mut restarted = Vec::new();
    for (name, _) in &cluster.initial {
        restarted.push(cluster.start(name).await);
    }
    restarted
}

async fn have_stored_addresses(cluster: &StoreTestCluster, replicas: &[TestReplica]) -> bool {
    for replica in replicas {
        for member in replica.store.members().await.unwrap() {
            if member.peer_addr != cluster.addr(&member.name) {
                return false;
            }
        }
    }
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_and_then_all_members_move_at_once() {
    let mut cluster = StoreTestCluster::new(&["a", "b", "c"]);
    let mut replicas = cluster.start_all().await;
    must_put(&replicas[0].store, "k", "first").await;

    for moved in [&["b", "c"][..], &["a", "b", "c"][..]] {
        replicas = restart_moved(&mut cluster, replicas, moved).await;
        until("the new addresses are stored", async || {
            have_stored_addresses(&cluster, &replicas)
                .await
                .then_some(())
        })
        .await;
        ready(&replicas).await;
        must_put(&replicas[0].store, "k", "moved").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_move_during_a_membership_change() -> StoreTestResult {
    let mut cluster = StoreTestCluster::new(&["a", "b"]);
    let mut replicas = cluster.start_all().await;
    let leader = replicas.remove(leader(&replicas).await);
    let learner = NewMember {
        name: "c".to_owned(),
        peer_addr: "127.0.0.1:0".to_owned(),
        api_addr: "api-c:7443".to_owned(),
    };
    let learner = leader.store.add_member(learner).await?;
    replicas.remove(0).kill().await;

    // Only the leader's log gets the removal, and only that log can win the next election.
    let appended = until("the removal is appended", async || {
        (leader.store.members().await.ok()?.len() == 2).then_some(())
    });
    tokio::select! {
        () = appended => {}
        removed = leader.store.remove(learner) => assert!(removed.is_err()),
    }

    let replicas = restart_moved(&mut cluster, vec![leader], &["a", "b"]).await;
    ready(&replicas).await;
    must_put(&replicas[0].store, "k", "moved").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_stops_and_its_original_stays() -> StoreTestResult {
    let mut rig = CopiedFollower::new().await;
    let original = [rig.cluster.start(&rig.name).await];
    ready(&original).await;
    let addr = rig.cluster.addr(&rig.name).to_owned();
    rig.cluster.change_addr(&rig.name);
    let reason = match rig.start(&rig.copy, &Faults::default()).await {
        Ok(copy) => copy.wait_for_exit().await.unwrap_err().to_string(),
        Err(refused) => refused.to_string(),
    };
    assert!(
        reason.contains(&format!("a copy of the server that runs at {addr}")),
        "{reason}"
    );
    let members = rig.leader.store.members().await?;
    assert!(members.iter().any(|it| it.peer_addr == addr));
    must_put(&original[0].store, "k", "second").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_disk_went_back_does_not_count_and_is_replaced() -> StoreTestResult {
    let rig = CopiedFollower::new().await;
    rig.roll_back().await;
    let faults = without_outgoing_connections();
    let outdated = rig.start(&rig.cluster.data_dir(&rig.name), &faults).await?;
    rig.wait_until_behind(true).await;
    let refused = rig.leader.store.remove(rig.other.store.status().id).await;
    assert!(
        matches!(refused, Err(TxnError::Membership(_))),
        "{refused:?}"
    );

    faults.disarm(Point::PeerConnect);
    assert!(matches!(
        outdated.wait_for_exit().await,
        Err(TxnError::Left(_))
    ));
    let reason = left_reason(&rig.cluster, &rig.name).await;
    assert!(reason.contains("its disk went back"), "{reason}");
    let (_, rebuilt) = rig.cluster.replace(&rig.name, &rig.leader.store).await;
    converged(&[&rig.leader.store, &rebuilt.store]).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_disk_went_back_elects_nobody() -> StoreTestResult {
    let rig = CopiedFollower::new().await;
    rig.roll_back().await;
    // The outdated voter cannot query the others, so only the request for its vote can stop it.
    let faults = without_outgoing_connections();
    let outdated = rig.start(&rig.cluster.data_dir(&rig.name), &faults).await?;
    let epoch = rig.other.store.status().epoch;
    rig.leader.kill().await;
    assert!(matches!(
        outdated.wait_for_exit().await,
        Err(TxnError::Left(_))
    ));
    assert_eq!(rig.other.store.status().epoch, epoch);
    Ok(())
}
