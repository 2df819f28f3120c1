//! Reserves published host ports, so that no other program can bind a port whose traffic is
//! forwarded to a run.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::net::{SocketFlags, accept_with};
use stoa_runtime::edge::kernel::rootless;
use stoa_services::{PortForward, ServiceProtocol};
use tokio::time::sleep;

use crate::port::{PortProtocol, PublishedPort};

/// Maximum number of attempts to bind a host port, and the interval between them. Retrying helps
/// because the task's previous run may be about to release its ports.
const BIND_TRIES: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A bound host port.
#[derive(Debug)]
pub(super) struct ReservedPort {
    port: PublishedPort,
    socket: OwnedFd,
    _forward: Option<PortForward>,
}

/// Binds these ports. They stay reserved until the returned sockets are dropped.
///
/// # Errors
/// A port cannot be bound, usually because it is in use. The message names the port.
pub(super) async fn reserve(ports: &[PublishedPort]) -> Result<Vec<ReservedPort>, String> {
    let mut tries = 0;
    loop {
        let held = ports
            .iter()
            .map(|port| bind(port).map_err(|error| (port, error)));
        let (port, error) = match held.collect::<Result<Vec<_>, _>>() {
            Ok(held) => return Ok(held),
            Err(refused) => refused,
        };
        let is_taken = error.kind() == ErrorKind::AddrInUse;
        if error.kind() == ErrorKind::PermissionDenied {
            return Err(format!(
                "cannot publish {}: without root, a hostPort must be at least 1024",
                describe(port)
            ));
        }
        if !is_taken {
            return Err(format!("cannot publish {}: {error}", describe(port)));
        }
        tries += 1;
        if tries == BIND_TRIES {
            return Err(format!(
                "cannot publish {}: it is in use by another task or program on this host. Choose \
                 another hostPort",
                describe(port)
            ));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn describe(port: &PublishedPort) -> String {
    format!("port {}/{}", port.outside, port.protocol)
}

/// Binds one port. Once the port is published the socket receives nothing, because nftables
/// redirects the traffic to the run.
pub(super) fn bind(port: &PublishedPort) -> io::Result<ReservedPort> {
    let address = (port.address.unwrap_or(Ipv4Addr::UNSPECIFIED), port.outside);
    let socket = match port.protocol {
        PortProtocol::Tcp => {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            listener.into()
        }
        PortProtocol::Udp => UdpSocket::bind(address)?.into(),
    };
    Ok(ReservedPort {
        port: port.clone(),
        socket,
        _forward: None,
    })
}

impl ReservedPort {
    /// Forwards the port to the run at `address` if the agent is rootless, because its rules do not
    /// apply to the host's ports.
    pub(super) fn lead_to(self, address: Ipv4Addr) -> io::Result<Self> {
        let protocol = match self.port.protocol {
            PortProtocol::Tcp => ServiceProtocol::Tcp,
            PortProtocol::Udp => ServiceProtocol::Udp,
        };
        let to = SocketAddrV4::new(address, self.port.inside);
        let spawn = |_| PortForward::spawn(self.socket.try_clone()?, protocol, to);
        Ok(Self {
            _forward: rootless::host().map(spawn).transpose()?,
            ..self
        })
    }

    /// Closes the connections that reached the socket before the port was forwarded to the run. Their
    /// clients can then reconnect instead of waiting forever.
    pub(super) fn close_pending(&self) {
        while accept_with(&self.socket, SocketFlags::CLOEXEC).is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn connections_made_before_publishing_are_closed() {
        let port = PublishedPort {
            protocol: PortProtocol::Tcp,
            address: Some(Ipv4Addr::LOCALHOST),
            outside: 0,
            inside: 1,
        };
        let held = bind(&port).unwrap();
        let listener = TcpListener::from(held.socket.try_clone().unwrap());
        let mut caller = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let pause = Some(Duration::from_millis(100));
        caller.set_read_timeout(pause).unwrap();
        // The connection may take a moment to arrive.
        let has_ended = (0..100).any(|_| {
            held.close_pending();
            caller.read(&mut [0]).is_ok_and(|count| count == 0)
        });
        assert!(has_ended);
    }
}
