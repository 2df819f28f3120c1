//! Keeps a Node in step with its Agent.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::codec;
use manifests::kinds::{Agent, AgentSpec, GROUP};
use objects::keys;
use objects::status::StatusError;

use super::{RemovedObjects, new_metadata, pod_block, put, remove};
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
    let (node_key, agent_key) = (
        keys::object("", "nodes", None, name),
        keys::object(GROUP, "agents", None, name),
    );
    let stored = staged
        .read(&node_key)
        .map(|node| draft::decode::<Node>(&node))
        .transpose()?;
    let mut agent = match staged.read(&agent_key) {
        Some(agent) => Some(codec::from_value(&agent).map_err(StatusError::internal)?),
        None => None::<Agent>,
    };
    if let Some(written) = stored.as_ref().filter(|_| staged.is_written(&node_key)) {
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
        remove(staged, &node_key, removed);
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
    Ok(())
}
