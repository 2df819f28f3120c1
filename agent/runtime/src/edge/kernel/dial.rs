//! TCP connections that the agent opens on behalf of a task.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpSocket, TcpStream};

/// Connects to `address` from the agent's network namespace, on behalf of a task.
///
/// The task chooses the port, so a loopback socket is marked as belonging to a task. The mark keeps
/// the Mesos and executor listeners from trusting the connection as a local client.
pub async fn connect_for_task(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // The kernel also routes the unspecified address to loopback.
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        mesos_listener::owner::mark_for_task(&socket)?;
    }
    socket.connect(address).await
}
