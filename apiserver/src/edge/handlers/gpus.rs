//! `gpus`: the cards of all agents. Every user may list them, so it does not say who has one.

use axum::extract::State;
use axum::response::Response;
use serde_json::json;
use stoa_manifests::kinds::gpu::{GpuCard, ListedGpu};
use stoa_manifests::kinds::{API_VERSION, Agent, AgentPhase, GROUP};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::read::ReadRevision;

use crate::edge::extract::ApiState;
use crate::edge::transport::response;

pub(crate) async fn list(State(context): ApiState) -> Result<Response, StatusError> {
    let view = context.engine.view(ReadRevision::Latest).await?;
    let prefix = keys::resource_prefix(GROUP, "agents");
    // Most agents have no GPU, and need not be parsed.
    let with_cards = view.prefix(&prefix).filter(|item| {
        str::from_utf8(object::stored_json(item)).is_ok_and(|json| json.contains("\"gpuCards\":"))
    });
    let agents = with_cards.filter_map(|item| object::decode_as::<Agent>(&item.value));
    let items = Vec::from_iter(agents.flat_map(listed));
    let list = json!({"kind": "GpuList", "apiVersion": API_VERSION, "items": items});
    Ok(response::value(200, &list))
}

fn listed(agent: Agent) -> impl Iterator<Item = ListedGpu> {
    let cards = agent.gpu_cards();
    let is_ready = agent
        .status
        .is_some_and(|status| status.phase == AgentPhase::Ready);
    let is_open = is_ready && !agent.spec.unschedulable;
    let name = agent.metadata.name.unwrap_or_default();
    cards.into_iter().map(move |card| ListedGpu {
        agent: name.clone(),
        free: is_open && card.is_free(),
        card: GpuCard {
            task_uid: None,
            ..card
        },
    })
}
