//! Who is at the other end of a connection to the executor port: a tool of the host, or a process of which run.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use door::Asked;
use door::owner::{self, Holder, Origin, Owner, ProcessId};
use tokio::task::spawn_blocking;

use super::lock;
use crate::edge::files::home::Home;
use crate::edge::process::{cgroup, follow};
use crate::task::RunId;

/// Connections whose run is remembered. All are forgotten when there are more: to find one again takes a
/// millisecond.
const KNOWN_MAX: usize = 4_096;

/// Identifies the clients of the executor port.
#[derive(Debug)]
pub(super) struct Peers {
    home: Arc<Home>,
    /// The runs to which connections belong, by the inode of the client's socket.
    known: Mutex<BTreeMap<u64, RunId>>,
}

impl Peers {
    pub(super) fn new(home: Arc<Home>) -> Self {
        Self {
            home,
            known: Mutex::default(),
        }
    }

    /// The run whose process sent the request. The `likely` runs are tried first, which spares a search of all
    /// processes.
    pub(super) async fn run(&self, asked: &Asked, likely: Vec<RunId>) -> Option<RunId> {
        let owner = asked.owner.filter(|owner| owner.origin != Origin::Agent)?;
        if let Some(run) = lock(&self.known).get(&owner.inode) {
            return Some(run.clone());
        }
        let home = Arc::clone(&self.home);
        let found = spawn_blocking(move || find(&home, &owner, likely));
        let run = found.await.ok()??;
        let mut known = lock(&self.known);
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(owner.inode, run.clone());
        Some(run)
    }
}

/// Whether a process of root or of the agent's user sent the request, and not for a task.
pub(super) async fn is_host_tool(asked: &Asked) -> bool {
    let Some(owner) = asked.owner.filter(|owner| owner.origin != Origin::Agent) else {
        return false;
    };
    let (peer, local) = (asked.peer, asked.local);
    let origin = spawn_blocking(move || owner.find_origin(peer, local)).await;
    origin.is_ok_and(|origin| origin == Origin::Host)
}

/// Goes by cgroups and ancestors alone. A process chooses its environment, so ids in there prove nothing.
fn find(home: &Home, owner: &Owner, likely: Vec<RunId>) -> Option<RunId> {
    let is_in_cgroup = |run: &RunId| {
        let cgroups = follow::spec(&home.run(run)).map(|spec| spec.cgroups);
        let cgroups = cgroups.unwrap_or_default();
        let mut pids = cgroups.iter().flat_map(|group| cgroup::members(group));
        pids.any(|pid| owner::holds(pid, owner.inode).unwrap_or(false))
    };
    if let Some(run) = likely.iter().find(|run| is_in_cgroup(run)) {
        return Some(run.clone());
    }
    let holder = Holder::find(owner.uid, owner.inode)?;
    let is_descendant = |run: &RunId| {
        let claim = home.run(run).claimed().ok().flatten();
        claim.is_some_and(|claim| {
            let (pid, ticks) = (claim.pid, claim.ticks);
            !claim.forbids && holder.ancestry.contains(&ProcessId { pid, ticks })
        })
    };
    let named = holder.cgroup_runs.iter();
    let mut named = named.filter_map(|name| name.parse().ok());
    named.find(is_in_cgroup).or_else(|| {
        let entries = fs::read_dir(home.sandboxes()).ok()?.flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        likely.into_iter().chain(all).find(is_descendant)
    })
}
