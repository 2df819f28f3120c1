//! The names and ports of a local cluster's servers and agents, saved across restarts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stoa_apiserver::ClusterIpRange;

use super::remembered::RememberedFlags;
use crate::exit::{CliError, CliResult};

/// First API port. The others are 7445, 7447 and so on, and a single replica's peer port is 7444.
const API_PORT: u16 = 7443;

/// The lowest peer port of a cluster of several replicas. Such ports cannot move later, so they are
/// random, and not those that the next cluster prefers.
const FIXED_PEER_PORT: u16 = 11_000;

/// Mesos API port of the first replica. The others count down, because agents use the ports above.
const MESOS_PORT: u16 = 5050;

/// The console's HTTP port of the first replica. The others count down, because the API's are above.
const CONSOLE_PORT: u16 = 7440;

/// The most agents of a cluster.
pub(super) const AGENTS_MAX: i64 = 99;

/// First agent port.
const AGENT_PORT: u16 = 5051;

/// The preferred ports of the Ingress, for HTTP and HTTPS.
const INGRESS_PORTS: [u16; 2] = [7480, 7481];

/// The servers and agents that `up` starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalClusterPlan {
    /// The name of the cluster and its context in the kubeconfig. Empty until it is chosen.
    #[serde(default)]
    pub(crate) name: String,
    /// Server replicas. Their number does not change.
    pub(crate) replicas: Vec<PlannedReplica>,
    /// Agents.
    pub(crate) agents: Vec<PlannedLocalAgent>,
    /// True once the servers have formed a cluster. After that, a replica that lost its data must
    /// rejoin.
    #[serde(default)]
    pub(crate) formed: bool,
    /// The range of cluster IPs. `None` until it is chosen.
    #[serde(default)]
    pub(crate) service_cidr: Option<ClusterIpRange>,
    /// True until the servers have moved the Services to a changed `service_cidr`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) moves_services: bool,
    /// True once the agents have run in a user namespace, whose users may own some of their files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_rootless: bool,
    /// True if that namespace had no subordinate IDs at the last start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_single_user: bool,
    /// The ports on which the first agent serves the Ingress, for HTTP and HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ingress: Option<[u16; 2]>,
    /// The flags of the last start.
    #[serde(default)]
    pub(crate) flags: RememberedFlags,
    /// The data directory at the last start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dir: Option<PathBuf>,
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
    /// Port of the Mesos API. 0 until it is chosen.
    #[serde(default)]
    pub(crate) mesos: u16,
    /// The console's HTTP port. 0 until it is chosen.
    #[serde(default)]
    pub(crate) console: u16,
}

/// An agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedLocalAgent {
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
        random: u128,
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
        let first_peer = match want {
            1 => API_PORT + 1,
            _ => FIXED_PEER_PORT + (random % 250) as u16 * 20,
        };
        for number in u16::try_from(have).unwrap_or(0)..u16::try_from(want).unwrap_or(1) {
            plan.replicas.push(PlannedReplica {
                name: format!("s{}", number + 1),
                api: pick(API_PORT + 2 * number)?,
                peer: pick(first_peer + 2 * number)?,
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
            plan.agents.push(PlannedLocalAgent {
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

    /// Names the cluster after its data directory, once. The suffix distinguishes equal directories.
    pub(crate) fn choose_name(&mut self, dir: &Path, random: u128) {
        if self.name.is_empty() {
            let dir = dir
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .to_lowercase();
            let words = dir.split(|c: char| !c.is_ascii_alphanumeric());
            let words = words.filter(|word| !word.is_empty() && *word != "stoa");
            let words: String = words.map(|word| format!("{word}-")).collect();
            self.name = format!("stoa-{words}{:06x}", random >> 104);
        }
    }

    /// Returns the name of the administrator in the kubeconfig.
    pub(crate) fn admin(&self) -> String {
        format!("{}-admin", self.name)
    }

    /// Reserves the saved ports with `free`, which returns another port for one that is in use, e.g.
    /// by a cluster that was created while this one was stopped. Returns a notice for each change.
    pub(crate) fn reserve_ports(
        &mut self,
        mut free: impl FnMut(u16) -> CliResult<u16>,
    ) -> CliResult<Vec<String>> {
        // Replicas report a new address to each other, so they need their old peer ports for that.
        let is_fixed = self.replicas.len() > 1;
        let replicas = self.replicas.iter_mut().flat_map(|one| {
            let movable = [&mut one.api, &mut one.mesos, &mut one.console].map(|it| (it, false));
            movable.into_iter().chain([(&mut one.peer, is_fixed)])
        });
        let agents = self.agents.iter_mut().map(|agent| &mut agent.port);
        let others = agents.chain(self.ingress.iter_mut().flatten());
        let mut notices = Vec::new();
        for (port, is_fixed) in replicas.chain(others.map(|port| (port, false))) {
            let new = if *port == 0 { 0 } else { free(*port)? };
            if new != *port && is_fixed {
                let text = format!(
                    "port {port} is in use, and this cluster's servers cannot move from it"
                );
                return Err(CliError::new(text).hint(
                    "stop the program that uses it. If that is another `stoa up`, start it after this one",
                ));
            }
            if new != *port {
                notices.push(format!(
                    "port {port} is in use; this cluster now uses {new} instead"
                ));
            }
            *port = new;
        }
        Ok(notices)
    }

    /// Keeps the range of cluster IPs if it suits the agents and `claim` gets it, or chooses another.
    /// Without nftables an agent must listen on cluster IPs, which it can only do on loopback addresses.
    /// Only the Pods of a rootless agent have a route to those. Returns a notice if the range changes.
    pub(crate) fn choose_service_cidr(
        &mut self,
        has_nftables: bool,
        random: u128,
        mut claim: impl FnMut(ClusterIpRange) -> bool,
    ) -> Option<String> {
        let saved = self.service_cidr;
        let suits = |range: &ClusterIpRange| range.parts().0.is_loopback() != has_nftables;
        let others = (0..256).map(|n| random % (256 * 254) + n).filter_map(|n| {
            let range = if has_nftables {
                format!("10.{}.{}.0/20", 96 + n % 16, n / 16 % 16 * 16)
            } else {
                // 127.0.0.0/16 has the addresses that hosts use themselves.
                format!("127.{}.0.0/16", 1 + n % 254)
            };
            range.parse().ok()
        });
        let mut candidates = saved.filter(suits).into_iter().chain(others);
        let first = candidates.clone().next();
        self.service_cidr = candidates.find(|range| claim(*range)).or(first);
        let (old, new) = saved
            .zip(self.service_cidr)
            .filter(|(old, new)| old != new)?;
        self.moves_services = true;
        let reason = match (suits(&old), has_nftables) {
            (true, _) => "another cluster uses",
            (false, true) => "Pods with images cannot reach",
            (false, false) => "only root can route",
        };
        Some(format!(
            "{reason} the range {old}; Services get new cluster IPs in {new}"
        ))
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

    /// Returns the lines with the addresses of the Mesos API and the Ingress.
    pub(crate) fn endpoints(&self) -> String {
        let ingress = if !self.agents.is_empty()
            && let Some([http, https]) = self.ingress
        {
            format!("\n  ingress     http://127.0.0.1:{http} https://127.0.0.1:{https}")
        } else {
            String::new()
        };
        let mesos = self.mesos_addresses();
        format!("  mesos       {mesos}{ingress}")
    }

    /// Returns the Mesos API addresses, e.g. `127.0.0.1:5050,127.0.0.1:5049`.
    fn mesos_addresses(&self) -> String {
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
        let plan = LocalClusterPlan::build(None, Some(3), Some(2), 0, always_preferred).unwrap();
        let api: Vec<_> = plan.replicas.iter().map(|r| (r.api, r.peer)).collect();
        assert_eq!(api, [(7443, 11000), (7445, 11002), (7447, 11004)]);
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
            "s1=127.0.0.1:11000,s2=127.0.0.1:11002,s3=127.0.0.1:11004"
        );
    }

    #[test]
    fn the_range_of_services_changes_only_if_it_is_unusable() {
        let mut plan = LocalClusterPlan::default();
        for (has_nftables, random, taken, expected, notice) in [
            (true, 254, "", "10.110.240.0/20", None),
            (true, 7, "", "10.110.240.0/20", None),
            (
                true,
                254,
                "10.110.240.0/20",
                "10.111.240.0/20",
                Some("another"),
            ),
            (false, 254, "", "127.1.0.0/16", Some("only")),
            (false, 7, "", "127.1.0.0/16", None),
            (true, 0, "", "10.96.0.0/20", Some("Pods")),
        ] {
            let claim = |range: ClusterIpRange| range.to_string() != taken;
            let said = plan.choose_service_cidr(has_nftables, random, claim);
            assert_eq!(plan.service_cidr.unwrap().to_string(), expected);
            assert_eq!(said.as_ref().and_then(|it| it.split(' ').next()), notice);
        }
    }

    #[test]
    fn the_name_is_chosen_once() {
        for (dir, name) in [
            ("/a/stoa-data", "stoa-data-000000"),
            ("/é _", "stoa-000000"),
        ] {
            let mut plan = LocalClusterPlan::default();
            plan.choose_name(Path::new(dir), 0);
            plan.choose_name(Path::new("/moved"), u128::MAX);
            assert_eq!(plan.name, name);
        }
    }

    #[test]
    fn ports_in_use_move_unless_replicas_meet_at_them() {
        let build = |replicas| LocalClusterPlan::build(None, replicas, None, 0, always_preferred);
        let mut single = build(Some(1)).unwrap();
        let mut three = build(Some(3)).unwrap();
        let defaults_in_use = |port| Ok(if port < 8000 { port + 20_000 } else { port });
        assert_eq!(single.reserve_ports(defaults_in_use).unwrap().len(), 7);
        assert_eq!(single.replicas[0].peer, 27_444);
        three.reserve_ports(defaults_in_use).unwrap();
        let refusal = three.reserve_ports(|port| Ok(port + 1)).unwrap_err();
        assert!(refusal.text().starts_with("port 11000 is in use"));
    }

    #[test]
    fn a_restart_keeps_the_cluster_and_may_change_the_agents() {
        let first = LocalClusterPlan::build(None, Some(3), Some(2), 0, always_preferred).unwrap();
        let again =
            LocalClusterPlan::build(Some(first.clone()), None, None, 0, always_preferred).unwrap();
        assert_eq!(again, first);
        let more =
            LocalClusterPlan::build(Some(first.clone()), Some(3), Some(3), 0, always_preferred)
                .unwrap();
        assert_eq!((more.replicas.len(), more.agents.len()), (3, 3));
        assert!(LocalClusterPlan::build(Some(first), Some(5), None, 0, always_preferred).is_err());
    }
}
