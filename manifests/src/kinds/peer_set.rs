//! `PeerSet`: the addresses that the selectors of a NetworkPolicy match. Agents enforce policies,
//! but may not read the Tasks of other agents.

use k8s_openapi::api::networking::v1::{
    NetworkPolicyEgressRule, NetworkPolicyIngressRule, NetworkPolicyPeer,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::tenant::OUTSIDE_TENANTS;

/// The addresses that the rules of the NetworkPolicy with the same name select. The control plane
/// writes it.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "PeerSet",
    plural = "peersets",
    singular = "peerset",
    shortname = "peers",
    category = "stoa",
    namespaced,
    derive = "PartialEq",
    printcolumn(
        name = "Unprotected",
        type_ = "integer",
        json_path = ".spec.unprotected"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct PeerSetSpec {
    /// One entry for each distinct query of the policy's rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<PeerGroup>,
    /// The number of running Pods and Tasks that the policy selects, but that use the host's
    /// network or a CNI network. The policy has no effect on them.
    #[serde(default)]
    pub unprotected: u32,
    /// Whether the policy also applies to the Ingress on a Pod's own host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub applies_to_own_ingress: bool,
    /// The namespaces that are tenants. Only `tenants.stoa.dev` in `kube-system` has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<String>,
}

/// The result of one query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeerGroup {
    /// The query as JSON: the peers of a rule, and the port names of an egress rule.
    pub query: String,
    /// The addresses that its selectors match: `10.0.0.1` or `10.0.0.1-10.0.0.9`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The numbers that the peers give to its port names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PeerPort>,
    /// If its selectors match the built-in Ingress: the addresses from which that connects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ingress_addresses: Vec<String>,
    /// Whether its selectors match the built-in Ingress, or its `ipBlock`s one of those addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admits_ingress: bool,
}

/// The peers that serve a named port at one number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeerPort {
    /// TCP, UDP or SCTP.
    pub protocol: String,
    /// The port number.
    pub port: i32,
    /// The addresses of those peers.
    pub addresses: Vec<String>,
}

/// The part of a rule that depends on other Pods.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PeerQuery<'a> {
    /// The rule's peers. None means all.
    pub peers: &'a [NetworkPolicyPeer],
    /// The protocol and name of each named port of an egress rule.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<(&'a str, &'a str)>,
}

impl<'a> PeerQuery<'a> {
    /// The query of an ingress rule. Its port names refer to the selected Pod, which its agent knows.
    #[must_use]
    pub fn ingress(rule: &'a NetworkPolicyIngressRule) -> Self {
        Self {
            peers: rule.from.as_deref().unwrap_or_default(),
            ports: Vec::new(),
        }
    }

    /// The query of an egress rule.
    #[must_use]
    pub fn egress(rule: &'a NetworkPolicyEgressRule) -> Self {
        let named = rule.ports.iter().flatten().filter_map(|one| {
            let protocol = one.protocol.as_deref().unwrap_or("TCP");
            match one.port.as_ref()? {
                IntOrString::String(name) => Some((protocol, name.as_str())),
                IntOrString::Int(_) => None,
            }
        });
        Self {
            peers: rule.to.as_deref().unwrap_or_default(),
            ports: named.collect(),
        }
    }

    /// Whether the addresses of this peer are in the PeerSet that all policies share.
    #[must_use]
    pub fn is_shared(&self, peer: &NetworkPolicyPeer) -> bool {
        self.ports.is_empty() && *peer == *OUTSIDE_TENANTS
    }

    /// Whether [`Self::is_shared`] holds for one of its peers.
    #[must_use]
    pub fn has_shared_peer(&self) -> bool {
        self.peers.iter().any(|peer| self.is_shared(peer))
    }

    /// Returns the peers whose addresses are in the policy's own PeerSet.
    pub fn own_peers(&self) -> impl Iterator<Item = &'a NetworkPolicyPeer> {
        self.peers.iter().filter(|peer| !self.is_shared(peer))
    }

    /// Returns [`PeerGroup::query`]. Groups are found by content, so an edit of a policy does not
    /// interrupt the rules that it leaves unchanged.
    #[must_use]
    pub fn key(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}
