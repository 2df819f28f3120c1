//! Promotes a joined server from Raft learner to voter once it has caught up.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_store::{NodeId, RaftMember, ReplicatedStore};

use crate::pki::{self, PkiError};

/// This file in the data directory marks a server that is still to be promoted.
const MARKER_FILE: &str = "vote-wanted";

/// Each write waits for a majority of the voters. More than this make the cluster slower and hardly
/// safer.
const VOTERS_MAX: usize = 7;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What a learner does next.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PromotionStep {
    /// It is a voter, in a cluster with this many voters.
    Voter(usize),
    /// It requests promotion from the leader.
    Promote,
    /// It cannot be promoted now, for this reason.
    Wait(&'static str),
}

/// Records whether a joining server should become a voter. An earlier join may have recorded
/// otherwise.
pub(super) fn set_wanted(data_dir: &Path, is_wanted: bool) -> Result<(), PkiError> {
    let path = data_dir.join(MARKER_FILE);
    if is_wanted {
        return pki::write_secret(&path, "");
    }
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(PkiError::Io { path, source }),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Requests promotion until this server is a voter, if it should become one.
pub(super) async fn run(store: ReplicatedStore, data_dir: PathBuf) {
    let wanted = data_dir.join(MARKER_FILE);
    let me = store.status().id;
    let mut logged = None;
    while wanted.exists() {
        // An error means that the store has stopped.
        let Ok(members) = store.members().await else {
            return;
        };
        let step = next_step(&members, me);
        if logged.as_ref() != Some(&step) {
            log_step(&step);
        }
        match &step {
            PromotionStep::Voter(_) => {
                if let Err(error) = std::fs::remove_file(&wanted) {
                    tracing::warn!(path = %wanted.display(), %error, "cannot remove this file");
                }
                return;
            }
            PromotionStep::Promote => {
                if let Err(error) = store.promote(me).await {
                    tracing::debug!(%error, "not promoted yet");
                }
            }
            PromotionStep::Wait(_) => {}
        }
        logged = Some(step);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn next_step(members: &[RaftMember], me: NodeId) -> PromotionStep {
    let voters = members.iter().filter(|member| member.is_voter);
    let Some(own) = members.iter().find(|member| member.id == me) else {
        return PromotionStep::Wait("it has not received the list of members yet");
    };
    if own.is_voter {
        PromotionStep::Voter(voters.count())
    } else if voters.clone().any(|voter| voter.name == own.name) {
        PromotionStep::Wait("it will replace the old member of the same name once it has caught up")
    } else if voters.count() >= VOTERS_MAX {
        PromotionStep::Wait("there are seven voters already; `stoa member promote` adds more")
    } else {
        PromotionStep::Promote
    }
}

fn log_step(step: &PromotionStep) {
    match step {
        PromotionStep::Voter(voters) if voters % 2 == 0 => tracing::info!(
            voters,
            "this server is a voter. An even number of voters tolerates no more failures than one \
             fewer: add another server"
        ),
        PromotionStep::Voter(voters) => tracing::info!(voters, "this server is a voter"),
        PromotionStep::Promote => {
            tracing::info!("this server will become a voter once it has caught up")
        }
        PromotionStep::Wait(reason) => tracing::info!(reason, "this server is not a voter yet"),
    }
}

#[cfg(test)]
mod tests {
    use stoa_store::RaftRole;

    use super::*;

    fn member(id: NodeId, name: &str, is_voter: bool) -> RaftMember {
        RaftMember {
            id,
            name: name.to_owned(),
            role: RaftRole::Follower,
            is_voter,
            peer_addr: String::new(),
            api_addr: String::new(),
            reachable: true,
            applied_index: None,
            revision: None,
            digest: None,
            pid: None,
            is_behind: false,
            has_cluster_mismatch: false,
            obstacles: stoa_store::LeadershipObstacles::default(),
        }
    }

    #[test]
    fn the_last_join_says_whether_a_vote_is_wanted() {
        let dir = tempfile::tempdir().unwrap();
        for is_wanted in [false, true, false] {
            set_wanted(dir.path(), is_wanted).unwrap();
            assert_eq!(dir.path().join(MARKER_FILE).exists(), is_wanted);
        }
    }

    #[test]
    fn a_learner_is_promoted_unless_it_replaces_another_or_there_are_enough_voters() {
        let many: Vec<RaftMember> = (1..=7)
            .map(|id| member(id, &format!("s{id}"), true))
            .collect();
        let with = |voters: usize, own: RaftMember| [&many[..voters], &[own]].concat();
        for (members, expected) in [
            (with(1, member(9, "s9", false)), PromotionStep::Promote),
            (with(6, member(9, "s9", false)), PromotionStep::Promote),
            (with(3, member(9, "s9", true)), PromotionStep::Voter(4)),
        ] {
            assert_eq!(next_step(&members, 9), expected);
        }
        for members in [
            many[..3].to_vec(),
            with(3, member(9, "s2", false)),
            with(7, member(9, "s9", false)),
        ] {
            assert!(matches!(next_step(&members, 9), PromotionStep::Wait(_)));
        }
    }
}
