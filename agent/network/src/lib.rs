//! The networks of runs: subnets, addresses, published ports, netlink messages and CNI
//! configurations.
//!
//! Only `edge` talks to the kernel, writes the files and runs the plugins.
//!
//! Each agent has its own bridge and address block (`subnet.rs`). Links and addresses are
//! configured over netlink (`link.rs`, `route.rs`), as are the nftables tables that publish
//! ports (`nftables.rs`), admit other agents (`peers.rs`) and enforce policies (`policy.rs`), so
//! nothing needs to be installed on the host. `edge/reconcile.rs` restores what other programs
//! change, and keeps the host's firewall open (`firewall.rs`). Probes measure whether packets
//! reach other hosts (`peer_links.rs`).
//!
//! Start reading at `edge.rs`. Messages are tested here, and real networks in `agent/tests`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod subnet;

pub(crate) mod port;

pub(crate) mod message;
mod uapi;

pub(crate) mod conntrack;
mod former_leases;
pub(crate) mod link;
pub(crate) mod nftables;
pub(crate) mod qdisc;
pub(crate) mod route;

pub(crate) mod firewall;
pub(crate) mod peer_links;
pub(crate) mod peers;
pub(crate) mod policy;

pub mod local_endpoints;
pub mod service_env;
pub mod service_rules;

pub(crate) mod cni;
pub mod dns;

pub mod edge;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::pod_network::PodRouting;

pub use route::VXLAN_PORT;
pub use subnet::Subnet;

/// The operator's network settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkOptions {
    /// The address range for bridged runs outside the cluster network. Each agent on a host takes
    /// its own block from it.
    pub subnet: Subnet,
    /// True if new runs use `subnet` instead of the cluster's Pod range.
    pub is_host_local: bool,
    /// How packets travel between this agent's runs and other hosts.
    pub routing: PodRouting,
    /// The directory of CNI configurations.
    pub cni_configs: PathBuf,
    /// The directories searched for CNI plugins, in order.
    pub cni_plugins: Vec<PathBuf>,
    /// The port on 127.0.0.1 at which Mesos executors reach the agent. A run that is attached to
    /// the bridge uses the same port at the bridge's address.
    pub executor_port: Option<u16>,
    /// Whether the agent adds rules for its own traffic to the host's firewall.
    pub edits_firewall: bool,
    /// Set for a rootless agent: the cluster IPs, which are loopback addresses on the host.
    pub loopback_services: Option<Subnet>,
}

impl Default for NetworkOptions {
    fn default() -> Self {
        Self {
            subnet: Subnet::default(),
            is_host_local: false,
            routing: PodRouting::Auto,
            cni_configs: PathBuf::from("/etc/cni/net.d"),
            cni_plugins: vec![PathBuf::from("/opt/cni/bin"), PathBuf::from("/usr/lib/cni")],
            executor_port: None,
            edits_firewall: true,
            loopback_services: None,
        }
    }
}

/// The network resources to tear down when a run ends. This record is written to disk before any of
/// them is created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum NetworkRecord {
    /// A network namespace with only loopback.
    #[serde(rename = "alone")]
    LoopbackOnly,
    /// An endpoint on the agent's bridge.
    Bridged {
        /// The name of the bridge.
        bridge: String,
        /// The bridge's subnet.
        subnet: Subnet,
        /// The run's address.
        address: Ipv4Addr,
        /// The run's published ports.
        ports: Vec<port::PublishedPort>,
    },
    /// A network created by CNI plugins.
    #[serde(rename = "plugged")]
    Cni {
        /// The CNI configuration that was used to create the network.
        chain: cni::CniConfigList,
        /// The run's published ports.
        ports: Vec<port::PublishedPort>,
        /// The result that the plugins returned. `None` until all plugins have been called.
        result: Option<serde_json::Value>,
    },
}

/// Rewrites the agent endpoint in Mesos's environment variables from loopback to the gateway
/// address. This is for a run that is attached to the bridge.
pub fn rewrite_agent_endpoint(env: &mut BTreeMap<String, String>, gateway: IpAddr) {
    for name in ["MESOS_AGENT_ENDPOINT", "MESOS_SLAVE_PID"] {
        if let Some(value) = env.get_mut(name) {
            *value = value.replace("127.0.0.1:", &format!("{gateway}:"));
        }
    }
}

/// Replaces the agent's address in Mesos's environment variables, for a run that has its own.
pub fn rewrite_container_ip(env: &mut BTreeMap<String, String>, own: IpAddr) {
    let Some(address) = env.get_mut("MESOS_CONTAINER_IP") else {
        return;
    };
    let of_agent = std::mem::replace(address, own.to_string());
    if let Some(bound) = env.get_mut("LIBPROCESS_IP").filter(|ip| **ip == of_agent) {
        *bound = Ipv4Addr::UNSPECIFIED.to_string();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn executors_get_an_address_that_they_can_reach() {
        let variables = [
            ("MESOS_AGENT_ENDPOINT", "127.0.0.1:7"),
            ("MESOS_SLAVE_PID", "slave(1)@127.0.0.1:7"),
            ("OTHER", "127.0.0.1:7"),
        ];
        let own = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let mut env: BTreeMap<_, _> = variables.map(own).into();
        rewrite_agent_endpoint(&mut env, [10, 209, 0, 1].into());
        let values: Vec<_> = env.values().map(String::as_str).collect();
        let wanted = ["10.209.0.1:7", "slave(1)@10.209.0.1:7", "127.0.0.1:7"];
        assert_eq!(values, wanted);
    }
}
