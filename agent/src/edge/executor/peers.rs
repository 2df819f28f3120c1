//! Identifies the peer of a connection to the executor port: a tool on the host or a process of a
//! run.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use stoa_mesos_listener::MesosRequest;
use stoa_mesos_listener::owner::{self, ConnectionOrigin, ProcessId, SocketHolder, SocketOwner};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::process::cgroup;
use tokio::task::spawn_blocking;

use super::lock;

/// Maximum number of cached connections. A full cache is simply cleared, since identifying a
/// connection again takes only a millisecond.
const CACHE_MAX: usize = 4_096;

/// Identifies the clients of the executor port.
#[derive(Debug)]
pub(super) struct PeerResolver {
    data_dir: Arc<AgentDataDir>,
    /// The run of each connection, keyed by the inode of the client's socket.
    cache: Mutex<BTreeMap<u64, RunId>>,
}

impl PeerResolver {
    pub(super) fn new(data_dir: Arc<AgentDataDir>) -> Self {
        Self {
            data_dir,
            cache: Mutex::default(),
        }
    }

    /// Returns the run whose process sent the request. Tries the `likely` runs first, to avoid
    /// scanning all processes.
    pub(super) async fn resolve_run(
        &self,
        request: &MesosRequest,
        likely: Vec<RunId>,
    ) -> Option<RunId> {
        if !request.peer.ip().to_canonical().is_loopback() {
            return self.resolve_in_pod_network(request, likely).await;
        }
        let owner = request
            .owner
            .filter(|owner| owner.origin != ConnectionOrigin::Agent)?;
        if let Some(run) = lock(&self.cache).get(&owner.inode) {
            return Some(run.clone());
        }
        let data_dir = Arc::clone(&self.data_dir);
        let found = spawn_blocking(move || find_run(&data_dir, &owner, likely));
        let run = found.await.ok()??;
        let mut known = lock(&self.cache);
        if known.len() >= CACHE_MAX {
            known.clear();
        }
        known.insert(owner.inode, run.clone());
        Some(run)
    }

    /// The host does not see the sockets of a run with its own network, so this looks at the
    /// network namespace of each of `runs`.
    async fn resolve_in_pod_network(
        &self,
        request: &MesosRequest,
        runs: Vec<RunId>,
    ) -> Option<RunId> {
        let data_dir = Arc::clone(&self.data_dir);
        let peer = request.peer;
        let local = request.local;
        let is_sender = move |run: &RunId| {
            let pids = cgroup_pids(&data_dir, run);
            let mut sockets = pids
                .iter()
                .filter_map(|pid| owner::of_peer_in_namespace(*pid, peer, local).ok());
            let socket = sockets.next().flatten();
            socket.is_some_and(|socket| any_holds(&pids, &socket))
        };
        let found = spawn_blocking(move || runs.into_iter().find(is_sender));
        found.await.ok()?
    }
}

fn cgroup_pids(data_dir: &AgentDataDir, run: &RunId) -> Vec<i32> {
    let spec = data_dir.run(run).spec_or_default().unwrap_or_default();
    let cgroups = spec.cgroups.iter();
    cgroups.flat_map(|group| cgroup::pids(group)).collect()
}

fn any_holds(pids: &[i32], socket: &SocketOwner) -> bool {
    pids.iter()
        .any(|pid| owner::holds_socket(*pid, socket.inode).unwrap_or(false))
}

/// Returns true if the sender runs as root or as the agent's user and is not part of a task.
pub(super) async fn is_host_tool(request: &MesosRequest) -> bool {
    let Some(owner) = request
        .owner
        .filter(|owner| owner.origin != ConnectionOrigin::Agent)
    else {
        return false;
    };
    let peer = request.peer;
    let local = request.local;
    let origin = spawn_blocking(move || owner.find_origin(peer, local)).await;
    origin.is_ok_and(|origin| origin == ConnectionOrigin::Host)
}

/// Finds the run that owns a socket, using only cgroups and process ancestry. Environment variables
/// are not trusted, because a process can set them.
fn find_run(data_dir: &AgentDataDir, owner: &SocketOwner, likely: Vec<RunId>) -> Option<RunId> {
    let is_in_cgroup = |run: &RunId| any_holds(&cgroup_pids(data_dir, run), owner);
    if let Some(run) = likely.iter().find(|run| is_in_cgroup(run)) {
        return Some(run.clone());
    }
    let holder = SocketHolder::find(owner.uid, owner.inode)?;
    let is_descendant = |run: &RunId| {
        let claim = data_dir.run(run).read_claim().ok().flatten();
        claim.is_some_and(|claim| {
            let pid = claim.pid;
            let start_ticks = claim.ticks;
            claim.names_supervisor() && holder.ancestry.contains(&ProcessId { pid, start_ticks })
        })
    };
    let named = holder.cgroup_runs.iter();
    let mut named = named.filter_map(|name| name.parse().ok());
    named.find(is_in_cgroup).or_else(|| {
        let entries = fs::read_dir(data_dir.sandboxes()).ok()?.flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        likely.into_iter().chain(all).find(is_descendant)
    })
}
