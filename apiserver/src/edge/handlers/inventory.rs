//! `POST /apis/stoa.dev/v1/agents/NAME/inventory`: an agent reports its runs and volumes to a cluster
//! that may have been restored from a snapshot.

use axum::extract::{Path, State};
use axum::response::Response;
use stoa_manifests::wire::{AgentInventory, INVENTORY_RUNS_MAX, InventoryAck};
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::inventory;
use stoa_registry::write as writes;

use crate::ambient;
use crate::edge::extract::{ApiState, JsonBody};
use crate::edge::transport::response;
use crate::engine::write;

/// Applies one batch of the agent's inventory as one transaction.
///
/// # Errors
/// 400 for a malformed body, 404 if the agent is not registered, 409 if the inventory is for
/// another cluster, 413 for too many runs.
pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    JsonBody(reported): JsonBody<AgentInventory>,
) -> Result<Response, StatusError> {
    let cluster = context.store().cluster_id().to_string();
    if reported.cluster != cluster {
        let text = format!(
            "this server belongs to cluster {cluster}, but the inventory is for cluster {}",
            reported.cluster
        );
        return Err(StatusError::conflict_text(text));
    }
    if reported.runs.len() + reported.volumes.len() > INVENTORY_RUNS_MAX {
        let text =
            format!("an inventory batch may contain at most {INVENTORY_RUNS_MAX} runs and volumes");
        return Err(StatusError::too_large(text));
    }
    // A lagging follower would miss tasks that exist.
    context.store().barrier().await?;
    let own = write::WriteRequest::internal(ambient::now(), ambient::seed());
    let plan = |staged: &mut StagedTxn, context: &mut writes::WriteContext<'_>| {
        inventory::apply(staged, context, &agent, &reported)
    };
    context.engine.write(&own, &plan).await?;
    response::object(200, &InventoryAck { cluster })
}
