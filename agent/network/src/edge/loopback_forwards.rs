//! Leads the runs of a rootless agent to the host's loopback interface. The rules send a connection to
//! such an endpoint's address in the namespace of the bridges, where the agent accepts it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddrV4;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use stoa_services::{PortForward, ServiceProtocol};

/// The kernel reduces it to `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;

type LoopbackEndpoint = (ServiceProtocol, SocketAddrV4);

/// The forwarded addresses.
#[derive(Debug, Default)]
pub(super) struct LoopbackForwards(BTreeMap<LoopbackEndpoint, PortForward>);

impl LoopbackForwards {
    /// Forwards exactly these endpoints. One that fails does not hold up the others.
    pub(super) fn ensure(&mut self, mut wanted: BTreeSet<LoopbackEndpoint>) -> io::Result<()> {
        self.0.retain(|endpoint, _| wanted.remove(endpoint));
        let mut outcome = Ok(());
        for endpoint in wanted {
            match open(endpoint) {
                Ok(forward) => self.0.extend(forward.map(|forward| (endpoint, forward))),
                Err(error) => {
                    outcome = Err(io::Error::other(format!(
                        "cannot forward {}: {error}",
                        endpoint.1
                    )))
                }
            }
        }
        outcome
    }
}

fn open((protocol, address): LoopbackEndpoint) -> io::Result<Option<PortForward>> {
    let kind = match protocol {
        ServiceProtocol::Tcp => SocketType::STREAM,
        ServiceProtocol::Udp => SocketType::DGRAM,
        // The proxy reports that it does not forward SCTP.
        ServiceProtocol::Sctp => return Ok(None),
    };
    let socket = socket_with(AddressFamily::INET, kind, SocketFlags::CLOEXEC, None)?;
    // All agents of the cluster forward the address, and any of them will do.
    sockopt::set_socket_reuseport(&socket, true)?;
    bind(&socket, &address)?;
    if kind == SocketType::STREAM {
        listen(&socket, BACKLOG)?;
    }
    PortForward::spawn(socket, protocol, address).map(Some)
}
