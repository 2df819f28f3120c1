//! The veth pair between a bridge and a run's network namespace.
//!
//! NetworkPolicies need the traffic between runs to pass through netfilter. A rootless agent cannot
//! load the module that does this for a bridge. It isolates the bridge's ports instead, and its runs
//! send every packet to the gateway.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::{fs, io};

use stoa_runtime::Bandwidth;
use stoa_runtime::edge::kernel::rootless;

use super::{IpLease, ensure_sysctl};
use crate::edge::namespace::NamespaceHandles;
use crate::edge::socket::NetlinkSocket;
use crate::link::{self, InterfaceIndex, LinkInfo};
use crate::subnet::Subnet;
use crate::{qdisc, route};

/// Returns the name of the host end of a run's veth pair.
pub(super) fn veth_name(bridge: &str, subnet: Subnet, address: Ipv4Addr) -> String {
    format!("{bridge}-{:04x}", subnet.offset(address).unwrap_or(0))
}

/// Connects this thread's new network namespace to the bridge.
pub(in crate::edge) fn connect(
    handles: &NamespaceHandles,
    lease: &IpLease,
    bandwidth: Bandwidth,
) -> io::Result<()> {
    let NamespaceHandles { outer, inner, .. } = handles;
    let name = veth_name(&lease.bridge, lease.subnet, lease.address);
    // Remove a stale interface that an earlier run left under this name.
    outer.remove_link(&name)?;
    let namespace = u32::try_from(handles.namespace.as_raw_fd()).map_err(io::Error::other)?;
    let mac = link::mac_for(lease.address);
    outer.request(&link::create_veth_pair(
        &name,
        lease.index,
        namespace,
        mac,
        lease.mtu,
    ))?;
    // Runs could otherwise bypass NetworkPolicies with link-local addresses. A kernel without IPv6
    // has no such file.
    let _missing = fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "1");
    let outside = outer.link_index(&name)?;
    configure_port(outer, outside)?;
    let inside = inner.link_index(link::CONTAINER_INTERFACE)?;
    let gateway = lease.subnet.gateway();
    for (socket, end, rate) in [
        (outer, outside, bandwidth.ingress),
        (inner, inside, bandwidth.egress),
    ] {
        let limited = rate
            .map(|rate| socket.request(&qdisc::limit_rate(end, rate)))
            .transpose();
        limited.map_err(|error| {
            io::Error::other(format!(
                "cannot limit its bandwidth, which needs sch_tbf: {error}"
            ))
        })?;
    }
    inner.request(&link::set_up(inside))?;
    let Some(services) = lease.loopback_services else {
        inner.request(&link::add_address(inside, lease.address, lease.subnet))?;
        return inner
            .request(&route::add_route_via(inside, None, gateway))
            .map(drop);
    };
    inner.request(&link::add_address_with_prefix(inside, lease.address, 32))?;
    ensure_sysctl("conf/eth0/route_localnet", "1")?;
    inner.request(&route::add_neighbour_route(inside, gateway))?;
    inner.request(&route::add_route_via(inside, Some(services), gateway))?;
    inner
        .request(&route::add_route_via(inside, None, gateway))
        .map(drop)
}

/// Returns true if the lease's veth pair exists, and is an active port of the bridge.
pub(in crate::edge) fn is_connected(lease: &IpLease) -> io::Result<bool> {
    Ok(find_active_port(lease)?.is_some())
}

/// Like [`is_connected`], but the pair must also have the lease's MTU.
pub(in crate::edge) fn is_current(lease: &IpLease) -> io::Result<bool> {
    let port = find_active_port(lease)?;
    Ok(port.is_some_and(|veth| lease.mtu.is_none() || veth.mtu == lease.mtu))
}

fn find_active_port(lease: &IpLease) -> io::Result<Option<LinkInfo>> {
    let name = veth_name(&lease.bridge, lease.subnet, lease.address);
    let found = NetlinkSocket::route()?.find_link(&name)?;
    Ok(found.filter(|veth| veth.is_up && veth.master == Some(lease.index)))
}

/// Configures the host end as a port of the bridge.
pub(super) fn configure_port(socket: &NetlinkSocket, port: InterfaceIndex) -> io::Result<()> {
    let request = match rootless::host() {
        Some(_) => link::isolate_port(port),
        None => link::enable_hairpin(port),
    };
    socket.request(&request).map(drop)
}

/// Deletes a run's veth pair explicitly, because an exiting process may still keep the run's
/// network namespace alive.
pub(in crate::edge) fn disconnect(veth: &str) -> io::Result<()> {
    NetlinkSocket::route()?.remove_link(veth)
}
