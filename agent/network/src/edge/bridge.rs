//! A Linux bridge of the agent. A host-local bridge is created for the first run that needs it and
//! removed after the last such run has finished. `cluster.rs` creates and removes the other kind.

mod repair;
mod veth;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use rustix::io::Errno;
use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::{clock, rootless};
use tokio::sync::watch;
use tracing::warn;

use self::veth::veth_name;
pub(super) use self::veth::{connect, disconnect, is_connected, is_current};
use super::flows;
use super::ports::ReservedPort;
use super::socket::{NetlinkSocket, is_errno};
use crate::former_leases::FormerLeases;
use crate::link::{InterfaceIndex, Mac};
use crate::nftables::{BridgeRules, DnatEntry};
use crate::peers::is_free;
use crate::port::PublishedPort;
use crate::subnet::{IpLeases, Subnet, local_blocks};
use crate::{NetworkOptions, link, nftables};

/// The bridge and the runs connected to it.
#[derive(Debug)]
pub(super) struct BridgeManager {
    options: NetworkOptions,
    /// The MAC address by which the agent distinguishes its bridge from those of other agents.
    mac: Mac,
    /// The subnet of each of the agent's bridges, by name.
    bridges: watch::Sender<BTreeMap<String, Subnet>>,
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
    pub(super) reserved_ports: Vec<ReservedPort>,
}

/// A run's IP address lease and the bridge it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IpLease {
    pub(super) bridge: String,
    pub(super) subnet: Subnet,
    pub(super) index: InterfaceIndex,
    pub(super) address: Ipv4Addr,
    /// `None` keeps the kernel's default.
    pub(super) mtu: Option<u32>,
    /// See [`NetworkOptions::loopback_services`].
    pub(super) loopback_services: Option<Subnet>,
}

impl BridgeDevice {
    fn lease(&self, address: Ipv4Addr, mtu: Option<u32>, options: &NetworkOptions) -> IpLease {
        IpLease {
            bridge: self.name.clone(),
            subnet: self.subnet,
            index: self.index,
            address,
            mtu,
            loopback_services: options.loopback_services,
        }
    }
}

impl BridgeEndpoint {
    /// Makes the clients that came while the ports were not published start again.
    fn reset_early_clients(&self, id: &RunId) {
        self.reserved_ports
            .iter()
            .for_each(ReservedPort::close_pending);
        if let Err(error) = flows::flush_conntrack(&self.ports) {
            warn!(%error, run = %id, "cannot flush conntrack entries; existing UDP senders may not reach the task \
                 until their entries expire");
        }
    }
}

impl BridgeManager {
    pub(super) fn new(
        options: NetworkOptions,
        mac: Mac,
        bridges: watch::Sender<BTreeMap<String, Subnet>>,
    ) -> Self {
        Self {
            options,
            mac,
            bridges,
            device: None,
            endpoints: BTreeMap::new(),
        }
    }

    pub(super) const fn owner(&self) -> Mac {
        self.mac
    }

    /// Returns the subnet of the bridge, if there is a bridge.
    pub(super) fn subnet(&self) -> Option<Subnet> {
        self.device.as_ref().map(|device| device.subnet)
    }

    /// Returns the lease of the agent's probes: the network address, which no run gets.
    pub(super) fn probe_lease(&self, mtu: u32) -> Option<IpLease> {
        let device = self.device.as_ref()?;
        Some(device.lease(device.subnet.network(), Some(mtu), &self.options))
    }

    /// Returns the lease of a run that is on this bridge.
    pub(super) fn lease(&self, id: &RunId, mtu: Option<u32>) -> Option<IpLease> {
        let address = self.endpoints.get(id)?.address;
        Some(self.device.as_ref()?.lease(address, mtu, &self.options))
    }

    /// Gives the address of a finished run to a new one.
    pub(super) fn hand_over(&mut self, earlier: &RunId, id: &RunId) {
        if let Some(endpoint) = self.endpoints.remove(earlier) {
            self.endpoints.insert(id.clone(), endpoint);
        }
    }

    /// Returns the address of each connected run.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (RunId, Ipv4Addr)> {
        let endpoints = self.endpoints.iter();
        endpoints.map(|(id, endpoint)| (id.clone(), endpoint.address))
    }

    /// Returns true if no run is connected.
    pub(super) fn is_idle(&self) -> bool {
        self.endpoints.is_empty()
    }

    /// Returns true if the bridge exists. Another program may have deleted it.
    pub(super) fn is_present(&self) -> io::Result<bool> {
        let Some(device) = &self.device else {
            return Ok(false);
        };
        let link = NetlinkSocket::route()?.find_link(&device.name)?;
        Ok(link.is_some_and(|link| link.index == device.index))
    }

    /// Recovers the bridge and its endpoints after an agent restart. Removes a host-local bridge
    /// that has no runs. `in_use` is the bridge of a run whose namespace still exists.
    pub(super) fn recover(
        &mut self,
        names: &[(String, Subnet)],
        in_use: Option<(String, Subnet)>,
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
            if self.device.is_some() || (leases.is_idle() && self.options.is_host_local) {
                remove(name)?;
                continue;
            }
            filter_bridged_traffic(&outer, link.index)?;
            self.set_device(Some(BridgeDevice {
                name: name.clone(),
                subnet: *subnet,
                index: link.index,
                leases,
            }));
        }
        if let Some((name, subnet)) = in_use
            && self.device.is_none()
            && outer.find_link(&name)?.is_none()
        {
            let leases = IpLeases::new(subnet, endpoints.values().map(|one| one.address));
            // No interface has the index 0, so the device is created.
            self.set_device(Some(BridgeDevice {
                name,
                subnet,
                index: 0,
                leases,
            }));
            self.endpoints = endpoints;
            return self.ensure_device(&outer).map(drop);
        }
        // After a reboot the bridge is gone, and the runs' records are stale.
        if self.device.is_some() {
            self.endpoints = endpoints;
        }
        self.write_rules()
    }

    /// Allocates an IP address for a run, creating a host-local bridge if needed.
    pub(super) fn allocate(
        &mut self,
        id: &RunId,
        ports: Vec<PublishedPort>,
        reserved_ports: Vec<ReservedPort>,
        former: &Mutex<FormerLeases>,
    ) -> io::Result<IpLease> {
        if self.options.is_host_local && !self.is_present()? {
            // Another agent may have taken the name of a deleted bridge.
            let restored = self.ensure_device(&NetlinkSocket::route()?);
            if !restored.unwrap_or(false) {
                self.create_local_device()?;
            }
        }
        let device = self.device.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let former = former.lock().unwrap_or_else(PoisonError::into_inner);
        let address = former.allocate(&mut device.leases, id, clock::now_ms());
        let address = address.ok_or_else(|| {
            io::Error::other(format!("all addresses of {} are in use", device.subnet))
        })?;
        let forwarded = reserved_ports.into_iter().map(|port| port.lead_to(address));
        let forwarded: io::Result<_> = forwarded.collect();
        let endpoint = BridgeEndpoint {
            address,
            ports,
            reserved_ports: forwarded.inspect_err(|_| device.leases.release(address))?,
        };
        let lease = device.lease(address, None, &self.options);
        self.endpoints.insert(id.clone(), endpoint);
        Ok(lease)
    }

    /// Creates the bridge with the first address block that is unused on this host.
    fn create_local_device(&mut self) -> io::Result<()> {
        for (name, subnet) in local_blocks(self.options.subnet) {
            if self.create_device(&name, subnet)? {
                return Ok(());
            }
        }
        let reason = format!(
            "all of {} is already in use on this host (see `ip address`); configure another \
             subnet for the agent",
            self.options.subnet
        );
        Err(io::Error::other(reason))
    }

    /// Creates the bridge. Returns false if its name or addresses are in use on this host.
    pub(super) fn create_device(&mut self, name: &str, subnet: Subnet) -> io::Result<bool> {
        let outer = NetlinkSocket::route()?;
        if !is_free(subnet, &outer.host_addresses()?) {
            return Ok(false);
        }
        match outer.request(&link::create_bridge(name, self.mac)) {
            // Another agent created this bridge first.
            Err(error) if is_errno(&error, Errno::EXIST) => return Ok(false),
            created => created?,
        };
        let addresses = self.endpoints.values().map(|endpoint| endpoint.address);
        self.set_device(Some(BridgeDevice {
            index: outer.link_index(name)?,
            leases: IpLeases::new(subnet, addresses),
            name: name.to_owned(),
            subnet,
        }));
        let configured = self.configure(&outer);
        if configured.is_err() {
            self.remove_device().ok();
        }
        configured.map(|()| true)
    }

    fn set_device(&mut self, device: Option<BridgeDevice>) -> Option<BridgeDevice> {
        self.bridges.send_modify(|bridges| {
            if let Some(old) = &self.device {
                bridges.remove(&old.name);
            }
            bridges.extend(device.iter().map(|new| (new.name.clone(), new.subnet)));
        });
        std::mem::replace(&mut self.device, device)
    }

    fn configure(&self, outer: &NetlinkSocket) -> io::Result<()> {
        let Some(device) = &self.device else {
            return Ok(());
        };
        outer.request(&link::set_alias(device.index, "tasks of a Stoa agent"))?;
        filter_bridged_traffic(outer, device.index)?;
        device.ensure_routing(outer)?;
        self.write_rules()
    }

    /// Publishes the ports of a run that has an address.
    pub(super) fn publish(&self, id: &RunId) -> io::Result<()> {
        let Some(device) = &self.device else {
            return Ok(());
        };
        let Some(endpoint) = self.endpoints.get(id) else {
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
        endpoint.reset_early_clients(id);
        Ok(())
    }

    /// Unpublishes a finished run's ports and frees its address. Removes a host-local bridge if no
    /// other run is connected to it.
    pub(super) fn release(&mut self, id: &RunId) -> io::Result<()> {
        let Some(endpoint) = self.endpoints.remove(id) else {
            return Ok(());
        };
        let Some(device) = self.device.as_mut() else {
            return Ok(());
        };
        device.leases.release(endpoint.address);
        if self.endpoints.is_empty() && self.options.is_host_local {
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

    pub(super) fn remove_device(&mut self) -> io::Result<()> {
        let device = self.set_device(None);
        device.map_or(Ok(()), |device| remove(&device.name))
    }

    /// Returns the name of the host end of the run's veth pair, if the run is on the bridge.
    pub(super) fn veth_name(&self, id: &RunId) -> Option<String> {
        let device = self.device.as_ref()?;
        let endpoint = self.endpoints.get(id)?;
        Some(veth_name(&device.name, device.subnet, endpoint.address))
    }

    /// Rewrites the whole nftables table from the in-memory state.
    fn write_rules(&self) -> io::Result<()> {
        let Some(device) = &self.device else {
            return Ok(());
        };
        let all = self.endpoints.values().flat_map(forwards);
        let all: Vec<_> = all.chain(self.executor_forward(device)).collect();
        let settings = BridgeRules {
            bridge: &device.name,
            subnet: device.subnet,
            is_host_local: self.options.is_host_local,
            is_filtered: is_bridged_traffic_filtered(),
            loopback_services: self.options.loopback_services,
        };
        let written = NetlinkSocket::netfilter()?.request(&nftables::replace_table(settings, &all));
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

/// Returns true if the traffic between the ports of a bridge passes through netfilter.
pub(super) fn is_bridged_traffic_filtered() -> bool {
    rootless::host().is_some() || Path::new("/proc/sys/net/bridge").exists()
}

fn filter_bridged_traffic(socket: &NetlinkSocket, bridge: InterfaceIndex) -> io::Result<()> {
    // A rootless agent routes that traffic instead (`veth.rs`).
    if rootless::host().is_some() {
        return Ok(());
    }
    // The kernel does not load this module on demand. If it stays missing, `policies.rs` reports that.
    if !is_bridged_traffic_filtered() {
        let mut modprobe = Command::new("modprobe");
        let _reported_later = modprobe.arg("br_netfilter").stderr(Stdio::null()).status();
    }
    socket
        .request(&link::filter_bridged_traffic(bridge))
        .map(drop)
}

/// Sets an IPv4 sysctl unless it has the value. Inside a container, the sysctl is often
/// read-only but may already have the right value.
pub(super) fn ensure_sysctl(name: &str, value: &str) -> io::Result<()> {
    let path = format!("/proc/sys/net/ipv4/{name}");
    if fs::read_to_string(&path).is_ok_and(|text| text.trim() == value) {
        return Ok(());
    }
    fs::write(&path, value).map_err(|error| {
        let text = format!("cannot set {path}: {error}; run `sysctl -w net/ipv4/{name}={value}`");
        io::Error::new(error.kind(), text)
    })
}

/// Removes a bridge and its nftables table. The bridge is removed last: if the agent crashes
/// between the two steps, it finds the bridge after restarting and finishes the cleanup.
pub(super) fn remove(bridge: &str) -> io::Result<()> {
    NetlinkSocket::netfilter()?.request(&nftables::delete_table(bridge))?;
    NetlinkSocket::route()?.remove_link(bridge)
}
