//! The addresses that runs had when the agent started. After a reboot they are all free, but Services
//! and NetworkPolicies still list them, so another run would get the traffic of their former owner.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use stoa_manifests::kinds::Task;
use stoa_runtime::RunId;

use crate::subnet::IpLeases;

/// Counts from the first list of tasks. New endpoints reach all agents within seconds of it.
const RESERVED_MS: u64 = 300_000;

#[derive(Debug, Default)]
pub(crate) struct FormerLeases {
    owners: BTreeMap<Ipv4Addr, RunId>,
    /// `None` until the servers have listed the tasks. No run starts before that.
    until_ms: Option<u64>,
}

impl FormerLeases {
    pub(crate) fn insert(&mut self, address: Ipv4Addr, run: RunId) {
        self.owners.insert(address, run);
    }

    /// Takes a task's address from the servers, because a power cut may have lost its record.
    pub(crate) fn on_task(&mut self, task: &Task) {
        if self.until_ms.is_none() {
            self.owners.extend(listed_lease(task));
        }
    }

    pub(crate) fn on_synced(&mut self, now_ms: u64) {
        self.until_ms.get_or_insert(now_ms + RESERVED_MS);
    }

    /// Leases the run's former address, or else one that no run had. Another run's is the last resort.
    pub(crate) fn allocate(
        &self,
        leases: &mut IpLeases,
        run: &RunId,
        now_ms: u64,
    ) -> Option<Ipv4Addr> {
        if self.until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
            return leases.allocate();
        }
        let own = self.owners.iter().find(|(_, owner)| *owner == run);
        own.and_then(|(own, _)| leases.allocate_if(|address| address == *own))
            .or_else(|| leases.allocate_if(|address| !self.owners.contains_key(&address)))
            .or_else(|| leases.allocate())
    }
}

fn listed_lease(task: &Task) -> Option<(Ipv4Addr, RunId)> {
    let status = task
        .status
        .as_ref()
        .filter(|own| !own.state.is_terminal())?;
    let run = RunId::new(task.metadata.uid.as_deref()?, status.attempt)?;
    Some((status.address.as_ref()?.parse().ok()?, run))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_run_gets_its_former_address_and_not_that_of_another() {
        let run = |uid| RunId::new(uid, 0).unwrap();
        let mut former = FormerLeases::default();
        former.insert(Ipv4Addr::new(10, 1, 2, 2), run("ended"));
        let status = json!({"state": "Running", "address": "10.1.2.3"});
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"uid": "web"},
            "spec": {"framework": "f", "command": ["true"]}, "status": status,
        });
        former.on_task(&serde_json::from_value(task).unwrap());
        former.on_synced(0);
        let allocate_all = |now_ms| {
            let mut leases = IpLeases::new("10.1.2.0/29".parse().unwrap(), []);
            let runs = ["a", "b", "web", "c", "last"].map(run);
            runs.map(|id| former.allocate(&mut leases, &id, now_ms).unwrap().octets()[3])
        };
        assert_eq!(allocate_all(0), [4, 5, 3, 6, 2]);
        assert_eq!(allocate_all(RESERVED_MS), [2, 3, 4, 5, 6]);
    }
}
