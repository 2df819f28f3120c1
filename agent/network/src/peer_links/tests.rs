//! Tests of the sample, and of which host reports a fault or changes its routing.

use super::*;

fn claim(number: u32) -> ClaimedBlock {
    let range: Subnet = "10.192.0.0/10".parse().unwrap();
    ClaimedBlock {
        block: range.block(22, number).unwrap(),
        agent: number.to_string(),
        host: Some(Ipv4Addr::from_bits(0x0a00_0001 + number)),
        routing: PodRouting::Auto,
        state: Some(PodBlockState::Ready),
    }
}

fn sample_of(number: usize, all: &[ClaimedBlock]) -> Vec<SampledPeer> {
    let local = HostAddress {
        address: all[number].host.unwrap(),
        prefix: 16,
        index: 2,
    };
    sample(&all[number], all.to_vec(), &[local])
}

/// Runs rounds on host 0. Each word describes one peer.
fn run(links: &mut PeerLinks, peers: &str, rounds: u32) -> &'static str {
    let lost = || PeerProbeResult::Failed(PeerFault::Connection("timed out".to_owned()));
    for round in 0..rounds {
        let observe = |(word, number): (&str, u32)| {
            let mut peer = sample_of(0, &[claim(0), claim(number)]).remove(0);
            if word == "degraded" {
                peer.claim.state = Some(PodBlockState::Degraded);
            }
            let observation = PeerObservation {
                result: match word {
                    "ok" => PeerProbeResult::Passed,
                    "busy" => PeerProbeResult::Inconclusive,
                    "inbound" => PeerProbeResult::Failed(PeerFault::Inbound),
                    "mtu" => PeerProbeResult::Failed(PeerFault::FullPacket(1_450)),
                    _ => lost(),
                },
                needs_vxlan: word == "filtered",
                lease: Some(if word == "dead" { 0 } else { round }.to_string()),
            };
            (peer, observation)
        };
        links.observe(peers.split_whitespace().zip(1..).map(observe).collect());
    }
    match links.verdict() {
        NetworkVerdict::Degraded(problem) => problem.reason,
        NetworkVerdict::Healthy => "healthy",
        NetworkVerdict::Undecided => "undecided",
    }
}

#[test]
fn the_sample_is_small_and_mutual_and_omits_agents_that_cannot_respond() {
    let mut all: Vec<_> = (0..4_000).map(claim).collect();
    all[1].state = None;
    all[2].state = Some(PodBlockState::Unreachable);
    for one in &mut all[3..2_000] {
        one.routing = PodRouting::Vxlan;
    }
    let numbers = |own| -> Vec<usize> {
        let peers = sample_of(own, &all).into_iter();
        peers.map(|it| it.claim.agent.parse().unwrap()).collect()
    };
    assert_eq!(numbers(0), [3, 4, 2_000, 2_001, 3_998, 3_999]);
    assert!(numbers(0).into_iter().all(|it| numbers(it).contains(&0)));
}

#[test]
fn a_mode_that_either_operator_chose_has_no_fallback() {
    let mut all = [claim(0), claim(1)];
    all[1].routing = PodRouting::Direct;
    assert_eq!(
        [0, 1].map(|own| sample_of(own, &all)[0].fallback),
        [None; 2]
    );
}

#[test]
fn the_host_with_the_fault_reports_it_or_changes_to_vxlan() {
    for (peers, rounds, verdict, needs_vxlan) in [
        ("", 1, "healthy", false),
        ("dead", 100, "undecided", false),
        ("busy", 100, "undecided", false),
        ("lost", 3, "undecided", false),
        ("lost", 4, "MostPeersUnreachable", false),
        ("inbound mtu ok", 3, "MostPeersUnreachable", false),
        ("degraded", 4, "MostPeersUnreachable", false),
        ("degraded ok", 100, "healthy", false),
        ("lost ok", 4, "undecided", false),
        ("lost ok", 13, "PeerUnreachable", false),
        ("filtered", 2, "undecided", false),
        ("filtered", 3, "undecided", true),
        ("filtered ok", 3, "undecided", false),
        ("filtered ok", 12, "undecided", true),
    ] {
        let mut links = PeerLinks::default();
        let found = (run(&mut links, peers, rounds), links.needs_vxlan());
        assert_eq!(found, (verdict, needs_vxlan), "{peers} {rounds}");
    }
}

#[test]
fn a_peer_learns_of_a_fault_that_only_this_side_sees() {
    let mut links = PeerLinks::default();
    let source = claim(1).block.network();
    run(&mut links, "dead", 10);
    for _ in 0..MAJORITY_ROUNDS {
        assert_eq!(links.respond(source), PeerProbeResult::Inconclusive);
        run(&mut links, "dead", 1);
    }
    let inbound = PeerProbeResult::Failed(PeerFault::Inbound);
    assert_eq!(links.respond(source), inbound);
    // The two must not keep each other's fault alive.
    run(&mut links, "inbound", 1);
    assert_eq!(links.respond(source), PeerProbeResult::Passed);
    assert_eq!(run(&mut links, "ok", 1), "healthy");
}

#[test]
fn vxlan_is_advised_only_where_an_operator_has_excluded_it() {
    let advised = [PodRouting::Auto, PodRouting::Vxlan, PodRouting::Direct].map(|routing| {
        let own = ClaimedBlock {
            routing,
            ..claim(0)
        };
        let peer = sample_of(0, &[own, claim(1)]).remove(0);
        let problem = PeerFault::Inbound.problem("1", peer.is_forced_direct);
        problem.remedy.contains("--pod-routing")
    });
    assert_eq!(advised, [false, false, true]);
}
