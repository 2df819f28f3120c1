//! `PolicyHost`: what the rules of policies depend on besides runs, policies and PeerSets.

use k8s_openapi::api::networking::v1::IPBlock;
use stoa_manifests::subnet::{Ipv4Range, Subnet};

use super::PortMatch;

/// The agent's networks and listeners.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PolicyHost {
    /// The cluster's range of Pod addresses, and the prefix length of its blocks.
    pub(crate) pod_range: Option<(Subnet, u8)>,
    /// The range of the host-local bridge, if runs use that.
    pub(crate) local_range: Option<Subnet>,
    /// The port on 127.0.0.1 of the cluster's DNS.
    pub(crate) dns_port: Option<u16>,
    /// The port on 127.0.0.1 of the executor API.
    pub(crate) executor_port: Option<u16>,
}

impl PolicyHost {
    /// Returns the addresses that no Pod can have.
    pub(super) fn other_addresses(&self) -> Vec<Ipv4Range> {
        let of_cluster = self.pod_range.map(|(range, _)| range);
        let ranges = of_cluster.into_iter().chain(self.local_range);
        Ipv4Range::of_ip_block(&IPBlock {
            cidr: "0.0.0.0/0".to_owned(),
            except: Some(ranges.map(|range| range.to_string()).collect()),
        })
    }

    /// Returns the agent's listeners that a run may reach whatever its policies.
    pub(super) fn open_ports(&self) -> impl Iterator<Item = PortMatch> {
        let all = [
            ("UDP", self.dns_port),
            ("TCP", self.dns_port),
            ("TCP", self.executor_port),
        ];
        all.into_iter().filter_map(|(protocol, port)| {
            let port = i32::from(port?);
            PortMatch::new(protocol, port, port)
        })
    }
}
