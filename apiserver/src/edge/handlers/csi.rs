//! `POST …/agents/NAME/csi`: an agent attaches and releases the CSI volumes of its tasks, and gets
//! the Secrets that its next call to a plugin needs.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use axum::extract::{Path, State};
use axum::response::Response;
use stoa_manifests::csi::{RESERVED_PREFIX, TOKENS_ATTRIBUTE};
use stoa_manifests::wire::{CsiInstruction, CsiRequest, CsiResponse, CsiVolumeAccess, config_key};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::authorize::{agent_name, is_superuser};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::paired::attachment;
use stoa_registry::write::WriteContext;

use super::{agent_config, token_request};
use crate::ambient;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::engine::write::WriteRequest;

/// Handles an agent's request.
pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    body: Result<JsonBody<CsiRequest>, StatusError>,
) -> Result<Response, StatusError> {
    agent_config::refuse_borrowed(&context, &agent)?;
    // The response contains Secrets, so no role can grant anyone else access to it.
    if agent_name(&info.user) != Some(agent.as_str()) && !is_superuser(&info.user) {
        let text = format!("only agent \"{agent}\" may attach its volumes");
        return Err(StatusError::forbidden_text(text));
    }
    let JsonBody(body) = body?;
    let mut instruction = commit(&context, &agent, &body).await?;
    if let CsiRequest::Mount {
        namespace, task, ..
    } = &body
        && let CsiInstruction::Mount(access) = &mut instruction
    {
        add_tokens(&context, (namespace, task), access)?;
    }
    let view = context.store().view();
    let vault = context.engine.vault();
    let mut secrets = BTreeMap::new();
    let mut read = BTreeMap::new();
    for (calls, secret) in attachment::secrets(&instruction) {
        let [namespace, name] = [secret.namespace, secret.name].map(Option::unwrap_or_default);
        let Some(item) = view.get(&keys::object("", "secrets", Some(&namespace), &name)) else {
            // The agent reports it, in the status of the object that waits.
            continue;
        };
        let data = agent_config::config_data("secrets", &object::decode(&vault.open(item)));
        read.insert(config_key("secrets", &namespace, &name), data.clone());
        secrets.insert(calls, data);
    }
    agent_config::audit_reads(info.audit, &read);
    agent_config::unaudited_response(&CsiResponse {
        instruction,
        secrets,
    })
}

/// Adds the tokens that the CSIDriver requests to the attributes of a Pod's volume.
fn add_tokens(
    context: &ApiContext,
    pod: (&str, &str),
    access: &mut CsiVolumeAccess,
) -> Result<(), StatusError> {
    let mut tokens = BTreeMap::new();
    for request in &access.token_requests {
        let token = token_request::for_pod(context, pod, request)?;
        tokens.extend(token.map(|token| (&request.audience, token)));
    }
    if !tokens.is_empty()
        && let Some(source) = access.volume.csi.as_mut()
    {
        let text = serde_json::to_string(&tokens).map_err(StatusError::internal)?;
        source
            .volume_attributes
            .get_or_insert_default()
            .insert(format!("{RESERVED_PREFIX}{TOKENS_ATTRIBUTE}"), text);
    }
    Ok(())
}

async fn commit(
    context: &ApiContext,
    agent: &str,
    request: &CsiRequest,
) -> Result<CsiInstruction, StatusError> {
    // An agent must not act on the state of a lagging follower.
    context.store().barrier().await?;
    // The last plan is the one that was committed.
    let last = Mutex::new(CsiInstruction::Done);
    let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
        let instruction = attachment::plan(staged, context, agent, request);
        *last.lock().unwrap_or_else(PoisonError::into_inner) = instruction;
        Ok(Vec::new())
    };
    let own = WriteRequest::internal(ambient::now(), ambient::seed());
    context.engine.write(&own, &plan).await?;
    Ok(last.into_inner().unwrap_or_else(PoisonError::into_inner))
}
