//! The agent's Linux bridge. It is created for the first run that needs it and removed after the
//! last such run has finished.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::io::Errno;
use tracing::warn;

use super::flows;
use super::namespace::NamespaceHandles;
use super::ports;
use super::socket::{NetlinkSocket, is_errno};
use crate::network::NetworkOptions;
use crate::network::link::{self, InterfaceIndex, Mac};
use crate::network::nftables::{self, DnatEntry};
use crate::network::port::PublishedPort;
use crate::network::subnet::{IpLeases, Subnet, local_blocks};
use crate::task::RunId;

/// The bridge and the runs connected to it.
#[derive(Debug)]
pub(super) struct BridgeManager {
    options: NetworkOptions,
    /// The MAC address by which the agent distinguishes its bridge from those of other agents.
    mac: Mac,
    device: Option<BridgeDevice>,
    endpoints: BTreeMap<RunId, BridgeEndpoint>,
}

/// An existing bridge device.
#[derive(Debug)]
struct BridgeDevice {
    name: String,
    subnet: Subnet,
    index: InterfaceIndex,
    leases: IpLeases,
}

/// A run connected to the bridge.
#[derive(Debug)]
pub(super) struct BridgeEndpoint {
    pub(super) address: Ipv4Addr,
    pub(super) ports: Vec<PublishedPort>,
    /// Sockets that reserve the run's host ports. Otherwise another program could bind one of these
    /// ports and never receive its traffic.
    pub(super) reserved_ports: Vec<OwnedFd>,
}

/// A run's IP address lease and the bridge it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IpLease {
    pub(super) bridge: String,
    pub(super) subnet: Subnet,
    pub(super) index: InterfaceIndex,
    pub(super) address: Ipv4Addr,
}

impl BridgeManager {
    pub(super) fn new(options: NetworkOptions, mac: Mac) -> Self {
        Self {
            options,
            mac,
            device: None,
            endpoints: BTreeMap::new(),
        }
    }

    /// Recovers the bridge and its endpoints after an agent restart. Removes a bridge that has no
    /// runs.
    pub(super) fn recover(
        &mut self,
        names: &[(String, Subnet)],
        endpoints: BTreeMap<RunId, BridgeEndpoint>,
    ) -> io::Result<()> {
        let outer = NetlinkSocket::route()?;
        for (name, subnet) in names {
            let is_known = self
                .device
                .as_ref()
                .is_some_and(|device| device.name == *name);
            let link = outer.find_link(name)?;
            let Some(link) = link.filter(|link| !is_known && link.mac == Some(self.mac)) else {
                continue;
            };
            let addresses = endpoints.values().map(|endpoint| endpoint.address);
            let leases = IpLeases::new(*subnet, addresses);
            if self.device.is_some() || leases.is_idle() {
                remove(name)?;
                continue;
            }
            self.device = Some(BridgeDevice {
                name: name.clone(),
                subnet: *subnet,
                index: link.index,
                leases,
            });
        }
        // After a reboot the bridge is gone, and the runs' records are stale.
        if self.device.is_some() {
            self.endpoints = endpoints;
        }
        self.write_rules()
    }

    /// Allocates an IP address for a run, creating the bridge if needed.
    pub(super) fn allocate(
        &mut self,
        id: &RunId,
        ports: Vec<PublishedPort>,
        reserved_ports: Vec<OwnedFd>,
    ) -> io::Result<IpLease> {
        let outer = NetlinkSocket::route()?;
        // The bridge may have been deleted externally.
        let is_there = match &self.device {
            Some(device) => outer
                .find_link(&device.name)?
                .is_some_and(|link| link.index == device.index),
            None => false,
        };
        if !is_there {
            self.device = None;
            self.create_device(&outer)?;
        }
        let device = self.device.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let address = device.leases.allocate().ok_or_else(|| {
            io::Error::other(format!("all addresses of {} are in use", device.subnet))
        })?;
        let lease = IpLease {
            bridge: device.name.clone(),
            subnet: device.subnet,
            index: device.index,
            address,
        };
        let endpoint = BridgeEndpoint {
            address,
            ports,
            reserved_ports,
        };
        self.endpoints.insert(id.clone(), endpoint);
        Ok(lease)
    }

    /// Creates the bridge with the first address block that is unused on this host.
    fn create_device(&mut self, outer: &NetlinkSocket) -> io::Result<()> {
        let responses = outer.request(&link::dump_addresses())?;
        let used: Vec<_> = responses
            .iter()
            .filter_map(|response| link::read_address(response))
            .collect();
        for (name, subnet) in local_blocks(self.options.subnet) {
            let is_used = |&(address, prefix): &(Ipv4Addr, u8)| subnet.overlaps(address, prefix);
            if used.iter().any(is_used) {
                continue;
            }
            match outer.request(&link::create_bridge(&name, self.mac)) {
                // Another agent created this bridge first.
                Err(error) if is_errno(&error, Errno::EXIST) => continue,
                created => created?,
            };
            self.device = Some(BridgeDevice {
                index: outer.link_index(&name)?,
                leases: IpLeases::new(
                    subnet,
                    self.endpoints.values().map(|endpoint| endpoint.address),
                ),
                name,
                subnet,
            });
            let configured = self.configure(outer);
            if configured.is_err() {
                self.remove_device().ok();
            }
            return configured;
        }
        let reason = format!(
            "all of {} is already in use on this host (see `ip address`); configure another \
             subnet for the agent",
            self.options.subnet
        );
        Err(io::Error::other(reason))
    }

    fn configure(&self, outer: &NetlinkSocket) -> io::Result<()> {
        let Some(device) = &self.device else {
            return Ok(());
        };
        outer.request(&link::set_alias(device.index, "tasks of a Stoa agent"))?;
        outer.request(&link::add_address(
            device.index,
            device.subnet.gateway(),
            device.subnet,
        ))?;
        enable_sysctl("ip_forward")?;
        // Ports are also published on 127.0.0.1.
        enable_sysctl(&format!("conf/{}/route_localnet", device.name))?;
        self.write_rules()
    }

    /// Publishes the ports of a run that has an address.
    pub(super) fn publish(&self, id: &RunId) -> io::Result<()> {
        let (Some(device), Some(endpoint)) = (&self.device, self.endpoints.get(id)) else {
            return Ok(());
        };
        // The forward to the agent's executor port already exists. Add it again anyway, because the
        // request fails if the nftables table was deleted.
        let forwards: Vec<_> = forwards(endpoint)
            .chain(self.executor_forward(device))
            .collect();
        if forwards.is_empty() {
            return Ok(());
        }
        if let Err(error) =
            NetlinkSocket::netfilter()?.request(&nftables::publish_ports(&device.name, &forwards))
        {
            warn!(%error, bridge = %device.name, "the nftables table was modified externally; recreating it");
            self.write_rules()?;
        }
        endpoint
            .reserved_ports
            .iter()
            .for_each(ports::close_pending);
        if let Err(error) = flows::flush_conntrack(&endpoint.ports) {
            warn!(%error, run = %id, "cannot flush conntrack entries; existing UDP senders may not reach the task \
                 until their entries expire");
        }
        Ok(())
    }

    /// Unpublishes a finished run's ports and frees its address. Removes the bridge if no other run
    /// is connected to it.
    pub(super) fn release(&mut self, id: &RunId) -> io::Result<()> {
        let (Some(endpoint), Some(device)) = (self.endpoints.remove(id), self.device.as_mut())
        else {
            return Ok(());
        };
        device.leases.release(endpoint.address);
        if self.endpoints.is_empty() {
            return self.remove_device();
        }
        let forwards: Vec<_> = forwards(&endpoint).collect();
        if forwards.is_empty() {
            return Ok(());
        }
        match NetlinkSocket::netfilter()?
            .request(&nftables::unpublish_ports(&device.name, &forwards))
        {
            Ok(_) => Ok(()),
            // One of the ports was not published, so rewrite all rules. Either the run's setup
            // never completed, or the nftables table was modified externally.
            Err(_) => self.write_rules(),
        }
    }

    fn remove_device(&mut self) -> io::Result<()> {
        let device = self.device.take();
        device.map_or(Ok(()), |device| remove(&device.name))
    }

    /// Returns the name of the host end of the run's veth pair, if the run is on the bridge.
    pub(super) fn veth_name(&self, id: &RunId) -> Option<String> {
        let (device, endpoint) = (self.device.as_ref()?, self.endpoints.get(id)?);
        Some(veth_name(&device.name, device.subnet, endpoint.address))
    }

    /// Rewrites the whole nftables table from the in-memory state.
    fn write_rules(&self) -> io::Result<()> {
        let Some(device) = &self.device else {
            return Ok(());
        };
        let all = self.endpoints.values().flat_map(forwards);
        let all: Vec<_> = all.chain(self.executor_forward(device)).collect();
        let written = NetlinkSocket::netfilter()?.request(&nftables::replace_table(
            &device.name,
            device.subnet,
            &all,
        ));
        written.map(|_nothing| ()).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("nftables (nf_tables) rejected the rules: {error}"),
            )
        })
    }

    /// Returns the DNAT entry that forwards connections to the agent's executor API.
    fn executor_forward(&self, device: &BridgeDevice) -> Option<DnatEntry> {
        let port = self.options.executor_port?;
        Some(DnatEntry::to_loopback(device.subnet.gateway(), port))
    }
}

fn forwards(endpoint: &BridgeEndpoint) -> impl Iterator<Item = DnatEntry> {
    let address = endpoint.address;
    endpoint
        .ports
        .iter()
        .map(move |port| DnatEntry::to_run(port, address))
}

/// Enables an IPv4 sysctl unless it is already on. Inside a container, the sysctl is often
/// read-only but may already have the right value.
fn enable_sysctl(name: &str) -> io::Result<()> {
    let path = format!("/proc/sys/net/ipv4/{name}");
    if fs::read_to_string(&path).is_ok_and(|text| text.trim() == "1") {
        return Ok(());
    }
    fs::write(&path, "1").map_err(|e| io::Error::new(e.kind(), format!("cannot set {path}: {e}")))
}

/// Returns the name of the host end of a run's veth pair.
fn veth_name(bridge: &str, subnet: Subnet, address: Ipv4Addr) -> String {
    format!("{bridge}-{:04x}", subnet.offset(address).unwrap_or(0))
}

/// Connects a new network namespace to the bridge with a veth pair.
pub(super) fn connect(handles: &NamespaceHandles, lease: &IpLease) -> io::Result<()> {
    let name = veth_name(&lease.bridge, lease.subnet, lease.address);
    // Remove a stale interface that an earlier run left under this name.
    handles.outer.remove_link(&name)?;
    let namespace = u32::try_from(handles.namespace.as_raw_fd()).map_err(io::Error::other)?;
    let mac = link::mac_for(lease.address);
    handles
        .outer
        .request(&link::create_veth_pair(&name, lease.index, namespace, mac))?;
    handles
        .outer
        .request(&link::enable_hairpin(handles.outer.link_index(&name)?))?;
    let inside = handles.inner.link_index(link::CONTAINER_INTERFACE)?;
    handles.inner.request(&link::set_up(inside))?;
    handles
        .inner
        .request(&link::add_address(inside, lease.address, lease.subnet))?;
    handles
        .inner
        .request(&link::add_default_route(inside, lease.subnet.gateway()))?;
    Ok(())
}

/// Deletes a run's veth pair explicitly, because an exiting process may still keep the run's
/// network namespace alive.
pub(super) fn disconnect(veth: &str) -> io::Result<()> {
    NetlinkSocket::route()?.remove_link(veth)
}

/// Removes a bridge and its nftables table. The bridge is removed last: if the agent crashes
/// between the two steps, it finds the bridge after restarting and finishes the cleanup.
fn remove(bridge: &str) -> io::Result<()> {
    NetlinkSocket::netfilter()?.request(&nftables::delete_table(bridge))?;
    NetlinkSocket::route()?.remove_link(bridge)
}
