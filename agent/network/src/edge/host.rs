//! Checks and cleans a host's network without a running agent. Both functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::{fs, thread};

use stoa_runtime::RunId;
use stoa_runtime::host_problem::HostProblem;

use super::bridge::{self, is_bridged_traffic_filtered};
use super::firewall::{HostFirewall, legacy_problem, read_tables};
use super::network_dir::{NetworkDir, list_runs};
use super::saved_tables::SavedTables;
use super::service_table::{self, can_program_nftables};
use super::socket::NetlinkSocket;
use super::{mac, plugins, policies};
use crate::link::{self, Mac};
use crate::nftables::batch::NftBatch;
use crate::{NetworkOptions, NetworkRecord};

const NO_NETWORK: &str = "Pods cannot have a network of their own";

/// Kernel modules, and what fails without each.
const MODULES: [(&str, &str); 4] = [
    ("bridge", NO_NETWORK),
    ("veth", NO_NETWORK),
    (
        "br_netfilter",
        "NetworkPolicies do not apply between the Pods of this host",
    ),
    ("vxlan", "Pods reach only the hosts on the same link"),
];

/// Returns the missing kernel features, and the firewalls that an agent cannot or may not open. It
/// changes nothing. Only root can read the firewall.
#[must_use]
pub fn problems(edits_firewall: bool) -> Vec<HostProblem> {
    let missing = MODULES
        .into_iter()
        .filter(|(name, _)| is_module_missing(name));
    let mut problems: Vec<_> = missing.map(missing_module).collect();
    match NetlinkSocket::netfilter().and_then(|socket| read_tables(&socket)) {
        Ok(tables) => problems.extend(
            tables
                .iter()
                .filter_map(|table| table.problem(edits_firewall)),
        ),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        Err(_) => problems.push(missing_module(("nf_tables", NO_NETWORK))),
    }
    problems.extend(legacy_problem());
    problems
}

fn is_module_missing(name: &str) -> bool {
    let is_bridge_filter = name == "br_netfilter";
    if Path::new("/sys/module").join(name).exists()
        || (is_bridge_filter && is_bridged_traffic_filtered())
    {
        return false;
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let dir = Path::new("/lib/modules").join(release.trim());
    match ["modules.builtin", "modules.dep"].map(|list| fs::read_to_string(dir.join(list))) {
        [Ok(builtin), Ok(loadable)] => ![builtin, loadable]
            .concat()
            .contains(&format!("/{name}.ko")),
        // The others may be built in, or be loaded on demand from outside this container.
        _ => is_bridge_filter,
    }
}

fn missing_module((name, consequence): (&str, &str)) -> HostProblem {
    HostProblem {
        reason: "KernelModuleMissing",
        message: format!("the kernel lacks {name}, so {consequence}"),
        remedy: format!("install the modules of the running kernel, and run `modprobe {name}`"),
    }
}

/// Prepares this thread's new network namespace for the bridges of rootless agents.
pub fn prepare_bridge_namespace() -> io::Result<()> {
    NetlinkSocket::route()?.request(&link::set_up(link::LOOPBACK))?;
    // Runs cannot reach each other directly (`bridge/veth.rs`).
    ["all", "default"]
        .iter()
        .try_for_each(|links| bridge::ensure_sysctl(&format!("conf/{links}/send_redirects"), "0"))
}

/// Removes the links, routes, namespaces, tables and firewall rules of the agent with this data
/// directory, which must have stopped. Idempotent.
///
/// # Errors
/// Something remains. A retry may remove it.
pub fn remove_all(data_dir: &Path) -> io::Result<()> {
    let networks = data_dir.join("networks");
    let runs = match list_runs(&networks) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        runs => runs?,
    };
    let dir = |id: &RunId| NetworkDir(networks.join(id.to_string()));
    if let Some(owner) = mac::read_mac(&networks)
        && can_program_nftables()
    {
        HostFirewall::new(owner, false).ensure(None)?;
        let mut recorded = BTreeSet::new();
        for id in &runs {
            if let Ok(Some(NetworkRecord::Bridged { bridge, .. })) = dir(id).read() {
                recorded.insert(bridge);
            }
        }
        remove_bridges(owner, recorded)?;
        for table in [
            service_table::table_name(owner),
            policies::table_name(owner),
        ] {
            NetlinkSocket::netfilter()?.request(&NftBatch::delete_table(&table))?;
        }
        service_table::remove_recorded_route(&networks)?;
    }
    SavedTables::new(&networks).discard();
    let removed: Vec<_> = runs.iter().map(|id| remove_run(id, &dir(id))).collect();
    removed.into_iter().collect()
}

/// Removes the agent's bridges and what is named after them. Routes disappear with their source
/// address. `bridges` are the recorded names, which another agent may have taken since.
fn remove_bridges(owner: Mac, mut bridges: BTreeSet<String>) -> io::Result<()> {
    let socket = NetlinkSocket::route()?;
    let dumped = socket.request(&link::dump_links())?;
    let links: BTreeMap<_, _> = dumped
        .iter()
        .filter_map(|body| link::read_link(body))
        .filter(|link| link.name.starts_with("stoa"))
        .map(|link| (link.name, link.mac))
        .collect();
    bridges.retain(|name| !links.contains_key(name));
    let own = links.iter().filter(|(_, mac)| **mac == Some(owner));
    bridges.extend(own.map(|(name, _)| name.clone()));
    for name in bridges {
        let prefix = format!("{name}-");
        for veth in links.keys().filter(|link| link.starts_with(&prefix)) {
            socket.remove_link(veth)?;
        }
        socket.remove_link(&name.replacen("stoa", "stoavx", 1))?;
        NetlinkSocket::netfilter()?.request(&NftBatch::delete_table(&format!("{name}-peers")))?;
        bridge::remove(&name)?;
    }
    Ok(())
}

fn remove_run(id: &RunId, dir: &NetworkDir) -> io::Result<()> {
    if let Ok(Some(record @ NetworkRecord::Cni { .. })) = dir.read() {
        let options = NetworkOptions::default();
        // The caller's thread may belong to another runtime.
        let delete = || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let executor = builder.enable_all().build()?;
            executor.block_on(plugins::delete_recorded(&options, id, dir, &record))
        };
        let deleted = thread::scope(|scope| {
            let spawned = thread::Builder::new().spawn_scoped(scope, delete);
            spawned.map(thread::ScopedJoinHandle::join)
        })?;
        deleted.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    }
    dir.remove()
}
