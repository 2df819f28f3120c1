//! Issues join tokens.

use axum::extract::{Path, State};
use axum::response::Response;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use stoa_manifests::token::JoinRole;
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use crate::ambient;
use crate::edge::auth::join_tokens::group_agent;
use crate::edge::extract::{ApiState, JsonBody};
use crate::edge::transport::response;

/// Minimum lifetime of a requested token, in seconds.
const LIFETIME_S_MIN: u64 = 60;

/// Body of `POST /apis/stoa.dev/v1/jointokens`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JoinTokenRequest {
    /// `agent` or `server`.
    role: String,
    /// The token's lifetime.
    ttl_seconds: Option<u64>,
}

/// Returns the default and the maximum token lifetime for this role, in seconds.
const fn lifetimes_s(role: JoinRole) -> (u64, u64) {
    const HOUR_S: u64 = 60 * 60;
    match role {
        JoinRole::Agent => (24 * HOUR_S, 365 * 24 * HOUR_S),
        JoinRole::Server => (HOUR_S, 24 * HOUR_S),
    }
}

/// Issues a join token.
pub(crate) async fn create(
    State(context): ApiState,
    JsonBody(wanted): JsonBody<JoinTokenRequest>,
) -> Result<Response, StatusError> {
    let role = JoinRole::parse(&wanted.role)
        .ok_or_else(|| StatusError::bad_request("role: must be `agent` or `server`"))?;
    let (default_s, max_s) = lifetimes_s(role);
    let ttl_s = wanted.ttl_seconds.unwrap_or(default_s);
    if !(LIFETIME_S_MIN..=max_s).contains(&ttl_s) {
        let word = role.as_str();
        return Err(StatusError::bad_request(format!(
            "ttlSeconds: must be from {LIFETIME_S_MIN} to {max_s} for role `{word}`, not {ttl_s}"
        )));
    }
    // A server that is cut off may not know that the caller was revoked, and the token would outlast that.
    context.store().barrier().await?;
    let now_s = context.cas.clock.issue_time(ambient::now_s())?;
    let ends_s = now_s + ttl_s;
    let token = context
        .cas
        .issue_token(role, (now_s, ends_s), ambient::random_u32());
    let ends = i64::try_from(ends_s).ok();
    let ends = ends.and_then(|ends_s| Timestamp::from_second(ends_s).ok());
    let status = json!({"token": token, "expirationTimestamp": ends.map(metadata::format_time)});
    Ok(response::value(
        201,
        &json!({
            "kind": "JoinToken", "apiVersion": "stoa.dev/v1", "metadata": {},
            "spec": {"role": role.as_str(), "ttlSeconds": ttl_s}, "status": status,
        }),
    ))
}

/// `POST agents/NAME/token`: issues the token with which the host of a group's agent joins. It is of
/// no use once that agent has registered or is deleted.
pub(crate) async fn create_for_agent(
    State(context): ApiState,
    Path(name): Path<String>,
) -> Result<Response, StatusError> {
    let agent = group_agent(&context.authenticator, &name).await?;
    if agent
        .is_none_or(|agent| agent.metadata.deletion_timestamp.is_some() || agent.has_registered())
    {
        return Err(StatusError::conflict_text(format!(
            "agent {name:?} is not an agent of an AgentGroup that waits for its host; for other agents, use `stoa token create`"
        )));
    }
    let now_s = context.cas.clock.issue_time(ambient::now_s())?;
    let period = (now_s, now_s + lifetimes_s(JoinRole::Agent).0);
    let serving = &context.cas.current().serving;
    let token = serving.issue_token_for(
        (JoinRole::Agent, Some(name.as_str())),
        period,
        ambient::random_u32(),
    );
    let body = json!({"kind": "JoinToken", "apiVersion": "stoa.dev/v1", "metadata": {}, "status": {"token": token}});
    Ok(response::value(201, &body))
}
