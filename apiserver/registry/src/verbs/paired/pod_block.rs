//! Keeps a PodBlock in step with its Agent's `status.podCidr`, and all PodBlocks inside the
//! PodNetwork. A block's name is its address, so the store's guards keep blocks from overlapping.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::agent::{NETWORK_DEGRADED, NETWORK_PROBES, PEER_UNREACHABLE};
use stoa_manifests::kinds::pod_network::{
    POD_NETWORK_NAME, PodBlock, PodBlockSpec, PodBlockState, PodNetwork, PodNetworkSpec,
};
use stoa_manifests::kinds::{Agent, AgentPhase, AgentStatus, GROUP};
use stoa_manifests::subnet::Subnet;
use stoa_objects::status::{GroupResource, StatusCause, StatusError};
use stoa_objects::{keys, object};

use super::{new_metadata, put, read};
use crate::kinds::node::host_ip;
use crate::service_ranges::ServiceRanges;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

const BLOCKS: &str = "podblocks";
const NETWORKS: &str = "podnetworks";

/// The part of a stored Agent that names its block.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ClaimingAgent {
    status: BlockClaim,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BlockClaim {
    pod_cidr: Option<String>,
}

/// Checks what a plan writes of these kinds before it is completed.
///
/// # Errors
/// 403 for a PodBlock, 422 for a PodNetwork that is invalid or excludes a claimed block.
pub(super) fn check_writes(staged: &StagedTxn) -> Result<(), StatusError> {
    for (key, object) in staged.writes() {
        let Some(parts) = keys::parse(key).filter(|parts| parts.group == GROUP) else {
            continue;
        };
        if parts.plural == BLOCKS {
            let text = "the server derives it from status.podCidr of an Agent; delete the Agent to \
                        free its block";
            let resource = GroupResource::new(GROUP, BLOCKS);
            return Err(StatusError::forbidden(&resource, parts.name, text));
        }
        if parts.plural == NETWORKS
            && let Some(object) = object
        {
            let network = codec::from_value::<PodNetwork>(object).map_err(StatusError::internal)?;
            check_network(staged, parts.name, &network.spec).map_err(|cause| {
                StatusError::invalid(GROUP, "PodNetwork", parts.name, vec![cause])
            })?;
        }
    }
    Ok(())
}

fn check_network(staged: &StagedTxn, name: &str, spec: &PodNetworkSpec) -> Result<(), StatusCause> {
    if name != POD_NETWORK_NAME {
        let text = format!("a cluster has one PodNetwork, named {POD_NETWORK_NAME}");
        return Err(StatusCause::invalid("metadata.name", &name.into(), &text));
    }
    let invalid = |text: &str| StatusCause::invalid("spec.cidr", &json!(spec.cidr), text);
    let range = parse_pod_range(spec).map_err(|text| invalid(&text))?;
    if let Some(services) = ServiceRanges::stored(staged.view()) {
        let (network, prefix) = services.cidr.parts();
        if range.overlaps(network, prefix) {
            return Err(invalid(&format!(
                "overlaps the Service range {}",
                services.cidr
            )));
        }
    }
    for key in staged.keys(&keys::resource_prefix(GROUP, BLOCKS)) {
        let Some(PodBlock { spec: block, .. }) = staged.peek(&key) else {
            continue;
        };
        let is_kept = |cidr| range.has_block(spec.block_prefix, cidr);
        if !block.cidr.parse().is_ok_and(is_kept) {
            return Err(invalid(&format!(
                "agent {} has {}, which would not be a /{} block of this range; delete that Agent first",
                block.agent, block.cidr, spec.block_prefix
            )));
        }
    }
    Ok(())
}

/// Returns the range of a PodNetwork.
///
/// # Errors
/// What is wrong with the range or with the size of its blocks.
pub fn parse_pod_range(spec: &PodNetworkSpec) -> Result<Subnet, String> {
    let range = spec.cidr.parse::<Subnet>().map_err(|e| e.to_string())?;
    if matches!(range.network().octets()[0], 0 | 127 | 224..) {
        return Err(format!("{range} is not a range of unicast addresses"));
    }
    let shortest = range.prefix().max(16);
    if !(shortest..=30).contains(&spec.block_prefix) {
        return Err(format!(
            "the blocks of {range} need a prefix length of {shortest} to 30, not {}",
            spec.block_prefix
        ));
    }
    Ok(range)
}

/// Derives the PodBlock of an Agent that a plan writes or removes.
///
/// # Errors
/// 422 if the agent claims a block that is taken, or that is not one of the PodNetwork's.
pub(super) fn sync(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    name: &str,
    agent: Option<&Agent>,
) -> Result<(), StatusError> {
    let status = agent.and_then(|agent| agent.status.as_ref());
    let claim = status.and_then(|status| status.pod_cidr.as_ref());
    // The plan has read the Agent, so the commit is guarded by this version.
    let stored = staged
        .view()
        .get(&keys::object(GROUP, "agents", None, name));
    let stored = stored.and_then(|item| object::decode_as::<ClaimingAgent>(&item.value));
    let before = stored.unwrap_or_default().status.pod_cidr;
    let released = before.filter(|before| Some(before) != claim);
    if let Some(key) = released.and_then(|text| text.parse().ok()).map(block_key)
        && read::<PodBlock>(staged, &key).is_some_and(|block| block.spec.agent == name)
    {
        staged.remove(&key);
    }
    let Some((status, claim)) = status.zip(claim) else {
        return Ok(());
    };
    claim_block(staged, context, name, (status, claim))
        .map_err(|cause| StatusError::invalid(GROUP, "Agent", name, vec![cause]))
}

fn claim_block(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    agent: &str,
    (status, claim): (&AgentStatus, &str),
) -> Result<(), StatusCause> {
    let invalid = |text: &str| StatusCause::invalid("status.podCidr", &claim.into(), text);
    let block = claim.parse::<Subnet>();
    let block = block.map_err(|e| invalid(&e.to_string()))?;
    let metadata = match read::<PodBlock>(staged, &block_key(block)) {
        Some(stored) if stored.spec.agent == agent => stored.metadata,
        Some(stored) => return Err(invalid(&format!("agent {} has it", stored.spec.agent))),
        None => {
            let key = keys::object(GROUP, NETWORKS, None, POD_NETWORK_NAME);
            let network = read::<PodNetwork>(staged, &key);
            let spec = network
                .ok_or_else(|| invalid("there is no PodNetwork"))?
                .spec;
            let prefix = spec.block_prefix;
            let range = parse_pod_range(&spec);
            if !range.is_ok_and(|range| range.has_block(prefix, block)) {
                return Err(invalid(&format!("must be a /{prefix} of {}", spec.cidr)));
            }
            let mut new = new_metadata(context, None, &PodBlock::name_for(block));
            stoa_manifests::derived::exclude_from_backup(&mut new);
            new
        }
    };
    let routing = json!(status.pod_routing.as_deref().unwrap_or("Auto"));
    let spec = PodBlockSpec {
        cidr: block.to_string(),
        agent: agent.to_owned(),
        address: host_ip(status),
        state: block_state(status),
        routing: codec::from_value(&routing).map_err(|_unknown| {
            StatusCause::invalid(
                "status.podRouting",
                &routing,
                "must be Auto, Direct or Vxlan",
            )
        })?,
    };
    put(staged, &block_key(block), &PodBlock { metadata, spec });
    Ok(())
}

fn block_state(status: &AgentStatus) -> Option<PodBlockState> {
    let mut abilities = status.abilities.iter().flatten();
    abilities.find(|name| *name == NETWORK_PROBES)?;
    let has_own_fault = status.conditions.iter().any(|condition| {
        condition.kind == NETWORK_DEGRADED
            && condition.status == "True"
            && condition.reason.as_deref() != Some(PEER_UNREACHABLE)
    });
    Some(match status.phase {
        AgentPhase::Registering | AgentPhase::Unreachable => PodBlockState::Unreachable,
        AgentPhase::Ready if has_own_fault => PodBlockState::Degraded,
        AgentPhase::Ready => PodBlockState::Ready,
    })
}

fn block_key(block: Subnet) -> Bytes {
    keys::object(GROUP, BLOCKS, None, &PodBlock::name_for(block))
}
