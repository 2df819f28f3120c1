//! Connections that the agent opens for a task.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpSocket, TcpStream};

/// Connects in the agent's network. The task chooses the port, so the Mesos port and the executor port must not take
/// the connection for a local client's.
pub(crate) async fn for_task(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // The kernel connects to loopback for the unspecified address too.
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        door::owner::mark_for_task(&socket)?;
    }
    socket.connect(address).await
}
