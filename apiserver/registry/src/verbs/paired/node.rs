//! Keeps a Node in step with its Agent, and the Node's CSINode and Lease with both.

use bytes::Bytes;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::Resource;
use stoa_manifests::codec;
use stoa_manifests::kinds::agent::LEASE_NAMESPACE;
use stoa_manifests::kinds::{Agent, AgentSpec, GROUP};
use stoa_objects::keys;
use stoa_objects::status::StatusError;

use super::{RemovedObjects, new_metadata, pod_block, put, read, remove};
use crate::draft;
use crate::kinds::node;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Applies a written Node to its Agent, then derives the Node from the Agent.
///
/// # Errors
/// 422 if the Node changes a label that its agent reports.
pub fn sync(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    name: &str,
    removed: &mut RemovedObjects,
) -> Result<(), StatusError> {
    let node_key = keys::object("", "nodes", None, name);
    let agent_key = keys::object(GROUP, "agents", None, name);
    let stored = staged
        .read(&node_key)
        .map(|node| draft::decode::<Node>(&node))
        .transpose()?;
    let mut agent = match staged.read(&agent_key) {
        Some(agent) => Some(codec::from_value(&agent).map_err(StatusError::internal)?),
        None => None::<Agent>,
    };
    if staged.is_written(&node_key)
        && let Some(written) = stored.as_ref()
    {
        let is_new = written.metadata.resource_version.is_none();
        let agent = agent.get_or_insert_with(|| Agent {
            metadata: new_metadata(context, None, name),
            spec: AgentSpec::default(),
            status: None,
        });
        let before = agent.spec.clone();
        let causes = node::apply(agent, written, is_new);
        if !causes.is_empty() {
            return Err(StatusError::invalid("", "Node", name, causes));
        }
        if agent.spec != before && !is_new {
            agent.metadata.generation = agent.metadata.generation.map(|generation| generation + 1);
        }
        put(staged, &agent_key, agent);
    }
    pod_block::sync(staged, context, name, agent.as_ref())?;
    let Some(agent) = agent else {
        for key in [node_key, csi_node_key(name), lease_key(name)] {
            remove(staged, &key, removed);
        }
        return Ok(());
    };
    let mut shown = stored.unwrap_or_else(|| Node {
        metadata: ObjectMeta {
            creation_timestamp: agent.metadata.creation_timestamp.clone(),
            generation: None,
            ..new_metadata(context, None, name)
        },
        ..Node::default()
    });
    node::view(&mut shown, &agent);
    put(staged, &node_key, &shown);
    sync_csi_node(staged, context, name, (&agent, &shown));
    Ok(())
}

/// Returns the key of a Node's Lease.
#[must_use]
pub fn lease_key(name: &str) -> Bytes {
    keys::object("coordination.k8s.io", "leases", Some(LEASE_NAMESPACE), name)
}

/// Renews or creates the Lease of a Node, if the Node and the namespace exist.
pub fn renew_lease(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    name: &str,
    duration_s: i32,
) -> Option<()> {
    let node: Node = read(staged, &keys::object("", "nodes", None, name))?;
    let namespace: Namespace =
        staged.peek(&keys::object("", "namespaces", None, LEASE_NAMESPACE))?;
    let mut lease = read(staged, &lease_key(name)).unwrap_or_else(|| Lease {
        metadata: owned_metadata(context, Some(LEASE_NAMESPACE), &node),
        spec: None,
    });
    let spec = lease.spec.get_or_insert_default();
    spec.holder_identity = Some(name.to_owned());
    (spec.renew_time, spec.lease_duration_seconds) =
        (Some(MicroTime(context.now)), Some(duration_s));
    namespace
        .metadata
        .deletion_timestamp
        .is_none()
        .then(|| put(staged, &lease_key(name), &lease))
}

fn csi_node_key(name: &str) -> Bytes {
    keys::object("storage.k8s.io", "csinodes", None, name)
}

fn owned_metadata(
    context: &mut WriteContext<'_>,
    namespace: Option<&str>,
    node: &Node,
) -> ObjectMeta {
    ObjectMeta {
        owner_references: Some(Vec::from_iter(node.owner_ref(&()))),
        generation: None,
        ..new_metadata(
            context,
            namespace,
            node.metadata.name.as_deref().unwrap_or_default(),
        )
    }
}

/// Lists the plugins that have registered, whose sidecars read their node's id and topology there.
fn sync_csi_node(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    name: &str,
    (agent, node): (&Agent, &Node),
) {
    let plugins = agent.status.iter().flat_map(|status| &status.csi_plugins);
    let drivers = Vec::from_iter(
        plugins
            .filter(|plugin| plugin.registered)
            .filter_map(|plugin| {
                Some(CSINodeDriver {
                    name: plugin.driver.clone(),
                    node_id: plugin.node_id.clone()?,
                    topology_keys: Some(plugin.topology.keys().cloned().collect()),
                    allocatable: plugin
                        .max_volumes
                        .map(|count| VolumeNodeResources { count: Some(count) }),
                })
            }),
    );
    // An attacher needs the id of a node whose plugin is restarting.
    if drivers.is_empty() {
        return;
    }
    let mut stored = read(staged, &csi_node_key(name)).unwrap_or_else(|| CSINode {
        metadata: owned_metadata(context, None, node),
        ..CSINode::default()
    });
    stored.spec.drivers = drivers;
    put(staged, &csi_node_key(name), &stored);
}
