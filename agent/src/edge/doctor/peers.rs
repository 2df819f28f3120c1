//! Checks that the servers accept the agent's certificate, and that the other agents are reachable.
//!
//! Agents have no open port, so the check pings the gateway of each agent's block. That packet takes
//! the route of the Pods' packets.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::time::Duration;

use client::{Api, SharedServerList, error_chain};
use futures::{StreamExt, stream};
use kube::api::ListParams;
use manifests::kinds::pod_network::{PodBlock, PodBlockSpec};
use network::{Subnet, VXLAN_PORT};
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};
use tokio::net::UdpSocket;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::servers::bounded;
use super::{CHECK_TIMEOUT, DoctorPlan, RUN_AS_ROOT};
use crate::edge::sync::identity;
use crate::edge::sync::tls::AgentTlsConfigs;
use crate::finding::FindingLevel::{Failed, Skipped};
use crate::finding::HostFinding;

const TOPIC: &str = "agents";

/// Number of agents that are checked at once, well below the usual limit on open files.
const CONCURRENCY: usize = 256;

const PING_TRIES: u32 = 3;
const PING_TIMEOUT: Duration = Duration::from_millis(700);

/// An ICMP echo request with the identifier 1, and its checksum (RFC 792).
const ECHO_REQUEST: [u8; 8] = [8, 0, 0xf7, 0xfe, 0, 1, 0, 0];

/// An agent on another host.
struct RemoteAgent {
    name: String,
    host: Ipv4Addr,
    gateway: Ipv4Addr,
}

pub(super) async fn check(plan: &DoctorPlan, ready: &[String]) -> Vec<HostFinding> {
    let skipped = |message: &str, remedy: &str| vec![Skipped.finding(TOPIC, message, remedy)];
    if ready.is_empty() {
        return skipped(
            "no server can list them",
            "name a running server with --server",
        );
    }
    match bounded(list_blocks(plan, ready)).await {
        Ok(Some(blocks)) if plan.has_cluster_network => {
            let agents = blocks
                .into_iter()
                .filter_map(|it| RemoteAgent::of(it.spec))
                .collect();
            ping_all(agents).await
        }
        Ok(Some(_)) => skipped(
            "this agent is outside the cluster network",
            "to join it, remove --task-subnet",
        ),
        Ok(None) => skipped(
            "only an agent that has joined can list them",
            "start the agent, or name its directory with --data-dir",
        ),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            skipped("this user cannot read the agent's key", RUN_AS_ROOT)
        }
        Err(error) => vec![Failed.finding(
            TOPIC,
            format!("cannot list them with this agent's certificate: {error}"),
            "check --server and the clock; a fresh --token replaces an outdated certificate",
        )],
    }
}

/// Returns `None` if the agent has not joined.
async fn list_blocks(plan: &DoctorPlan, servers: &[String]) -> io::Result<Option<Vec<PodBlock>>> {
    let dir = plan.agent_dir.clone();
    let loaded =
        spawn_blocking(move || dir.map_or(Ok(None), |dir| identity::load(&dir.join("pki"))));
    let Some(identity) = loaded.await?? else {
        return Ok(None);
    };
    let tls = AgentTlsConfigs::new(&identity).map_err(io::Error::other)?;
    let client = client::connect_with(tls.client_config(), SharedServerList::new("", servers));
    let listed = Api::<PodBlock>::all(client)
        .list(&ListParams::default())
        .await;
    let listed = listed.map_err(|error| io::Error::other(error_chain(&error)))?;
    Ok(Some(listed.items))
}

async fn ping_all(agents: Vec<RemoteAgent>) -> Vec<HostFinding> {
    let total = agents.len();
    if total == 0 {
        let message = "no agent on another host has a block of Pod addresses";
        return vec![Skipped.finding(
            TOPIC,
            message,
            "if there are any, start a Pod and check again",
        )];
    }
    if let Err(error) = icmp_socket() {
        return vec![Skipped.finding(TOPIC, format!("cannot ping: {error}"), RUN_AS_ROOT)];
    }
    let checks = stream::iter(agents)
        .map(RemoteAgent::fault)
        .buffer_unordered(CONCURRENCY);
    let results: Vec<_> = checks.take_until(sleep(CHECK_TIMEOUT)).collect().await;
    let checked = results.len();
    let mut findings: Vec<HostFinding> = results.into_iter().flatten().collect();
    if findings.len() < checked {
        let message = format!(
            "{} of {total} on other hosts respond on the Pod network",
            checked - findings.len()
        );
        findings.push(HostFinding::passed(TOPIC, message));
    }
    if checked < total {
        let message = format!("no time was left for {} of them", total - checked);
        findings.push(Skipped.finding(TOPIC, message, "correct the others, and check again"));
    }
    findings
}

impl RemoteAgent {
    /// Returns the agent of a block, unless it is on this host.
    fn of(block: PodBlockSpec) -> Option<Self> {
        let host: Ipv4Addr = block.address?.parse().ok()?;
        let gateway = block.cidr.parse::<Subnet>().ok()?.gateway();
        (!is_local(host)).then_some(Self {
            name: block.agent,
            host,
            gateway,
        })
    }

    async fn fault(self) -> Option<HostFinding> {
        let Self {
            name,
            host,
            gateway,
        } = self;
        let error = ping(gateway).await.err()?;
        Some(match ping(host).await {
            Ok(()) => Failed.finding(
                TOPIC,
                format!("{name} responds at {host}, but not at {gateway} on the Pod network: {error}"),
                format!("start both agents, and allow {VXLAN_PORT}/UDP and the Pod range between their hosts"),
            ),
            Err(error) => Failed.finding(
                TOPIC,
                format!("{name} does not respond to pings at {host}: {error}"),
                "start that host, check its agent's --advertise, and allow ICMP between the hosts",
            ),
        })
    }
}

/// The kernel routes to an address of this host from that same address. No packet is sent.
fn is_local(host: Ipv4Addr) -> bool {
    let source = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect((host, VXLAN_PORT))?;
        socket.local_addr()
    });
    host.is_loopback() || source.is_ok_and(|source| source.ip() == host)
}

/// Opens a raw socket, which has the same calls as a UDP socket.
fn icmp_socket() -> io::Result<UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(
        AddressFamily::INET,
        SocketType::RAW,
        flags,
        Some(ipproto::ICMP),
    )?;
    UdpSocket::from_std(socket.into())
}

async fn ping(address: Ipv4Addr) -> io::Result<()> {
    let socket = icmp_socket()?;
    socket.connect((address, 0)).await?;
    for _ in 0..PING_TRIES {
        socket.send(&ECHO_REQUEST).await?;
        if let Ok(replied) = timeout(PING_TIMEOUT, echo_reply(&socket, address)).await {
            return replied;
        }
    }
    Err(ErrorKind::TimedOut.into())
}

async fn echo_reply(socket: &UdpSocket, from: Ipv4Addr) -> io::Result<()> {
    let mut packet = [0_u8; 64];
    loop {
        // The socket also has the packets that arrived before it was connected.
        let (_, source) = socket.recv_from(&mut packet).await?;
        let icmp_type = packet[usize::from(packet[0] & 0xf) * 4];
        if source.ip() == from && icmp_type == 0 {
            return Ok(());
        }
    }
}
