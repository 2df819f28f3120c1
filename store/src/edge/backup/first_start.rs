//! The first start of a restored member, which makes each restore a cluster of its own.
//!
//! The members are restored without communication, so the same file gives the same provisional id
//! and revision every time. Before Raft starts, they exchange their nonces as in `formation.rs`, and
//! derive the final id and revision from them.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::digest;
use crate::edge::backup::restore::begin_history;
use crate::edge::checkpoint::GENERATIONS;
use crate::edge::data_dir::{io_error_at, open_log};
use crate::edge::formation::{self, FormationResponder, LOG_MISSING_INTERVAL, PROBE_INTERVAL};
use crate::edge::identity::{self, ProvisionalRestore, ReplicaIdentity};
use crate::edge::metrics::Metrics;
use crate::edge::options::PeerTls;
use crate::edge::state::{GenerationStorage, StateDir, ValueMemoryPolicy};
use crate::error::StartError;
use crate::faults::Faults;
use crate::wire::{FormationProbeResponse, FormedCluster, Founder};

/// After this time, a majority starts without the others.
const WAIT_FOR_ALL: Duration = Duration::from_secs(5);

/// Returns the member's final identity. A restored member waits here for the others, once.
pub(crate) async fn ensure_final_identity(
    dir: &Path,
    mut identity: ReplicaIdentity,
    tls: &PeerTls,
    responder: &FormationResponder,
) -> Result<ReplicaIdentity, StartError> {
    let Some(restore) = ProvisionalRestore::read(dir).map_err(io_error_at(dir))? else {
        return Ok(identity);
    };
    let log = open_log(
        dir,
        responder.faults(),
        &Arc::default(),
        &Metrics::default(),
    )
    .await?;
    let closing = log.close_on_drop();
    // A member that has run keeps its id and its state.
    let has_run = log.state().last.is_some_and(|(_, index)| index > 1);
    if !has_run && identity.cluster_id == restore.cluster_id {
        let members = formation::read_founders(dir).map_err(io_error_at(dir))?;
        let formed = meet(responder, tls, restore.cluster_id, &members).await;
        // A member that arrives during the commit must not derive another id.
        responder.set_formed(formed.cluster_id, formed.founders.clone());
        identity.cluster_id = formed.cluster_id;
        let path = dir.to_owned();
        let own = identity.clone();
        let written = tokio::task::spawn_blocking(move || commit(&path, restore, &own, &formed));
        let written = written.await.map_err(io::Error::other).flatten();
        written.map_err(io_error_at(dir))?;
    }
    if !has_run {
        remove_dir(&dir.join(GENERATIONS[0])).map_err(io_error_at(dir))?;
    }
    ProvisionalRestore::remove(dir).map_err(io_error_at(dir))?;
    drop(closing);
    log.closed().await;
    Ok(identity)
}

async fn meet(
    responder: &FormationResponder,
    tls: &PeerTls,
    provisional_id: u128,
    members: &[Founder],
) -> FormedCluster {
    // This also keeps members that were not restored from forming an empty cluster.
    responder.set_formed(provisional_id, Vec::new());
    let own = responder.describe();
    let began = Instant::now();
    let mut next_log = began + WAIT_FOR_ALL;
    loop {
        let mut probes = Vec::new();
        for member in members {
            probes.push(async {
                if member.node.name == own.node.name {
                    Some(own.clone())
                } else {
                    formation::send_probe(responder, &member.node.peer_addr, tls).await
                }
            });
        }
        let needed = if began.elapsed() < WAIT_FOR_ALL {
            members.len()
        } else {
            members.len() / 2 + 1
        };
        match agree(&own, members, &join_all(probes).await, needed) {
            Ok(formed) => return formed,
            Err(missing) if Instant::now() >= next_log => {
                next_log = Instant::now() + LOG_MISSING_INTERVAL;
                tracing::warn!(
                    missing = missing.join("; "),
                    "a restored cluster starts once most of its members run: restore each from the same \
                     file with the same --initial-cluster. To \
                     enter a running cluster, use an empty data directory and --join"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// Returns the cluster that one round of responses describes, or what each missing member lacks.
/// A new cluster has at least `needed` of the members.
fn agree(
    own: &FormationProbeResponse,
    members: &[Founder],
    responses: &[Option<FormationProbeResponse>],
    needed: usize,
) -> Result<FormedCluster, Vec<String>> {
    let mut clusters = responses.iter().flatten().flat_map(|it| &it.formed);
    // An absent member gets a nonce without a time, by which it recognises its restore later.
    let absent = own.formed.as_ref().map_or(0, |it| it.cluster_id >> 64);
    let is_own = |founder: &Founder| {
        founder.nonce == own.nonce || founder.nonce == absent && founder.node.name == own.node.name
    };
    if let Some(formed) = clusters.find(|formed| formed.founders.iter().any(is_own)) {
        return Ok(formed.clone());
    }
    let mut founders = Vec::new();
    let mut missing = Vec::new();
    for (member, response) in members.iter().zip(responses) {
        let place = format!("{} at {}", member.node.name, member.node.peer_addr);
        let is_waiting = |it: &&FormationProbeResponse| {
            it.formed == own.formed && it.node.name == member.node.name
        };
        let nonce = response.as_ref().filter(is_waiting).map(|it| it.nonce);
        match (nonce, response) {
            (Some(_), _) => {}
            (None, Some(_)) => missing.push(format!("{place} is not part of this restore")),
            (None, None) => missing.push(format!("{place} does not respond, or has another CA")),
        }
        founders.push(Founder {
            nonce: nonce.unwrap_or(absent),
            ..member.clone()
        });
    }
    if members.len() - missing.len() < needed {
        return Err(missing);
    }
    let nonces = founders.iter().fold(0, |all, founder| all ^ founder.nonce);
    Ok(FormedCluster {
        cluster_id: digest::strings(nonces, std::iter::empty()),
        founders,
    })
}

/// Writes the final state to the other generation. The identity comes last, and makes it valid.
fn commit(
    dir: &Path,
    restore: ProvisionalRestore,
    identity: &ReplicaIdentity,
    formed: &FormedCluster,
) -> io::Result<()> {
    let faults = Faults::default();
    let generation = |name: &str, id| {
        StateDir::new(
            dir.join(name),
            id,
            faults.clone(),
            ValueMemoryPolicy::on_disk(),
        )
    };
    let damaged = |detail: &str| io::Error::other(format!("{detail}: restore the snapshot again"));
    let image = generation(GENERATIONS[0], restore.cluster_id).load();
    let image = image.map_err(|error| damaged(&error.0))?;
    let mut image = image.ok_or_else(|| damaged("the restored state is missing"))?;
    let started = formed
        .founders
        .iter()
        .map(|it| identity::nonce_ms(it.nonce));
    begin_history(&mut image, restore.revision, started.max().unwrap_or(0))?;
    remove_dir(&dir.join(GENERATIONS[1]))?;
    generation(GENERATIONS[1], identity.cluster_id).write(&image, None)?;
    formation::write_founders(dir, &formed.founders, &faults)?;
    identity.write(dir, &faults)
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::RaftNode;

    fn waiting(name: &str, nonce: u128, cluster_id: u128) -> FormationProbeResponse {
        FormationProbeResponse {
            node: RaftNode {
                name: name.into(),
                peer_addr: "h:1".into(),
                api_addr: "h:2".into(),
            },
            nonce,
            formed: Some(FormedCluster {
                cluster_id,
                founders: Vec::new(),
            }),
        }
    }

    #[test]
    fn a_majority_starts_and_the_last_member_follows() {
        let [a, b, c] =
            [("a", 1), ("b", 2), ("c", 4)].map(|(name, nonce)| waiting(name, nonce, 7 << 64));
        let members = [&a, &b, &c].map(|it| Founder {
            id: 0,
            node: it.node.clone(),
            nonce: 0,
        });
        let formed = agree(&a, &members, &[Some(a.clone()), Some(b), None], 2).unwrap();
        let running = Some(FormationProbeResponse {
            formed: Some(formed.clone()),
            ..a
        });
        let late = |own: FormationProbeResponse| {
            agree(
                &own,
                &members,
                &[running.clone(), None, Some(own.clone())],
                2,
            )
        };
        assert_eq!(late(c), Ok(formed));
        late(waiting("c", 4, 8 << 64)).expect_err("another file");
    }

    #[test]
    fn only_members_of_one_restore_form_a_cluster() {
        let members = [(1, "a"), (2, "b")].map(|(id, name)| Founder {
            id,
            node: waiting(name, 0, 0).node,
            nonce: 0,
        });
        let round = |nonce, other| {
            let own = waiting("a", nonce, 7);
            agree(&own, &members, &[Some(own.clone()), other], 2)
        };
        let first = round(1, Some(waiting("b", 2, 7))).unwrap();
        let second = round(4, Some(waiting("b", 8, 7))).unwrap();
        assert_ne!(first.cluster_id, second.cluster_id);
        round(1, None).unwrap_err();
        round(1, Some(waiting("b", 2, 8))).expect_err("another file");
        let running = FormationProbeResponse {
            formed: Some(first.clone()),
            ..waiting("b", 2, 7)
        };
        assert_eq!(round(1, Some(running.clone())), Ok(first));
        round(4, Some(running)).expect_err("restored again, so it has forgotten its votes");
    }
}
