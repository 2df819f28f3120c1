//! In-memory handshakes between servers, agents and token holders during a CA rotation.

use std::time::Duration;

use rustls::{ClientConnection, ServerConnection};

use super::*;
use crate::pki::{CaRotation, CaRotationStage, CertSubject, ClusterCa, peer_client};

const NOW_S: u64 = 1_800_000_000;

/// A frozen clock, at the time for which the test certificates are issued.
#[derive(Debug)]
struct FrozenTlsClock;

impl rustls::time_provider::TimeProvider for FrozenTlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(NOW_S)))
    }
}

/// Performs an in-memory handshake. Returns true if both sides accept it.
fn handshake(mut client: ClientConfig, mut server: ServerConfig) -> bool {
    client.time_provider = Arc::new(FrozenTlsClock);
    server.time_provider = Arc::new(FrozenTlsClock);
    let name = ServerName::try_from("stoa-server").unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut server = ServerConnection::new(Arc::new(server)).unwrap();
    for _ in 0..8 {
        let (mut there, mut back) = (Vec::new(), Vec::new());
        while client.wants_write() {
            client.write_tls(&mut there).unwrap();
        }
        let mut there = there.as_slice();
        while !there.is_empty() {
            server.read_tls(&mut there).unwrap();
            if server.process_new_packets().is_err() {
                return false;
            }
        }
        while server.wants_write() {
            server.write_tls(&mut back).unwrap();
        }
        let mut back = back.as_slice();
        while !back.is_empty() {
            client.read_tls(&mut back).unwrap();
            if client.process_new_packets().is_err() {
                return false;
            }
        }
    }
    !client.is_handshaking() && !server.is_handshaking()
}

fn reloadable(trust: &TrustState) -> ReloadableTls {
    ReloadableTls::new(trust, &own(trust)).unwrap()
}

fn own(trust: &TrustState) -> CertAndKey {
    trust
        .issue_server_cert("s1", &["stoa-server".to_owned()], NOW_S, None)
        .unwrap()
}

#[test]
fn servers_one_stage_apart_trust_each_other() {
    let old = ClusterCa::create(NOW_S).unwrap();
    let change = CaRotation::begin(&old, None, NOW_S).unwrap();
    let at = |stage| reloadable(&change.clone().with_stage(stage).trust(&old).unwrap());
    let stages = [
        CaRotationStage::Trust,
        CaRotationStage::Issue,
        CaRotationStage::Show,
        CaRotationStage::Done,
    ]
    .map(at);
    let before = reloadable(&TrustState::single(old.clone()));
    let all: Vec<&ReloadableTls> = std::iter::once(&before).chain(&stages).collect();
    for pair in all.windows(2) {
        for (from, to) in [(pair[0], pair[1]), (pair[1], pair[0])] {
            assert!(handshake(from.client().unwrap(), to.peer_server().unwrap()));
        }
    }
    let (first, last) = (&stages[0], &stages[3]);
    assert!(!handshake(
        first.client().unwrap(),
        last.peer_server().unwrap()
    ));
}

#[test]
fn programs_that_know_the_old_ca_alone_trust_the_new_one() {
    let old = ClusterCa::create(NOW_S).unwrap();
    let change = CaRotation::begin(&old, None, NOW_S).unwrap();
    let trust = change
        .clone()
        .with_stage(CaRotationStage::Issue)
        .trust(&old)
        .unwrap();
    let names = ["stoa-agent".to_owned()];
    let agent = CertSubject::Agent("a1".to_owned());
    let renewed = trust.issuing.issue(&agent, &names, NOW_S).unwrap();
    let done = reloadable(
        &change
            .with_stage(CaRotationStage::Done)
            .trust(&old)
            .unwrap(),
    );
    let knows_old = peer_client(&old, &renewed).unwrap();
    assert!(handshake(knows_old, done.api_server().unwrap()));
    let by_token = stoa_client::pin::config_from_ca_hash(old.hash()).unwrap();
    assert!(handshake(by_token, done.api_server().unwrap()));
    let stale = old.issue(&agent, &names, NOW_S).unwrap();
    let stale = peer_client(&old, &stale).unwrap();
    assert!(!handshake(stale, done.api_server().unwrap()));
}

#[test]
fn existing_configurations_present_a_renewed_certificate() {
    let (ours, theirs) = (
        TrustState::single(ClusterCa::create(NOW_S).unwrap()),
        TrustState::single(ClusterCa::create(NOW_S).unwrap()),
    );
    let (server, client) = (reloadable(&ours), reloadable(&theirs));
    let (serving, calling) = (server.peer_server().unwrap(), client.client().unwrap());
    assert!(!handshake(calling.clone(), serving.clone()));
    client.replace(&ours, &own(&ours)).unwrap();
    assert!(handshake(calling, serving));
    // Agents must not reach the peer port with the reloadable configuration either.
    let agent = ours
        .issuing
        .issue(&CertSubject::Agent("a1".to_owned()), &[], NOW_S);
    let agent = peer_client(&ours.serving, &agent.unwrap()).unwrap();
    assert!(!handshake(agent, server.peer_server().unwrap()));
}

#[test]
fn the_certificate_request_names_our_cas() {
    let trust = TrustState::single(ClusterCa::create(NOW_S).unwrap());
    let live = reloadable(&trust);
    assert_eq!(
        live.subjects.len(),
        1,
        "the constant is what the library writes"
    );
}
