//! The sockets that the agent opens on behalf of a task.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpSocket, TcpStream, UdpSocket};

use super::rootless::open_socket_for;

/// Connects to `address` on behalf of a task.
///
/// The task chooses the port, so a loopback socket is marked as belonging to a task. The mark keeps
/// the Mesos and executor listeners from trusting the connection as a local client.
pub async fn connect_for_task(address: SocketAddr) -> io::Result<TcpStream> {
    socket_for_task(address)?.connect(address).await
}

/// Like [`connect_for_task`], with the mark by which NetworkPolicies recognise the Ingress of a Pod's own host.
pub async fn connect_as_ingress(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket_for_task(address)?;
    // This needs the privilege that the rules of policies do. Without it, there are none on this network.
    let _unprivileged = socket2::SockRef::from(&socket).set_mark(crate::INGRESS_MARK);
    socket.connect(address).await
}

fn socket_for_task(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = open_socket_for(address, || match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    })?;
    // The kernel also routes the unspecified address to loopback.
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        stoa_client::edge::task_mark::mark_for_task(&socket)?;
    }
    Ok(socket)
}

/// Returns a socket on a fresh port that exchanges datagrams with `peer` only.
pub async fn connect_udp(peer: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match peer {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = open_socket_for(peer, || std::net::UdpSocket::bind((any, 0)))?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    socket.connect(peer).await?;
    Ok(socket)
}
