//! The probe of the Pod network, which agents and `stoa doctor` send: a TCP connection to the network
//! address of a block, one packet of the Pods' MTU, and one byte in response.
//!
//! The peer's kernel accepts the connection and acknowledges the packet, so a busy agent fails no probe.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt::{set_ip_tos, set_tcp_user_timeout};
use stoa_runtime::edge::kernel::rootless;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::socket::NetlinkSocket;
use crate::NetworkOptions;
pub use crate::peer_links::{PeerFault, PeerProbeResult};
use crate::route::{VXLAN_PORT, VXLAN_PROBE_TOS};
use crate::subnet::{Subnet, bridge_name};

/// How long a packet may stay unacknowledged. The kernel repeats a SYN after one second.
const LOSS_TIMEOUT_MS: u32 = 2_000;

/// How long either side waits for the other's process. The kernel reports a loss before that.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(4);

/// The IP and TCP headers, with timestamps.
const HEADER_BYTES: u32 = 52;

/// Most connections that a listener serves at once. At most eight agents probe it.
const CONNECTIONS_MAX: usize = 32;

/// The bytes of a response.
const PASSED: u8 = b'+';
const INBOUND_FAILS: u8 = b'-';
const UNSURE: u8 = b'?';

/// The way that a probe takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbePath {
    /// That of the Pods' packets.
    Current,
    /// VXLAN, while Pods use a direct route. See [`crate::route::set_probe_route`].
    Vxlan,
}

impl ProbePath {
    /// Marks the socket's packets for this path, and returns the address of the block's listener.
    fn prepare(self, socket: &TcpSocket, block: Subnet) -> io::Result<SocketAddr> {
        let (port, tos) = match self {
            Self::Current => (VXLAN_PORT, 0),
            Self::Vxlan => (VXLAN_PORT + 1, VXLAN_PROBE_TOS),
        };
        set_ip_tos(socket, tos)?;
        Ok((block.network(), port).into())
    }

    pub(super) fn listen(self, socket: TcpSocket, own: Subnet) -> io::Result<TcpListener> {
        socket.bind(self.prepare(&socket, own)?)?;
        socket.listen(1_024)
    }

    pub(super) async fn probe(self, socket: TcpSocket, block: Subnet, mtu: u32) -> PeerProbeResult {
        let mut stream = match self.connect(socket, block).await {
            Ok(stream) => stream,
            Err(error) => {
                return PeerProbeResult::Failed(PeerFault::Connection(error.kind().to_string()));
            }
        };
        let exchange = async {
            let payload = vec![0; mtu.saturating_sub(HEADER_BYTES) as usize];
            stream.write_all(&payload).await?;
            stream.shutdown().await?;
            stream.read_u8().await
        };
        match timeout(EXCHANGE_TIMEOUT, exchange).await {
            Ok(Ok(PASSED)) => PeerProbeResult::Passed,
            Ok(Ok(INBOUND_FAILS)) => PeerProbeResult::Failed(PeerFault::Inbound),
            Ok(Err(error)) if error.kind() == ErrorKind::TimedOut => {
                PeerProbeResult::Failed(PeerFault::FullPacket(mtu))
            }
            Ok(_) | Err(_) => PeerProbeResult::Inconclusive,
        }
    }

    async fn connect(self, socket: TcpSocket, block: Subnet) -> io::Result<TcpStream> {
        let target = self.prepare(&socket, block)?;
        set_tcp_user_timeout(&socket, LOSS_TIMEOUT_MS)?;
        timeout(EXCHANGE_TIMEOUT, socket.connect(target)).await?
    }
}

/// Whether an agent with these options takes part in the probes.
#[must_use]
pub fn is_supported(options: &NetworkOptions) -> bool {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let version = release
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    // Older kernels take a network address for a broadcast address.
    version.ge([5, 14])
        && rustix::process::geteuid().is_root()
        && rootless::host().is_none()
        && !options.is_host_local
}

/// Returns the MTU of the Pods in a block, if this host has its bridge.
#[must_use]
pub fn bridge_mtu(block: Subnet) -> Option<u32> {
    let socket = NetlinkSocket::route().ok()?;
    let index = socket.link_index(&bridge_name(block)).ok()?;
    socket.link_mtu(index).ok()
}

/// Probes another host's block from the network of this host.
///
/// # Errors
/// This process cannot open a socket.
pub async fn probe_from_host(block: Subnet, mtu: u32) -> io::Result<PeerProbeResult> {
    let socket = TcpSocket::new_v4()?;
    Ok(ProbePath::Current.probe(socket, block, mtu).await)
}

/// Responds to probes forever. `judge` returns the result for a sender.
pub(super) async fn serve(listener: TcpListener, judge: impl Fn(Ipv4Addr) -> PeerProbeResult) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, SocketAddr::V4(source))) = listener.accept().await else {
            // The process may have no file descriptor left.
            sleep(EXCHANGE_TIMEOUT).await;
            continue;
        };
        let response = match judge(*source.ip()) {
            PeerProbeResult::Passed => PASSED,
            PeerProbeResult::Inconclusive => UNSURE,
            PeerProbeResult::Failed(_) => INBOUND_FAILS,
        };
        connections.spawn(timeout(EXCHANGE_TIMEOUT, respond(stream, response)));
    }
}

async fn respond(mut stream: TcpStream, response: u8) -> io::Result<()> {
    let mut payload = (&mut stream).take(u16::MAX.into());
    payload.read_to_end(&mut Vec::new()).await?;
    stream.write_u8(response).await
}
