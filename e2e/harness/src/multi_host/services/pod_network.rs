//! The agents' probes: a dead peer is no fault, a persistent fault is listed until it is repaired, and
//! Pods work over the hosts' WireGuard as `docs/operate/network.md` describes.
//!
//! The faults are a firewall and a small MTU, and `stoa why` must list them. The scenario needs
//! `wireguard-go` and `wg`, and is not part of CI.

use std::fs;
use std::time::Duration;

use super::deployment::{PORT, WebDeployment};
use super::endpoint::NetworkEndpoint;
use super::{STEP_TIMEOUT, reachability, start_cluster};
use crate::fault_test::TestReport;
use crate::host::run_tool;
use crate::multi_host::Options;
use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestResult, error, wait};

/// The packets that a5 drops instead of forwarding them, and what its condition must say.
const FAULTS: [(&str, &str); 2] = [
    (
        "oifname \"stoa*\" tcp flags == syn",
        "a4 cannot reach the Pods of this host",
    ),
    ("ip length > 1400", "packets of 1450 bytes"),
];

/// A dead agent becomes unreachable within this time.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(300);

pub(in crate::multi_host) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster = start_cluster(options, &options.stoa).await?;
    let web = WebDeployment::create(&cluster).await?;
    let a = web.start_client(&cluster, "a", "a4").await?;
    let b = web.start_client(&cluster, "b", "a5").await?;
    check_dead_peer(&mut cluster).await?;
    let m5 = NetworkEndpoint::host(&cluster, "a5")?;
    for (packets, message) in FAULTS {
        m5.drop_packets("forward", packets)?;
        wait::until("the condition of a5", STEP_TIMEOUT, async || {
            let agent = cluster.stoa(&["get", "agent", "a5", "-o", "json"]).await?;
            error::ensure(agent.contains(message), || agent.clone())
        })
        .await?;
        wait_for_problems(&cluster, |text| text.contains("NetworkDegraded")).await?;
        m5.run("nft delete table ip fault")?;
        wait_for_problems(&cluster, |text| !text.contains("NetworkDegraded")).await?;
    }
    // VXLAN would have repaired none of this.
    reachability::check(&cluster, (&a, &b), "dev eth0").await?;
    Box::pin(check_wireguard(&mut cluster, &web)).await?;
    cluster.finish();
    Ok(TestReport {
        summary: "each fault was listed until its repair, and Pods sent only through WireGuard"
            .to_owned(),
        measurements: Vec::new(),
    })
}

async fn check_dead_peer(cluster: &mut MultiHostCluster) -> TestResult<()> {
    cluster.kill("a5").await?;
    wait::until("an unreachable block", UNREACHABLE_TIMEOUT, async || {
        let blocks = cluster.stoa(&["get", "podblocks", "-o", "json"]).await?;
        error::ensure(blocks.contains("Unreachable"), || blocks.clone())
    })
    .await?;
    // A condition that has ever been True stays in the list.
    let agent = cluster.stoa(&["get", "agent", "a4", "-o", "json"]).await?;
    error::ensure(!agent.contains("NetworkDegraded"), || agent.clone())?;
    cluster.restart("a5")
}

async fn wait_for_problems(
    cluster: &MultiHostCluster,
    is_expected: impl Fn(&str) -> bool,
) -> TestResult<()> {
    wait::until("the list of problems", STEP_TIMEOUT, async || {
        let text = cluster.stoa(&["why", "-A"]).await?;
        error::ensure(is_expected(&text), || text.clone())
    })
    .await
}

async fn check_wireguard(cluster: &mut MultiHostCluster, web: &WebDeployment) -> TestResult<()> {
    let m4 = NetworkEndpoint::host(cluster, "a4")?;
    let m5 = NetworkEndpoint::host(cluster, "a5")?;
    for (number, host) in [(4, &m4), (5, &m5)] {
        let key = cluster.shared_path(&format!("wg{number}.key"));
        fs::write(&key, run_tool("wg genkey")?)?;
        host.run(&format!("wireguard-go wg{number}"))?;
        host.run(&format!(
            "wg set wg{number} listen-port 51820 private-key {}",
            key.display()
        ))?;
        host.ip(&format!("address add 10.99.0.{number}/24 dev wg{number}"))?;
        host.ip(&format!("link set wg{number} up"))?;
    }
    for (own, host, other, peer) in [(4, &m4, 5, &m5), (5, &m5, 4, &m4)] {
        let key = peer.run(&format!("wg show wg{other} public-key"))?;
        host.run(&format!(
            "wg set wg{own} peer {} endpoint {} allowed-ips 10.99.0.{other}/32",
            key.trim(),
            peer.at(51_820)
        ))?;
        // Whatever arrives from here on has come through the tunnel.
        host.drop_packets("prerouting", "iifname eth0 ip saddr 10.192.0.0/12")?;
        host.drop_packets("prerouting", "iifname eth0 udp dport 8473")?;
        let agent = format!("a{own}");
        cluster.kill(&agent).await?;
        cluster.restart_with(&agent, &format!("--advertise=10.99.0.{own}"))?;
    }
    wait::until("the Pods' new hostIP", STEP_TIMEOUT, async || {
        let format = "jsonpath={.items[*].status.hostIP}";
        let all = cluster.stoa(&["get", "pods", "-o", format]).await?;
        error::ensure(all.split(' ').all(|ip| ip.starts_with("10.99.")), || {
            all.clone()
        })
    })
    .await?;
    let c = web.start_client(cluster, "c", "a4").await?;
    let d = web.start_client(cluster, "d", "a5").await?;
    wait::until("a connection through WireGuard", STEP_TIMEOUT, async || {
        c.connect_to(&d, PORT).map(drop)
    })
    .await?;
    let link = c.ip("link show eth0")?;
    error::ensure(link.contains("mtu 1370 "), || link.clone())?;
    reachability::check_transfer(&c, &d)?;
    wait_for_problems(cluster, |text| !text.contains("NetworkDegraded")).await
}
