//! Restores a bridge: its table, device, address, route, sysctls and ports.

use std::io;

use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::rootless;
use tracing::warn;

use super::veth::configure_port;
use super::{BridgeDevice, BridgeManager, IpLease, ensure_sysctl, veth_name};
use crate::edge::reconcile::RepairPass;
use crate::edge::socket::NetlinkSocket;
use crate::{link, route};

impl BridgeManager {
    /// Returns the runs whose veth pair is missing, which only their namespace can restore.
    pub(in crate::edge) fn repair(&mut self, pass: &RepairPass) -> io::Result<Vec<RunId>> {
        let Some(device) = &self.device else {
            return Ok(Vec::new());
        };
        if pass.is_damaged(&device.name, "guard")? {
            self.write_rules()?;
            for (id, endpoint) in &self.endpoints {
                endpoint.reset_early_clients(id);
            }
        }
        let socket = NetlinkSocket::route()?;
        if self.ensure_device(&socket)? || pass.is_resync {
            return self.ensure_ports(&socket);
        }
        Ok(Vec::new())
    }

    /// Returns true if the device had to be created.
    pub(super) fn ensure_device(&mut self, socket: &NetlinkSocket) -> io::Result<bool> {
        let Some(device) = &mut self.device else {
            return Ok(false);
        };
        let found = socket.find_link(&device.name)?;
        if let Some(found) = found.filter(|found| found.index == device.index) {
            if !found.is_up {
                socket.request(&link::set_up(device.index))?;
            }
            return device.ensure_routing(socket).map(|()| false);
        }
        let name = &device.name;
        let failed = |error| io::Error::other(format!("cannot create the bridge {name}: {error}"));
        socket
            .request(&link::create_bridge(name, self.mac))
            .map_err(failed)?;
        warn!(bridge = %name, "another program has deleted the bridge; restoring it");
        device.index = socket.link_index(name)?;
        self.configure(socket).map(|()| true)
    }

    fn ensure_ports(&self, socket: &NetlinkSocket) -> io::Result<Vec<RunId>> {
        let mut detached = Vec::new();
        let Some(device) = &self.device else {
            return Ok(detached);
        };
        for (id, address) in self.addresses() {
            match socket.find_link(&veth_name(&device.name, device.subnet, address))? {
                Some(veth) if veth.is_up && veth.master == Some(device.index) => {}
                Some(veth) => {
                    socket.request(&link::set_master(veth.index, device.index))?;
                    configure_port(socket, veth.index)?;
                }
                None => detached.push(id),
            }
        }
        Ok(detached)
    }

    /// Returns the lease of a run that is on this bridge and has no veth pair.
    pub(in crate::edge) fn detached_lease(
        &self,
        id: &RunId,
        mtu: Option<u32>,
    ) -> io::Result<Option<IpLease>> {
        let Some(lease) = self.lease(id, mtu) else {
            return Ok(None);
        };
        let veth = veth_name(&lease.bridge, lease.subnet, lease.address);
        let is_missing = NetlinkSocket::route()?.find_link(&veth)?.is_none();
        Ok(is_missing.then_some(lease))
    }
}

impl BridgeDevice {
    /// Makes the host the gateway of the bridge's subnet.
    pub(super) fn ensure_routing(&self, socket: &NetlinkSocket) -> io::Result<()> {
        socket.ensure(&link::add_address(
            self.index,
            self.subnet.gateway(),
            self.subnet,
        ))?;
        socket.ensure(&route::add_subnet_route(self.index, self.subnet))?;
        if rootless::host().is_some() {
            // br_netfilter would bridge a packet after DNAT, and isolated ports drop it.
            let _not_loaded = std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0");
        }
        ensure_sysctl("ip_forward", "1")?;
        ensure_sysctl(&format!("conf/{}/forwarding", self.name), "1")?;
        // Ports are also published on 127.0.0.1.
        ensure_sysctl(&format!("conf/{}/route_localnet", self.name), "1")
    }
}
