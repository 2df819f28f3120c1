//! Reserves loopback ports for the processes that `stoa up` starts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};

use tokio::net::TcpSocket;

use crate::exit::{CliError, CliResult};

/// How many ephemeral ports are tried if the preferred port is in use.
const EPHEMERAL_TRIES: usize = 64;

/// First port for tasks, as in Mesos.
const FIRST_TASK_PORT: u16 = 31_000;

/// Ports per agent, so that 99 agents fit below 65,536.
const PORTS_PER_AGENT: u16 = 300;

/// Reserved ports. They stay bound until this is dropped, also while a child process restarts.
///
/// Each port is bound twice. The TCP socket has `SO_REUSEADDR` and does not listen: a child process
/// can listen on the port, but the kernel does not use it as an ephemeral port. The UDP socket is
/// exclusive, and keeps every other `stoa up` from reserving the same port.
#[derive(Debug, Default)]
pub(crate) struct ReservedPorts {
    sockets: Vec<(TcpSocket, UdpSocket)>,
    /// An abstract socket for each range of ports or addresses. Like a port, its name belongs to the network
    /// namespace, and is free again when this process ends.
    ranges: Vec<UnixDatagram>,
}

impl ReservedPorts {
    /// Reserves `preferred`, or an ephemeral port if that one is in use.
    pub(crate) fn pick(&mut self, preferred: u16) -> CliResult<u16> {
        let mut reserved = self.reserve(preferred);
        for _ in 0..EPHEMERAL_TRIES {
            reserved = reserved.or_else(|_in_use| self.reserve(0));
        }
        reserved.map_err(|error| CliError::new("cannot bind a port on 127.0.0.1").with_cause(error))
    }

    /// Returns a block of task ports for each agent. It prefers blocks that no other `stoa up` on
    /// this host offers.
    pub(crate) fn task_ports(&mut self, agents: usize) -> Vec<RangeInclusive<u16>> {
        let starts = (FIRST_TASK_PORT..=u16::MAX - PORTS_PER_AGENT).step_by(PORTS_PER_AGENT.into());
        let mut free = Vec::new();
        let mut shared = Vec::new();
        for first in starts {
            if free.len() == agents {
                break;
            }
            let block = first..=first + PORTS_PER_AGENT - 1;
            if self.claim(&format!("task-ports-{first}")) {
                free.push(block)
            } else {
                shared.push(block)
            }
        }
        free.into_iter().chain(shared).take(agents).collect()
    }

    /// Claims the range with this name. Returns false if another `stoa up` has it.
    pub(crate) fn claim(&mut self, range: &str) -> bool {
        let name = net::SocketAddr::from_abstract_name(format!("stoa-up-{range}"));
        let socket = name.and_then(|name| UnixDatagram::bind_addr(&name));
        socket.map(|socket| self.ranges.push(socket)).is_ok()
    }

    /// Reserves exactly this port, or an ephemeral one for 0.
    fn reserve(&mut self, port: u16) -> io::Result<u16> {
        // TCP chooses the ephemeral port: one that UDP chose may be another program's reservation.
        let tcp = TcpSocket::new_v4()?;
        tcp.set_reuseaddr(true)?;
        tcp.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
        let address = tcp.local_addr()?;
        let udp = UdpSocket::bind(address)?;
        self.sockets.push((tcp, udp));
        Ok(address.port())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_in_use_is_replaced() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let in_use = listener.local_addr().unwrap().port();
        assert_ne!(ReservedPorts::default().pick(in_use).unwrap(), in_use);
    }

    #[test]
    fn a_port_is_reserved_only_once() {
        let mut one = ReservedPorts::default();
        let mut other = ReservedPorts::default();
        let port = one.pick(0).unwrap();
        assert_ne!(other.pick(port).unwrap(), port);
        assert_ne!(one.pick(port).unwrap(), port);
    }

    #[test]
    fn two_clusters_offer_different_task_ports() {
        let mut one = ReservedPorts::default();
        let mut other = ReservedPorts::default();
        let blocks = [one.task_ports(2), other.task_ports(1)].concat();
        assert_eq!(blocks.len(), 3);
        assert!(blocks[0] != blocks[1] && !blocks[..2].contains(&blocks[2]));
    }

    #[test]
    fn a_child_can_listen_while_others_try_to_reserve_its_port() {
        let mut ports = ReservedPorts::default();
        let port = ports.pick(0).unwrap();
        std::thread::scope(|scope| {
            let other =
                scope.spawn(|| (0..2_000).all(|_| ReservedPorts::default().reserve(port).is_err()));
            let listener = TcpListener::bind(("127.0.0.1", port));
            assert!(other.join().unwrap());
            listener.unwrap();
        });
    }
}
