//! Installs the routes, the VXLAN device and the nftables table that connect this agent's block to
//! the others. They all outlive the agent.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use stoa_manifests::kinds::pod_network::PodRouting;

use super::bridge::ensure_sysctl;
use super::reconcile::RepairPass;
use super::socket::NetlinkSocket;
use crate::link::InterfaceIndex;
use crate::nftables::batch::NftBatch;
use crate::peers::{ClaimedBlock, PeerPlan, PeerRoute};
use crate::subnet::Subnet;
use crate::{link, peers, route};

/// What this process has written to the kernel for one block.
#[derive(Debug, Default)]
pub(super) struct PeerRoutes {
    installed: Option<PeerPlan>,
    /// What the copy on disk was made from.
    saved: Option<PeerPlan>,
    /// The VXLAN device and the source address of its packets.
    vxlan: Option<(InterfaceIndex, Ipv4Addr)>,
    /// The MTU of new Pods. `None` until the table is installed.
    pub(super) mtu: Option<u32>,
}

impl PeerRoutes {
    /// Writes what has changed, and restores what is missing. The kernel deletes routes when their
    /// link goes down. A route that fails does not keep the others from being written.
    pub(super) fn sync(&mut self, own: &ClaimedBlock, all: &[ClaimedBlock]) -> io::Result<()> {
        let socket = NetlinkSocket::route()?;
        let local = socket.host_addresses()?;
        let mut plan = PeerPlan::new(own, all, &local);
        let before = self.installed.take();
        write_table(own.block, &plan, before.as_ref())?;
        let uplink = own.uplink(&local);
        let uplink_mtu = uplink.map(|at| socket.link_mtu(at.index)).transpose()?;
        let mtu = *self.mtu.insert(own.pod_mtu(uplink_mtu));
        // A peer can choose VXLAN although this host does not, if their netmasks differ.
        let has_vxlan = !plan.routes.is_empty() && own.routing != PodRouting::Direct;
        let is_own = |host: &Ipv4Addr| local.iter().any(|at| at.address == *host);
        let source = own.host.filter(is_own).unwrap_or(Ipv4Addr::UNSPECIFIED);
        let vxlan = has_vxlan.then(|| self.ensure_vxlan(&socket, own.block, source, mtu));
        let vxlan = vxlan.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()));

        let dumped = socket.request(&route::dump_routes())?;
        let dumped = dumped.iter();
        let present = dumped.filter_map(|body| route::read_own_route(own.block, body));
        let present: BTreeSet<Subnet> = present.collect();
        for &block in &present {
            if !plan.routes.contains_key(&block) {
                self.remove_route(&socket, own.block, block)?;
            }
        }
        let before = before.unwrap_or_default().routes;
        let mut outcome = Ok(());
        plan.routes.retain(|block, wanted| {
            if present.contains(block) && before.get(block) == Some(wanted) {
                return true;
            }
            let added = add_route(&socket, (own.block, *block), *wanted, &vxlan);
            let failed = |error| io::Error::other(format!("no route to {block}: {error}"));
            added.map_err(|error| outcome = Err(failed(error))).is_ok()
        });
        self.installed = Some(plan);
        outcome
    }

    /// Restores the table if it is damaged, and keeps its copy up to date.
    pub(super) fn repair_table(&mut self, own: Subnet, pass: &RepairPass) -> io::Result<()> {
        let table = peers::table_name(own);
        if pass.is_damaged(&table, "forward")? {
            match &self.installed {
                Some(plan) => write_table(own, plan, None)?,
                None => pass.saved.restore(&table)?,
            }
        }
        if let Some(plan) = &self.installed
            && self.saved != self.installed
            && pass.saved.save(&table, &plan.replace_table(own)).is_ok()
        {
            self.saved = Some(plan.clone());
        }
        Ok(())
    }

    /// Lets probes reach a block by VXLAN, beside its direct route.
    pub(super) fn add_probe_route(
        &self,
        own: Subnet,
        block: Subnet,
        host: Ipv4Addr,
    ) -> io::Result<()> {
        let (index, _) = self.vxlan.ok_or(io::ErrorKind::NotFound)?;
        let socket = NetlinkSocket::route()?;
        for request in route::vxlan_neighbours(index, block, Some(host)) {
            socket.request(&request)?;
        }
        socket
            .request(&route::set_probe_route(own, block, index))
            .map(drop)
    }

    fn remove_route(&self, socket: &NetlinkSocket, own: Subnet, block: Subnet) -> io::Result<()> {
        let _missing = socket.request(&route::delete_probe_route(own, block));
        if let Some((index, _)) = self.vxlan {
            for request in route::vxlan_neighbours(index, block, None) {
                // A direct route has no such entries.
                let _missing = socket.request(&request);
            }
        }
        socket.request(&route::delete_route(own, block)).map(drop)
    }

    fn ensure_vxlan(
        &mut self,
        socket: &NetlinkSocket,
        own: Subnet,
        source: Ipv4Addr,
        mtu: u32,
    ) -> io::Result<InterfaceIndex> {
        let name = route::vxlan_name(own);
        let found = socket.find_link(&name)?;
        if found.is_none() {
            socket.request(&route::create_vxlan(own, source, mtu))?;
        }
        let index = socket.link_index(&name)?;
        if self.vxlan != Some((index, source)) || found.is_some_and(|link| !link.is_up) {
            socket.request(&route::set_vxlan_source(index, source))?;
        }
        // Masquerading takes its address from the outgoing device.
        socket.ensure(&link::add_address_with_prefix(index, own.gateway(), 32))?;
        ensure_sysctl(&format!("conf/{name}/forwarding"), "1")?;
        // With several agents on the host, replies may leave through another agent's device, which
        // strict reverse path filtering forbids.
        let _read_only = ensure_sysctl(&format!("conf/{name}/rp_filter"), "2");
        self.vxlan = Some((index, source));
        Ok(index)
    }
}

fn add_route(
    socket: &NetlinkSocket,
    (own, block): (Subnet, Subnet),
    wanted: PeerRoute,
    vxlan: &io::Result<InterfaceIndex>,
) -> io::Result<()> {
    let request = match (wanted, vxlan) {
        (PeerRoute::Direct(host), _) => route::set_route(own, block, host, None),
        (PeerRoute::Vxlan(_), Err(error)) => {
            return Err(io::Error::other(format!("no VXLAN device: {error}")));
        }
        (PeerRoute::Vxlan(host), Ok(index)) => {
            for request in route::vxlan_neighbours(*index, block, Some(host)) {
                socket.request(&request)?;
            }
            route::set_route(own, block, block.gateway(), Some(*index))
        }
    };
    socket.request(&request).map(drop)
}

fn write_table(own: Subnet, plan: &PeerPlan, before: Option<&PeerPlan>) -> io::Result<()> {
    let send = |batch: Vec<u8>| NetlinkSocket::netfilter()?.request(&batch).map(drop);
    match before {
        Some(before) if send(plan.update_table(own, before)).is_ok() => Ok(()),
        Some(_) | None => send(plan.replace_table(own)),
    }
}

/// Removes a block's VXLAN device and table. Its routes disappear with the bridge.
pub(super) fn remove(own: Subnet) -> io::Result<()> {
    NetlinkSocket::route()?.remove_link(&route::vxlan_name(own))?;
    let deletion = NftBatch::delete_table(&peers::table_name(own));
    NetlinkSocket::netfilter()?.request(&deletion).map(drop)
}
