//! The names and ports of a local cluster's servers and agents, saved across restarts.

use std::collections::BTreeSet;

use apiserver::ClusterIpRange;
use serde::{Deserialize, Serialize};

use crate::exit::{CliError, CliResult};

/// First API port. Peer ports lie in between (7444, 7446, ...).
const API_PORT: u16 = 7443;

/// Mesos API port of the first replica. The others count down, because agents use the ports above.
const MESOS_PORT: u16 = 5050;

/// The console's HTTP port of the first replica. The others count down, because the API's are above.
const CONSOLE_PORT: u16 = 7440;

/// First agent port.
const AGENT_PORT: u16 = 5051;

/// The preferred ports of the Ingress, for HTTP and HTTPS.
const INGRESS_PORTS: [u16; 2] = [7480, 7481];

/// The servers and agents that `up` starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalClusterPlan {
    /// Server replicas. Their addresses are part of the replicated membership and do not change.
    pub(crate) replicas: Vec<PlannedReplica>,
    /// Agents.
    pub(crate) agents: Vec<PlannedAgent>,
    /// True once the servers have formed a cluster. After that, a replica that lost its data must
    /// rejoin.
    #[serde(default)]
    pub(crate) formed: bool,
    /// The range of cluster IPs. `None` in plans saved by releases without it.
    #[serde(default)]
    pub(crate) service_cidr: Option<ClusterIpRange>,
    /// The ports on which the first agent serves the Ingress, for HTTP and HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ingress: Option<[u16; 2]>,
}

/// A server replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedReplica {
    /// `s1`, `s2`, ...
    pub(crate) name: String,
    /// Port of the API.
    pub(crate) api: u16,
    /// Port for other replicas.
    pub(crate) peer: u16,
    /// Port of the Mesos API. 0 in plans saved by releases before 1021828.
    #[serde(default)]
    pub(crate) mesos: u16,
    /// The console's HTTP port. 0 in plans saved by releases without a console.
    #[serde(default)]
    pub(crate) console: u16,
}

/// An agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedAgent {
    /// `a1`, `a2`, ...
    pub(crate) name: String,
    /// Port of the agent's API.
    pub(crate) port: u16,
}

impl LocalClusterPlan {
    /// Builds the plan for this start. `free` returns the preferred port if it is free, or else
    /// another one.
    pub(crate) fn build(
        saved: Option<Self>,
        replicas: Option<u16>,
        agents: Option<u16>,
        mut free: impl FnMut(u16, &BTreeSet<u16>) -> CliResult<u16>,
    ) -> CliResult<Self> {
        let mut plan = saved.unwrap_or_default();
        let mut taken = plan.ports();
        let mut pick = |preferred| {
            let port = free(preferred, &taken)?;
            taken.insert(port);
            CliResult::Ok(port)
        };
        let have = plan.replicas.len();
        let want = replicas.map_or(have.max(1), usize::from);
        if have != 0 && want != have {
            return Err(CliError::usage(format!(
                "the data directory contains a cluster of {have} replicas, not {want}"
            ))
            .hint("omit --replicas to resume it, or choose another --data-dir"));
        }
        for number in u16::try_from(have).unwrap_or(0)..u16::try_from(want).unwrap_or(1) {
            plan.replicas.push(PlannedReplica {
                name: format!("s{}", number + 1),
                api: pick(API_PORT + 2 * number)?,
                peer: pick(API_PORT + 2 * number + 1)?,
                mesos: 0,
                console: 0,
            });
        }
        for (number, replica) in (0..).zip(&mut plan.replicas) {
            if replica.mesos == 0 {
                replica.mesos = pick(MESOS_PORT - number)?;
            }
            if replica.console == 0 {
                replica.console = pick(CONSOLE_PORT - number)?;
            }
        }
        // Keep the directories of dropped agents, because a later start may use them again.
        let known = plan.agents.len();
        let want = agents.map_or(if have == 0 { 1 } else { known }, usize::from);
        plan.agents.truncate(want);
        for number in u16::try_from(known).unwrap_or(0)..u16::try_from(want).unwrap_or(0) {
            let port = pick(AGENT_PORT + number)?;
            plan.agents.push(PlannedAgent {
                name: format!("a{}", number + 1),
                port,
            });
        }
        if plan.ingress.is_none() && !plan.agents.is_empty() {
            let [http, https] = INGRESS_PORTS.map(&mut pick);
            plan.ingress = Some([http?, https?]);
        }
        Ok(plan)
    }

    /// Chooses the range of cluster IPs, once. Without nftables an agent must listen on them, which it
    /// can only do on loopback addresses. The range is random, so that clusters on one host rarely meet.
    pub(crate) fn choose_service_cidr(&mut self, has_nftables: bool, random: u128) {
        let range = match has_nftables {
            true => format!("10.{}.{}.0/20", 96 + random % 16, random / 16 % 16 * 16),
            // 127.0.0.0/16 has the addresses that hosts use themselves.
            false => format!("127.{}.0.0/16", 1 + random % 254),
        };
        self.service_cidr = self.service_cidr.or(range.parse().ok());
    }

    /// Returns every port of the plan.
    pub(crate) fn ports(&self) -> BTreeSet<u16> {
        let replicas = self
            .replicas
            .iter()
            .flat_map(|r| [r.api, r.peer, r.mesos, r.console]);
        let agents = self.agents.iter().map(|a| a.port);
        let ingress = self.ingress.into_iter().flatten();
        replicas.chain(agents).chain(ingress).collect()
    }

    /// Returns the API URL of the replica with this index, e.g. `https://127.0.0.1:7443`.
    pub(crate) fn url(&self, index: usize) -> String {
        format!("https://127.0.0.1:{}", self.replicas[index].api)
    }

    /// Returns the Mesos API addresses, e.g. `127.0.0.1:5050,127.0.0.1:5049`.
    pub(crate) fn mesos_addresses(&self) -> String {
        let addresses = self
            .replicas
            .iter()
            .map(|r| format!("127.0.0.1:{}", r.mesos));
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Returns the value of `--initial-cluster`.
    pub(crate) fn initial_cluster(&self) -> String {
        let members = self
            .replicas
            .iter()
            .map(|r| format!("{}=127.0.0.1:{}", r.name, r.peer));
        members.collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn always_preferred(preferred: u16, _: &BTreeSet<u16>) -> CliResult<u16> {
        Ok(preferred)
    }

    #[test]
    fn default_ports_are_assigned() {
        let plan = LocalClusterPlan::build(None, Some(3), Some(2), always_preferred).unwrap();
        let api: Vec<_> = plan.replicas.iter().map(|r| (r.api, r.peer)).collect();
        assert_eq!(api, [(7443, 7444), (7445, 7446), (7447, 7448)]);
        assert_eq!(
            plan.agents.iter().map(|a| a.port).collect::<Vec<_>>(),
            [5051, 5052]
        );
        assert_eq!(
            plan.mesos_addresses(),
            "127.0.0.1:5050,127.0.0.1:5049,127.0.0.1:5048"
        );
        assert_eq!(
            plan.initial_cluster(),
            "s1=127.0.0.1:7444,s2=127.0.0.1:7446,s3=127.0.0.1:7448"
        );
    }

    #[test]
    fn the_range_of_services_is_chosen_once() {
        for (has_nftables, expected) in [(true, "10.110.240.0/20"), (false, "127.1.0.0/16")] {
            let mut plan = LocalClusterPlan::default();
            plan.choose_service_cidr(has_nftables, 254);
            plan.choose_service_cidr(!has_nftables, 7);
            assert_eq!(plan.service_cidr.unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_restart_keeps_the_cluster_and_may_change_the_agents() {
        let first = LocalClusterPlan::build(None, Some(3), Some(2), always_preferred).unwrap();
        let again =
            LocalClusterPlan::build(Some(first.clone()), None, None, always_preferred).unwrap();
        assert_eq!(again, first);
        let more = LocalClusterPlan::build(Some(first.clone()), Some(3), Some(3), always_preferred)
            .unwrap();
        assert_eq!((more.replicas.len(), more.agents.len()), (3, 3));
        assert!(LocalClusterPlan::build(Some(first), Some(5), None, always_preferred).is_err());
    }
}
