//! Join tokens: issues them on request, and makes server tokens single-use. A server token gives
//! its holder the cluster's CA key, so the store records each used one until it expires. So it does
//! for the token of an AgentGroup's host.

use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, header};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use stoa_manifests::kinds::{Agent, GROUP};
use stoa_manifests::token::{JoinRole, JoinToken};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};
use stoa_store::{Txn, TxnGuard, TxnOp, TxnOutcome};

use crate::edge::context::ApiContext;
use crate::edge::handlers::stoa_routes;
use crate::edge::transport::response;
use crate::pki::ClusterCa;
use crate::{ambient, authn};

/// Minimum lifetime of a requested token, in seconds.
const LIFETIME_S_MIN: u64 = 60;

/// Body of `POST /apis/stoa.dev/v1/jointokens`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinTokenRequest {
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
    context: &ApiContext,
    request: Request,
) -> Result<Response, StatusError> {
    let wanted: JoinTokenRequest = stoa_routes::read_json(context, request).await?;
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
    context: &ApiContext,
    name: &str,
) -> Result<Response, StatusError> {
    let agent = group_agent(context, name).await?;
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
    let token =
        serving.issue_token_for((JoinRole::Agent, Some(name)), period, ambient::random_u32());
    let body = json!({"kind": "JoinToken", "apiVersion": "stoa.dev/v1", "metadata": {}, "status": {"token": token}});
    Ok(response::value(201, &body))
}

/// Returns the Agent, if it exists and belongs to an AgentGroup.
pub(crate) async fn group_agent(
    context: &ApiContext,
    name: &str,
) -> Result<Option<Agent>, StatusError> {
    context.store().barrier().await?;
    let item = context
        .store()
        .view()
        .get(&keys::object(GROUP, "agents", None, name));
    let agent = item.and_then(|item| object::decode_as::<Agent>(&item.value));
    Ok(agent.filter(|agent| agent.spec.group.is_some()))
}

/// Returns the request's bearer token if it is a join token. It has already been verified.
pub(crate) fn from_headers(headers: &HeaderMap) -> Option<JoinToken> {
    let header = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    JoinToken::parse(authn::bearer(header)?).ok()
}

/// Runs `join` unless the token has already been used. A retry after a lost response has the same
/// `csr` and is allowed. If the first request fails, the token stays usable.
///
/// # Errors
/// 403 if the token was already used, or the error from `join`.
pub(crate) async fn use_once<T>(
    context: &ApiContext,
    token: Option<JoinToken>,
    csr: &str,
    join: impl Future<Output = Result<T, StatusError>>,
) -> Result<T, StatusError> {
    // Administrators need no token.
    let Some(token) = token else {
        return join.await;
    };
    let wrong = |error| StatusError::bad_request(format!("csr: {error}"));
    let by = ClusterCa::key_of_request(csr).map_err(wrong)?;
    let key = keys::used_token(&token.nonce);
    let value = format!("{} {by}", token.expires_s);
    let note = TxnOp::Put {
        key: key.clone(),
        value: value.clone().into(),
    };
    let noted = txn(vec![TxnGuard::Absent(key.clone())], note);
    let is_first = match context.store().txn(noted).await? {
        TxnOutcome::Applied { .. } => true,
        TxnOutcome::Refused { current, .. } => {
            if current.is_none_or(|item| item.value != value.as_bytes()) {
                return Err(StatusError::forbidden_text(match token.agent {
                    Some(_) => {
                        "another host has already joined with this token; the start command must start one host"
                    }
                    None => {
                        "this join token has already been used, and each token admits one server. Get \
                     a new one from DATA_DIR/tokens/server on a member, or with `stoa token create \
                     --role server`"
                    }
                }));
            }
            false
        }
    };
    let joined = join.await;
    // Only a first attempt may release the token: an earlier request may already have received the
    // CA key.
    if joined.is_err() && is_first {
        // No secret was handed out. Without a quorum the record stays, and the user needs a new
        // token.
        _ = context
            .store()
            .txn(txn(Vec::new(), TxnOp::Delete { key }))
            .await;
    }
    joined
}

/// Returns true if the used-token record belongs to an expired token.
pub(crate) fn is_expired(record: &[u8], now_s: u64) -> bool {
    let text = std::str::from_utf8(record).unwrap_or_default();
    let ends_s = text
        .split(' ')
        .next()
        .and_then(|digits| digits.parse().ok());
    ends_s.is_none_or(|ends_s: u64| ends_s <= now_s)
}

fn txn(guards: Vec<TxnGuard>, op: TxnOp) -> Txn {
    Txn {
        request_id: ambient::seed(),
        stamp_ms: ambient::now_s() * 1000,
        guards,
        ops: vec![op],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_expire_with_their_tokens() {
        for (note, is_over) in [("100 ab", true), ("101 ab", false), ("", true), ("x", true)] {
            assert_eq!(is_expired(note.as_bytes(), 100), is_over, "{note}");
        }
    }

    #[test]
    fn tokens_are_read_only_from_the_authorization_header() {
        let hex = "ab".repeat(32);
        let token = format!("stoa.server.1700000000.0123456789abcdef.{hex}.{hex}");
        for (header, is_found) in [
            (format!("Bearer {token}"), true),
            ("Bearer x.y.z".to_owned(), false),
            (token, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, header.parse().unwrap());
            assert_eq!(from_headers(&headers).is_some(), is_found, "{header}");
        }
        assert!(from_headers(&HeaderMap::new()).is_none());
    }
}
