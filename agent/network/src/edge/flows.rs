//! Deletes stale conntrack entries of UDP flows that started before a run published its ports.

use std::io;
use std::net::Ipv4Addr;

use rustix::io::Errno;

use super::socket::{NetlinkSocket, is_errno};
use crate::conntrack::{delete_request, dump_request};
use crate::port::{PortProtocol, PublishedPort};

/// Deletes the conntrack entries for these ports, so that existing flows follow the current
/// nftables rules.
pub(super) fn flush_conntrack(ports: &[PublishedPort]) -> io::Result<()> {
    let mut ports = ports
        .iter()
        .filter(|port| port.protocol == PortProtocol::Udp)
        .peekable();
    if ports.peek().is_none() {
        return Ok(());
    }
    let addresses = NetlinkSocket::route()?.host_addresses()?;
    let addresses: Vec<Ipv4Addr> = addresses.iter().map(|own| own.address).collect();
    let filter = NetlinkSocket::netfilter()?;
    for port in ports {
        let is_own = |to: Ipv4Addr| match port.address {
            Some(address) => address == to,
            None => to.is_loopback() || addresses.contains(&to),
        };
        for found in filter.request(&dump_request(port.outside))? {
            let Some(message) = delete_request(&found, port.outside, is_own) else {
                continue;
            };
            match filter.request(&message) {
                // ENOENT: the entry has already expired.
                Err(error) if !is_errno(&error, Errno::NOENT) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
    }
    Ok(())
}
