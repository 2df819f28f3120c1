//! Static bootstrap: how the initial members find each other and form a cluster, exactly once.
//!
//! A member whose data directory was wiped must not return under its old id, because it has
//! forgotten its votes. So every empty directory gets a random nonce, and the members exchange
//! nonces before they form the cluster. The nonce shows whether a member took part in the
//! formation.
//!
//! An existing cluster may also have members that are not in this member's list, or the list may
//! name no others. Such members are detected when they try to connect to the replica that used to
//! be at this address.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::edge::data_dir::{io_error_at, log_dir};
use crate::edge::files;
use crate::edge::identity::{self, ReplicaIdentity};
use crate::edge::link::{LinkTarget, PeerLink};
use crate::edge::options::{PeerTls, StoreBootstrap};
use crate::edge::wal;
use crate::error::StartError;
use crate::faults::{Faults, Point};
use crate::item::NodeId;
use crate::member::RaftNode;
use crate::wire::{
    FormationProbe, FormationProbeResponse, FormedCluster, Founder, PeerRequest, PeerResponse,
};

const FILE: &str = "founders";
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(150);
/// How often a member logs which members it is waiting for.
pub(crate) const LOG_MISSING_INTERVAL: Duration = Duration::from_secs(10);
/// Members of a leaderless cluster contact each other at least this often. With a leader, they do
/// so ten times a second.
const CONTACT_INTERVAL_MAX: Duration = Duration::from_millis(2500);

/// Responds to formation probes, before and after the cluster is formed.
#[derive(Debug)]
pub(crate) struct FormationResponder {
    node: RaftNode,
    nonce: u128,
    faults: Faults,
    formed: Mutex<Option<FormedCluster>>,
    /// The last peer that expected a member at this address.
    contact: watch::Sender<Option<PeerContact>>,
}

/// A peer that expects a member at this address, before this replica has become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerContact {
    /// A replica of the cluster with this id.
    Member(u128),
    /// A peer that does not trust this server's certificate. A server that lost its whole data
    /// directory has a new CA, which its former peers do not know.
    RejectedCertificate,
}

impl FormationResponder {
    pub(crate) fn new(node: RaftNode, nonce: u128, faults: Faults) -> Self {
        Self {
            node,
            nonce,
            faults,
            formed: Mutex::default(),
            contact: watch::Sender::default(),
        }
    }

    /// Records that a replica of this cluster expects a member here.
    pub(crate) fn record_contact(&self, cluster_id: u128) {
        self.contact
            .send_replace(Some(PeerContact::Member(cluster_id)));
    }

    /// Returns how long to wait for peers that expect a member here. Forgets earlier contacts,
    /// which may be from stopped processes; a live peer connects again within that time.
    fn contact_wait(&self) -> Duration {
        if is_loopback(&self.node.peer_addr) {
            return Duration::ZERO;
        }
        self.contact.send_replace(None);
        CONTACT_INTERVAL_MAX
    }

    /// Records a handshake in which the peer rejected this server's certificate. Ignored on
    /// loopback, where clusters are short-lived and ports are reused.
    pub(crate) fn record_handshake_failure(&self, error: &io::Error) {
        let cause = error.get_ref();
        let cause = cause.and_then(|cause| cause.downcast_ref::<rustls::Error>());
        if matches!(cause, Some(rustls::Error::AlertReceived(_)))
            && !is_loopback(&self.node.peer_addr)
        {
            self.contact
                .send_replace(Some(PeerContact::RejectedCertificate));
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.node.name
    }

    pub(crate) fn faults(&self) -> &Faults {
        &self.faults
    }

    pub(crate) fn set_formed(&self, cluster_id: u128, founders: Vec<Founder>) {
        let formed = FormedCluster {
            cluster_id,
            founders,
        };
        *self.formed.lock().unwrap_or_else(PoisonError::into_inner) = Some(formed);
    }

    pub(crate) fn respond(&self, probe: &FormationProbe) -> FormationProbeResponse {
        tracing::debug!(
            name = probe.name,
            "probed by a member of the initial cluster"
        );
        self.describe()
    }

    pub(crate) fn describe(&self) -> FormationProbeResponse {
        FormationProbeResponse {
            node: self.node.clone(),
            nonce: self.nonce,
            formed: self
                .formed
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone(),
        }
    }
}

/// The founders recorded in this directory. Empty if this member joined later, or is not formed.
pub(crate) fn read_founders(dir: &Path) -> std::io::Result<Vec<Founder>> {
    let Some(text) = files::read_checksummed(&dir.join(FILE))? else {
        return Ok(Vec::new());
    };
    let parse = |line: &str| {
        let mut words = line.split(' ');
        Some(Founder {
            id: words.next()?.parse().ok()?,
            nonce: u128::from_str_radix(words.next()?, 16).ok()?,
            node: RaftNode {
                name: words.next()?.into(),
                peer_addr: words.next()?.into(),
                api_addr: words.next()?.into(),
            },
        })
    };
    let parsed: Option<Vec<Founder>> = text.lines().map(parse).collect();
    parsed
        .ok_or_else(|| std::io::Error::new(std::io::ErrorKind::InvalidData, "not a founders file"))
}

pub(crate) fn write_founders(
    dir: &Path,
    founders: &[Founder],
    faults: &Faults,
) -> std::io::Result<()> {
    faults.hit(Point::Identity)?;
    let line = |founder: &Founder| {
        let Founder { id, nonce, node } = founder;
        format!(
            "{id} {nonce:032x} {} {} {}\n",
            node.name, node.peer_addr, node.api_addr
        )
    };
    let text: String = founders.iter().map(line).collect();
    files::replace_checksummed(&dir.join(FILE), &text)
}

/// Returns the identity on disk, or bootstraps one. Writing it is the last step of the bootstrap.
pub(crate) async fn ensure_identity(
    dir: &Path,
    bootstrap: &StoreBootstrap,
    tls: &PeerTls,
    segment_bytes: u64,
    responder: &FormationResponder,
) -> Result<ReplicaIdentity, StartError> {
    let name = responder.name().to_owned();
    if let Some(identity) = ReplicaIdentity::read(dir).map_err(io_error_at(dir))? {
        if identity.name != name {
            return Err(StartError::Invalid(format!(
                "{} belongs to replica `{}`, not to `{name}`: check --name and --data-dir",
                dir.display(),
                identity.name
            )));
        }
        return Ok(identity);
    }
    if identity::is_restoring(dir) {
        return Err(StartError::Invalid(format!(
            "{} contains an unfinished restore: restore again, or empty the directory to start \
             without the backup",
            dir.display()
        )));
    }
    let identity = match bootstrap {
        StoreBootstrap::Static { initial } => {
            let (identity, founders) = form(responder, initial, tls).await?;
            write_founders(dir, &founders, responder.faults()).map_err(io_error_at(dir))?;
            identity
        }
        StoreBootstrap::Join {
            node_id,
            cluster_id,
            peers,
        } => {
            identity::write_peers(dir, peers, responder.faults()).map_err(io_error_at(dir))?;
            ReplicaIdentity {
                cluster_id: *cluster_id,
                node_id: *node_id,
                name,
            }
        }
    };
    // The log exists before the identity does. An identity without a log thus means that somebody
    // deleted the log, and with it votes that this replica must not forget.
    let log = log_dir(dir);
    let made = tokio::task::spawn_blocking(move || wal::ensure(&log, segment_bytes, None));
    made.await
        .map_err(io::Error::other)
        .flatten()
        .map_err(io_error_at(dir))?;
    identity
        .write(dir, responder.faults())
        .map_err(io_error_at(dir))?;
    Ok(identity)
}

/// Probes all listed members until each has responded once, or one reports that the cluster exists.
async fn form(
    responder: &FormationResponder,
    initial: &[(String, String)],
    tls: &PeerTls,
) -> Result<(ReplicaIdentity, Vec<Founder>), StartError> {
    let name = responder.node.name.as_str();
    let own = initial
        .iter()
        .position(|(listed, _)| listed == name)
        .ok_or_else(|| {
            StartError::Invalid(format!(
                "`{name}` is not in the initial cluster: list this replica under its own name"
            ))
        })?;
    let mut met: Vec<Option<(RaftNode, u128)>> = vec![None; initial.len()];
    met[own] = Some((responder.node.clone(), responder.nonce));
    let mut next_log = Instant::now();
    while met.iter().any(Option::is_none) {
        for ((listed, addr), met) in initial
            .iter()
            .zip(&mut met)
            .filter(|(_, met)| met.is_none())
        {
            let Some(probed) = send_probe(responder, addr, tls).await else {
                continue;
            };
            if let Some(formed) = probed.formed {
                return join_formed(responder, addr, &probed.node.api_addr, formed);
            }
            if probed.node.name != *listed {
                let found = probed.node.name;
                return Err(StartError::Invalid(format!(
                    "{addr} should be `{listed}` but is `{found}`: check the initial cluster"
                )));
            }
            *met = Some((probed.node, probed.nonce));
        }
        if Instant::now() >= next_log {
            next_log = Instant::now() + LOG_MISSING_INTERVAL;
            log_missing(initial, &met);
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    let founders: Vec<Founder> = (1..)
        .zip(met.into_iter().flatten())
        .map(|(id, (node, nonce))| Founder { id, node, nonce })
        .collect();
    let cluster_id = founders
        .first()
        .map_or(responder.nonce, |first| first.nonce);
    ensure_no_other_cluster(responder, cluster_id, responder.contact_wait()).await?;
    Ok((identity(responder, cluster_id, own as NodeId + 1), founders))
}

/// Logs the members that have not responded yet.
fn log_missing(initial: &[(String, String)], met: &[Option<(RaftNode, u128)>]) {
    let missing = initial.iter().zip(met).filter(|(_, met)| met.is_none());
    let missing: Vec<String> = missing
        .map(|((name, addr), _)| format!("{name} at {addr}"))
        .collect();
    if !missing.is_empty() {
        tracing::info!(
            missing = missing.join(", "),
            "waiting for all initial members before forming a new cluster: start the missing \
             ones. If this server was in a cluster before, start it with --join instead"
        );
    }
}

/// Refuses to form a cluster if another cluster has or had a member at this address. Contacts from
/// this same cluster are fine, since the other founders may have formed it already.
async fn ensure_no_other_cluster(
    responder: &FormationResponder,
    cluster_id: u128,
    wait: Duration,
) -> Result<(), StartError> {
    let mut contacts = responder.contact.subscribe();
    let other = contacts
        .wait_for(|contact| contact.is_some_and(|it| it != PeerContact::Member(cluster_id)));
    let found = tokio::time::timeout(wait, other).await;
    match found.ok().and_then(Result::ok).and_then(|contact| *contact) {
        None => Ok(()),
        Some(PeerContact::Member(cluster_id)) => Err(StartError::ClusterExists {
            peer: "a replica that expects a member at this address".into(),
            api: "SERVER:7443".into(),
            cluster_id,
            name: responder.node.name.clone(),
        }),
        Some(PeerContact::RejectedCertificate) => Err(StartError::Invalid(format!(
            "a peer that does not trust this server's CA is connecting to {}, which suggests that \
             an existing cluster had a member here that lost its disk. Start `{}` with --join \
             https://SERVER:7443 --token T (T is in tokens/server of a running server). For a new \
             cluster, choose another --peer-listen, or stop the old members",
            responder.node.peer_addr, responder.node.name
        ))),
    }
}

/// Returns true for a loopback address, which no other host can use.
fn is_loopback(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Handles a cluster that is already formed: either the others formed it with this member while it
/// was still probing, or it existed before.
fn join_formed(
    responder: &FormationResponder,
    addr: &str,
    api: &str,
    formed: FormedCluster,
) -> Result<(ReplicaIdentity, Vec<Founder>), StartError> {
    let me = |founder: &&Founder| {
        founder.node.name == responder.node.name && founder.nonce == responder.nonce
    };
    match formed.founders.iter().find(me).map(|founder| founder.id) {
        Some(id) => Ok((identity(responder, formed.cluster_id, id), formed.founders)),
        None => Err(StartError::ClusterExists {
            peer: addr.to_owned(),
            api: api.to_owned(),
            cluster_id: formed.cluster_id,
            name: responder.node.name.clone(),
        }),
    }
}

fn identity(responder: &FormationResponder, cluster_id: u128, node_id: NodeId) -> ReplicaIdentity {
    ReplicaIdentity {
        cluster_id,
        node_id,
        name: responder.node.name.clone(),
    }
}

pub(crate) async fn send_probe(
    responder: &FormationResponder,
    addr: &str,
    tls: &PeerTls,
) -> Option<FormationProbeResponse> {
    let link = PeerLink::open(LinkTarget {
        addr: addr.to_owned(),
        to: None,
        tls: tls.client.clone(),
        faults: responder.faults.clone(),
    });
    let probe = FormationProbe {
        name: responder.node.name.clone(),
    };
    match link.request(PeerRequest::Probe(probe), PROBE_TIMEOUT).await {
        Ok(PeerResponse::Probed(probed)) => Some(probed),
        Ok(_) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_member_that_another_cluster_expects_forms_no_cluster() {
        let node = RaftNode {
            name: "a".into(),
            peer_addr: "10.0.0.1:7444".into(),
            api_addr: "10.0.0.1:7443".into(),
        };
        let responder = FormationResponder::new(node, 5, Faults::default());
        ensure_no_other_cluster(&responder, 5, Duration::ZERO)
            .await
            .unwrap();
        responder.record_contact(5);
        let same = ensure_no_other_cluster(&responder, 5, Duration::ZERO).await;
        same.unwrap();
        responder.record_contact(6);
        let refused = ensure_no_other_cluster(&responder, 5, CONTACT_INTERVAL_MAX)
            .await
            .unwrap_err();
        assert!(
            matches!(refused, StartError::ClusterExists { cluster_id: 6, .. }),
            "{refused}"
        );
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA);
        responder.record_handshake_failure(&io::Error::new(io::ErrorKind::InvalidData, alert));
        let refused = ensure_no_other_cluster(&responder, 5, CONTACT_INTERVAL_MAX)
            .await
            .unwrap_err();
        assert!(refused.to_string().contains("does not trust"), "{refused}");
        assert_eq!(responder.contact_wait(), CONTACT_INTERVAL_MAX);
        let forgotten = ensure_no_other_cluster(&responder, 5, Duration::ZERO).await;
        forgotten.unwrap();
    }

    #[test]
    fn loopback_addresses_are_recognised() {
        for (addr, expected) in [
            ("127.0.0.1:1", true),
            ("[::1]:1", true),
            ("localhost:1", true),
            ("10.0.0.1:1", false),
            ("[fd00::1]:1", false),
            ("s1.example:1", false),
        ] {
            assert_eq!(is_loopback(addr), expected, "{addr}");
        }
    }
}
