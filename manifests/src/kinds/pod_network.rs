//! `PodNetwork` and `PodBlock`: the cluster's range of Pod addresses, and each agent's part of it.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::subnet::Subnet;

/// The name of the only PodNetwork.
pub const POD_NETWORK_NAME: &str = "default";

/// The range of Pod addresses. The first server creates it from `--pod-cidr`. A change must keep
/// all PodBlocks valid.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "PodNetwork",
    plural = "podnetworks",
    singular = "podnetwork",
    shortname = "pnet",
    category = "stoa",
    derive = "PartialEq",
    printcolumn(name = "CIDR", type_ = "string", json_path = ".spec.cidr"),
    printcolumn(name = "Block", type_ = "integer", json_path = ".spec.blockPrefix"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct PodNetworkSpec {
    /// The range, such as `10.192.0.0/12`.
    pub cidr: String,
    /// The prefix length of each agent's block.
    #[schemars(range(min = 16, max = 30))]
    pub block_prefix: u8,
}

/// The addresses of one agent's Pods, and how other hosts reach them. The server derives it from
/// the Agent's `status.podCidr`.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "PodBlock",
    plural = "podblocks",
    singular = "podblock",
    shortname = "pblk",
    category = "stoa",
    derive = "PartialEq",
    printcolumn(name = "CIDR", type_ = "string", json_path = ".spec.cidr"),
    printcolumn(name = "Agent", type_ = "string", json_path = ".spec.agent"),
    printcolumn(name = "Address", type_ = "string", json_path = ".spec.address"),
    printcolumn(name = "Routing", type_ = "string", json_path = ".spec.routing"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct PodBlockSpec {
    /// The block, such as `10.192.4.0/22`.
    pub cidr: String,
    /// The agent that has claimed it.
    pub agent: String,
    /// The IP address of the agent's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The agent's `status.podRouting`: Auto, Direct or Vxlan.
    #[serde(default)]
    pub routing: PodRouting,
    /// What other agents can expect of their probes of this block. Absent if its agent responds to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<PodBlockState>,
}

/// What agents need to know about a peer to judge their probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PodBlockState {
    /// Probes should pass.
    Ready,
    /// The agent reports a fault of its own host's network.
    Degraded,
    /// The servers receive no heartbeats of the agent.
    Unreachable,
}

/// How packets between an agent's Pods and other hosts travel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PodRouting {
    /// Unencapsulated to hosts on the same link, and by VXLAN to others.
    #[default]
    Auto,
    /// Never encapsulated.
    Direct,
    /// Always by VXLAN.
    Vxlan,
}

impl PodBlock {
    /// Returns the name of a block's object. All blocks have one size, so blocks with different
    /// names do not overlap.
    #[must_use]
    pub fn name_for(block: Subnet) -> String {
        format!("{}-{}", block.network(), block.prefix())
    }
}
